"""Tests for querying the task spec that was dispatched for an attempt."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from warrener.core.errors import FailureCause, NotFoundError
from warrener.formats.json_utils import Json
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId, TaskRef
from warrener_services.gateway.queries.tasks import get_attempt_spec


def read_dispatched_spec(harness: SchedulerHarness, run: RunId, attempt: int) -> Json:
    ref = TaskRef(run, 0)
    return harness.transact(lambda tx: get_attempt_spec(tx, tx.tasks.load([ref])[ref], attempt))


def test_attempt_spec_matches_what_worker_received(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"a": {"argv": ["run", "{{ attempt }}"], "retries": {"count": 2, "delay": 0}}})
    harness.advance(seconds=1)
    harness.deliver(
        worker.report(harness.grant(worker, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT)
    )
    harness.advance(seconds=1)
    assert [read_dispatched_spec(harness, run, dispatch.attempt) for dispatch in harness.dispatches] == [
        dispatch.body for dispatch in harness.dispatches
    ]
    with pytest.raises(NotFoundError, match="has no attempt 3: it has had only 2"):
        read_dispatched_spec(harness, run, 3)
