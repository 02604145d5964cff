"""Tests that log output of an attempt is stored only if it comes with a valid token."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.messages.reports import LogBatch, LogChunk
from warrener.model.ids import TaskRef


def test_log_chunks_are_stored_only_with_valid_claim_token(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)

    def chunk(token: str, text: str, offset: int = 0) -> LogBatch:
        part = LogChunk(run=run, n=0, attempt=1, token=token, stream="stdout", offset=offset, text=text)
        return LogBatch(worker="job-a", instance_id="b1", chunks=[part])

    harness.deliver(chunk(grant.token, "a\0b"), chunk(grant.token, "a\0b"), chunk("0" * 32, "forged", 9))
    harness.deliver(chunk(grant.token, "a"), chunk("0" * 32, "forged"))
    harness.deliver(worker.report(grant))
    harness.deliver(chunk(grant.token, "after", 3))
    pieces = harness.transact(lambda tx: tx.diagnostics.list_log_chunks(TaskRef(run, 0), 1, "stdout", 0, 10))
    assert [piece.text for piece in pieces] == ["a�b", "after"]


def test_longer_log_chunk_replaces_stored_chunk_at_same_offset(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run, grant = harness.start_job(worker)

    def chunk(text: str) -> LogBatch:
        part = LogChunk(run=run, n=0, attempt=1, token=grant.token, stream="stdout", offset=0, at=0, text=text)
        return LogBatch(worker="job-a", instance_id="b1", chunks=[part])

    for texts in (["one"], ["one, two", "one"], ["one, two"]):
        harness.deliver(*map(chunk, texts))
    pieces = harness.transact(lambda tx: tx.diagnostics.list_log_chunks(TaskRef(run, 0), 1, "stdout", 0, 10))
    assert [piece.text for piece in pieces] == ["one, two"]


def test_log_chunks_of_direct_call_are_stored_with_dispatch_token(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call()})
    dispatch = harness.last_dispatch()

    def chunk(token: str, offset: int) -> LogBatch:
        part = LogChunk(run=run, n=0, attempt=1, token=token, stream="stderr", offset=offset, text="words")
        return LogBatch(worker="call-a", instance_id="b1", chunks=[part])

    assert dispatch.token is not None
    harness.deliver(chunk(dispatch.token, 0), chunk("0" * 32, 5))
    harness.deliver(call_worker.report(dispatch))
    harness.deliver(chunk(dispatch.token, 10))
    pieces = harness.transact(lambda tx: tx.diagnostics.list_log_chunks(TaskRef(run, 0), 1, "stderr", 0, 10))
    assert [piece.start for piece in pieces] == [0, 10]
