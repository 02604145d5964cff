"""What comes from the broker is read, or parked with a reason."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.scheduler_harness import Hand, Rig, at_once, call, job
from warrener.broker.base import MAX_BODY_BYTES
from warrener.messages.base import decode, encode
from warrener.messages.dispatches import Answers
from warrener.messages.reports import Reports
from warrener_services.scheduler.handlers.deliveries import apart


def test_a_submission_without_proof_is_parked(rig: Rig) -> None:
    rig.deliver(rig.delivery(rig.ask({"a": call()}), headers={}))
    assert rig.all_runs() == []
    assert "submit.key" in rig.do(lambda tx: tx.evidence.parked(10))[0].reason


@pytest.mark.parametrize(("kind", "raw"), [("submit/1", b"\xff"), ("submit/2", b"{}"), ("what/1", b"{}"), ("", b"")])
def test_what_cannot_be_read_is_parked_and_hurts_nobody(rig: Rig, kind: str, raw: bytes) -> None:
    rig.deliver(rig.delivery(raw, kind=kind or " "), rig.delivery(rig.ask({"a": call()})))
    assert len(rig.all_runs()) == 1
    (parked,) = rig.do(lambda tx: tx.evidence.parked(10))
    assert (parked.kind, parked.body) == (kind or " ", raw)


def test_a_message_with_words_that_no_database_keeps_is_parked_all_the_same(rig: Rig) -> None:
    nul = rig.delivery(b"{", kind="e\0vil/1", headers={"a\0": "\0b"})
    rig.deliver(replace(nul, message_id="i\0d", routing_key="k\0"), rig.delivery(rig.ask({"a": call()})))
    assert len(rig.all_runs()) == 1
    (parked,) = rig.do(lambda tx: tx.evidence.parked(10))
    assert (parked.kind, parked.message_id, parked.routing_key) == ("e�vil/1", "i�d", "k�")
    assert parked.headers == {"a�": "�b"}
    assert "\0" not in parked.reason


def test_a_submission_that_is_too_large_is_parked_and_cut(rig: Rig) -> None:
    rig.deliver(rig.delivery(encode(rig.ask({"a": call()})) + b" " * MAX_BODY_BYTES, kind="submit/1"))
    assert rig.all_runs() == []
    (parked,) = rig.do(lambda tx: tx.evidence.parked(10))
    assert "at most 1,048,576" in parked.reason
    assert len(parked.body) == MAX_BODY_BYTES


def test_what_others_parked_is_kept_with_where_it_came_from(rig: Rig) -> None:
    headers = {"reason": "no", "origin_exchange": "x", "origin_routing_key": "y", "origin_kind": "orders/1", "z": "1"}
    rig.deliver(rig.delivery(b"body", kind="parked/1", queue="parked", headers=headers))
    (parked,) = rig.do(lambda tx: tx.evidence.parked(10))
    assert parked.reason == 'another program says: "no"; it says that it came from "x y"'
    assert (parked.exchange, parked.headers) == ("warrener.parked", headers)


def test_a_report_that_nobody_can_handle_is_parked_alone_and_its_worker_forgets_it(rig: Rig, worker: Hand) -> None:
    rig.submit({"a": job(), "b": job()})
    one, two = (rig.grant(worker, rig.take_order(name)) for name in "ab")
    both = worker.report(one).model_copy(update={"reports": [*worker.report(one).reports, *worker.report(two).reports]})
    parts = apart(rig.delivery(both))
    assert [decode(part.kind, part.body, Reports).reports for part in parts] == [[report] for report in both.reports]
    assert len({part.message_id for part in parts}) == 2
    effects = at_once(rig.store.apply(lambda tx: rig.engine.park(tx, parts[1], "a fault", rig.now)))
    (answer,) = effects.loose
    (receipt,) = decode(answer.kind, answer.body, Answers).receipts
    assert (receipt.ref, receipt.applied) == (two.ref, False)
    assert [message.reason for message in rig.do(lambda tx: tx.evidence.parked(10))] == ["a fault"]
