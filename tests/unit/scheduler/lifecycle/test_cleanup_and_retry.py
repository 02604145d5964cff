"""Tests for `cleanup` and `finally` tasks when a run is retried or rerun."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand
from warrener_services.gateway.routes.run_revisions import get_rescue_file

WORK = {"make": call(), "use": call(needs=["make"])}
CLEANUP = call(cleanup={"of": "make"})


def send_command(harness: SchedulerHarness, run: RunId, what: Any, **detail: Any) -> None:
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(
                commands=RunCommandChanges(
                    new=[NewRunCommand(run, what, harness.now, None, json.dumps(detail) if detail else None)]
                )
            )
        )
    )
    harness.advance(seconds=2)


def finish_calls(harness: SchedulerHarness, call_worker: FakeWorker, codes: dict[str, int]) -> None:
    for name, code in codes.items():
        finish_call(harness, call_worker, name, code=code)


def test_resource_cleaned_up_by_map_is_recreated_on_retry(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {**WORK, "back": CLEANUP | {"for_each": [1]}})
    finish_calls(harness, call_worker, {"make": 0, "use": 1, "back[0]": 0})
    reader: Any = harness.store  # The rescue file route uses only the gateway's read method, which the store also has.
    assert asyncio.run(get_rescue_file(run, reader))["tasks"] == {}
    send_command(harness, run, "rerun")
    assert (harness.get_states(run)["make"], harness.get_states(run)["use"]) == (
        TaskState.DISPATCHED,
        TaskState.WAITING,
    )


def test_single_task_rerun_between_cleanup_attempts_recreates_resource(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = submit_run(harness, {**WORK, "back": CLEANUP | {"retries": {"count": 1, "delay": "1h"}}})
    finish_calls(harness, call_worker, {"make": 0, "use": 1, "back": 1})
    send_command(harness, run, "rerun", tasks=["use"], skip_downstream=True)
    assert harness.get_states(run) == {
        "make": TaskState.DISPATCHED,
        "use": TaskState.WAITING,
        "back": TaskState.WAITING,
    }
    finish_calls(harness, call_worker, {"make": 0, "use": 0, "back": 0})
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize("order", [("succeeded", "failed"), ("failed", "succeeded")])
def test_failed_abort_wins_over_successful_abort_also_after_retry(
    harness: SchedulerHarness, call_worker: FakeWorker, order: tuple[str, str]
) -> None:
    aborts = {outcome: call(abort_on={"exit": 0, "as": outcome}) for outcome in order}
    run = submit_run(harness, {"make": call(), **aborts, "back": call(approve=True)}, **{"finally": ["back"]})
    finish_call(harness, call_worker, "make")
    harness.deliver(*(call_worker.report(harness.last_dispatch(name)) for name in order))
    send_command(harness, run, "reject", tasks=["back"])
    assert harness.get_run(run).state == RunState.FAILED
    send_command(harness, run, "rerun")
    assert harness.get_states(run)["back"] is TaskState.DEFERRED
