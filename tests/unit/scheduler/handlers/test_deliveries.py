"""Tests that each broker message is either handled or stored as a dead letter with a reason."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, run_sync
from warrener.broker.base import MAX_BODY_BYTES
from warrener.messages.base import decode, encode
from warrener.messages.dispatches import SchedulerReplyToWorker
from warrener.messages.reports import ReportBatch
from warrener_services.scheduler.handlers.message_decoding import split_reports


def test_unauthenticated_submission_becomes_dead_letter(harness: SchedulerHarness) -> None:
    harness.deliver(harness.make_delivery(harness.make_submission({"a": call()}), headers={}))
    assert harness.list_runs() == []
    assert "submit.key" in harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))[0].reason


@pytest.mark.parametrize(("kind", "raw"), [("submit/1", b"\xff"), ("submit/2", b"{}"), ("what/1", b"{}"), ("", b"")])
def test_unreadable_message_becomes_dead_letter_without_affecting_others(
    harness: SchedulerHarness, kind: str, raw: bytes
) -> None:
    harness.deliver(
        harness.make_delivery(raw, kind=kind or " "), harness.make_delivery(harness.make_submission({"a": call()}))
    )
    assert len(harness.list_runs()) == 1
    (dead_letters,) = harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert (dead_letters.kind, dead_letters.body) == (kind or " ", raw)


def test_message_with_nul_characters_is_still_stored_as_dead_letter(harness: SchedulerHarness) -> None:
    nul = harness.make_delivery(b"{", kind="e\0vil/1", headers={"a\0": "\0b"})
    harness.deliver(
        replace(nul, message_id="i\0d", routing_key="k\0"),
        harness.make_delivery(harness.make_submission({"a": call()})),
    )
    assert len(harness.list_runs()) == 1
    (dead_letters,) = harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert (dead_letters.kind, dead_letters.message_id, dead_letters.routing_key) == ("e�vil/1", "i�d", "k�")
    assert dead_letters.headers == {"a�": "�b"}
    assert "\0" not in dead_letters.reason


def test_oversized_submission_becomes_truncated_dead_letter(harness: SchedulerHarness) -> None:
    harness.deliver(
        harness.make_delivery(encode(harness.make_submission({"a": call()})) + b" " * MAX_BODY_BYTES, kind="submit/1")
    )
    assert harness.list_runs() == []
    (dead_letters,) = harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert "limit: 1,048,576" in dead_letters.reason
    assert len(dead_letters.body) == MAX_BODY_BYTES


def test_dead_letter_from_another_service_is_stored_with_its_origin(harness: SchedulerHarness) -> None:
    headers = {
        "reason": "no",
        "origin_exchange": "x",
        "origin_routing_key": "y",
        "origin_kind": "dispatches/1",
        "z": "1",
    }
    harness.deliver(harness.make_delivery(b"body", kind="dead-letter/1", queue="dead-letters", headers=headers))
    (dead_letters,) = harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert dead_letters.reason == 'rejected by another service: "no"; unverified origin: "x y"'
    assert (dead_letters.exchange, dead_letters.headers) == ("warrener.dead-letters", headers)


def test_unprocessable_report_is_dead_lettered_individually_and_acknowledged(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    harness.submit({"a": job(), "b": job()})
    one, two = (harness.grant(worker, harness.last_dispatch(name)) for name in "ab")
    both = worker.report(one).model_copy(update={"reports": [*worker.report(one).reports, *worker.report(two).reports]})
    parts = split_reports(harness.make_delivery(both))
    assert [decode(part.kind, part.body, ReportBatch).reports for part in parts] == [
        [report] for report in both.reports
    ]
    assert len({part.message_id for part in parts}) == 2
    effects = run_sync(harness.store.apply(lambda tx: harness.engine.dead_letter(tx, parts[1], "a fault", harness.now)))
    (answer,) = effects.best_effort_messages
    (receipt,) = decode(answer.kind, answer.body, SchedulerReplyToWorker).receipts
    assert (receipt.ref, receipt.applied) == (two.ref, False)
    assert [message.reason for message in harness.transact(lambda tx: tx.diagnostics.list_dead_letters(10))] == [
        "a fault"
    ]
