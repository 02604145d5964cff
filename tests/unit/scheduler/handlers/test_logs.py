"""What attempts printed is kept if a token proves them."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, call
from warrener.core.ids import TaskRef
from warrener.messages.reports import LogChunk, Logs


def test_the_holder_of_an_attempt_is_believed_what_it_printed(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)

    def chunk(token: str, text: str, offset: int = 0) -> Logs:
        part = LogChunk(run=run, n=0, attempt=1, token=token, stream="stdout", offset=offset, text=text)
        return Logs(worker="job-a", boot="b1", chunks=[part])

    rig.deliver(chunk(grant.token, "a\0b"), chunk(grant.token, "a\0b"), chunk("0" * 32, "forged", 9))
    rig.deliver(chunk(grant.token, "a"), chunk("0" * 32, "forged"))
    rig.deliver(worker.report(grant))
    rig.deliver(chunk(grant.token, "after", 3))
    pieces = rig.do(lambda tx: tx.evidence.logs(TaskRef(run, 0), 1, "stdout", 0, 10))
    assert [piece.text for piece in pieces] == ["a�b", "after"]


def test_what_the_next_life_of_a_worker_cuts_longer_replaces_what_was_there(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)

    def chunk(text: str) -> Logs:
        part = LogChunk(run=run, n=0, attempt=1, token=grant.token, stream="stdout", offset=0, at=0, text=text)
        return Logs(worker="job-a", boot="b1", chunks=[part])

    for texts in (["one"], ["one, two", "one"], ["one, two"]):
        rig.deliver(*map(chunk, texts))
    pieces = rig.do(lambda tx: tx.evidence.logs(TaskRef(run, 0), 1, "stdout", 0, 10))
    assert [piece.text for piece in pieces] == ["one, two"]


def test_what_a_direct_call_printed_is_kept_by_the_token_of_its_order(rig: Rig, caller: Hand) -> None:
    run = rig.submit({"a": call()})
    order = rig.take_order()

    def chunk(token: str, offset: int) -> Logs:
        part = LogChunk(run=run, n=0, attempt=1, token=token, stream="stderr", offset=offset, text="words")
        return Logs(worker="call-a", boot="b1", chunks=[part])

    assert order.token is not None
    rig.deliver(chunk(order.token, 0), chunk("0" * 32, 5))
    rig.deliver(caller.report(order))
    rig.deliver(chunk(order.token, 10))
    pieces = rig.do(lambda tx: tx.evidence.logs(TaskRef(run, 0), 1, "stderr", 0, 10))
    assert [piece.start for piece in pieces] == [0, 10]
