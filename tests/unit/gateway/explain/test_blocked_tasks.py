"""Tests that `warrener why` explains each way in which a run can block a task, using rows that a scheduler wrote."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.core.errors import NotFoundError
from warrener_services.cli.commands.runs import _print_runs
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import build_run_detail, find_run
from warrener_services.gateway.routes.runs import explain_run
from warrener_services.gateway.routes.tasks import explain_task

pytestmark = pytest.mark.usefixtures("call_worker")

THREE = {"over": [1, 2, 3], "as": "item"}
ONE_AT_A_TIME = {**THREE, "max_parallel": 1}
FOLLOWS = call(needs=[{"task": "m", "each": True}])


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("tasks", "top", "description"),
    [
        ({"b": call()}, {"max_parallel": 1}, "its run has `max_parallel: 1`, in use by a (dispatched)"),
        ({"b": call()}, {"finally": ["b"]}, "`finally` task and is waiting for the rest of the run: 1 task has not"),
        ({"b": call(delay="5m")}, {}, "when its delay of 5 min ends"),
        ({"c": call(), "b": call(needs=["a", "c"], join="any")}, {}, "one of a (dispatched) and c (dispatched)"),
        ({"b": call(approve={"timeout": "1h"})}, {}, "if nobody responds, it fails at 13:00"),
        ({"b": call(for_each=THREE)}, {}, "It is waiting for its items: 3 of 3 created"),
        ({"b": call(for_each=ONE_AT_A_TIME)}, {}, "its `for_each` has `max_parallel: 1`"),
        ({"b": call(for_each=THREE)}, {"max_parallel": 2}, "b[0] (dispatched)"),
        (
            {"m": call(for_each=THREE, needs=["a"]), "b": FOLLOWS},
            {},
            "It processes the items of m (waiting) as they finish",
        ),
        ({"m": call(for_each=ONE_AT_A_TIME), "b": FOLLOWS}, {}, "created along with the next item of m"),
    ],
)
async def test_explanation_names_what_blocks_task(
    harness: SchedulerHarness, gateway: GatewayContext, tasks: dict[str, Any], top: dict[str, Any], description: str
) -> None:
    run = submit_run(harness, {"a": call(), **tasks}, **top)
    harness.advance(seconds=1)
    harness.advance(seconds=1)
    explanation = await explain_task(run, "b", gateway)
    assert description in explanation.explanation
    assert explanation in (await explain_run(run, gateway)).tasks


async def test_map_item_not_yet_created_is_explained_by_its_map(
    harness: SchedulerHarness, gateway: GatewayContext
) -> None:
    run = submit_run(harness, {"a": call(), "m": call(for_each=ONE_AT_A_TIME), "whole": call(for_each=THREE)})
    harness.advance(seconds=1)
    explanation = await explain_task(run, "m[2]", gateway)
    assert explanation.explanation.startswith(
        "m has not created this item yet. It is waiting for its items: 1 of 3 created"
    )
    for name in ("a[0]", "whole[3]", "other[0]"):
        with pytest.raises(NotFoundError):
            await explain_task(run, name, gateway)
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "pause", harness.now)])))
    )
    harness.advance(seconds=1)
    assert "Its run has been paused since" in (await explain_task(run, "m[2]", gateway)).explanation


async def test_map_over_file_refers_to_its_reader_task(
    harness: SchedulerHarness, call_worker: FakeWorker, gateway: GatewayContext
) -> None:
    run = submit_run(harness, {"a": call(), "m": call(for_each={"lines": "names"}, needs=["a"])})
    finish_call(harness, call_worker, "a")
    harness.advance(seconds=1)
    assert f"warrener why '{run}/m[]'" in (await explain_task(run, "m", gateway)).explanation
    assert "stag" in (await explain_task(run, "m[]", gateway)).explanation


def test_reader_task_of_map_is_not_counted_as_omitted(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"a": call(), "m": call(for_each={"lines": "names"}, needs=["a"])})
    finish_call(harness, call_worker, "a")
    harness.advance(seconds=1)
    assert harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run), 200)).omitted == 0


async def test_map_is_counted_and_named_as_in_the_status(harness: SchedulerHarness, gateway: GatewayContext) -> None:
    run = submit_run(harness, {"a": call(for_each=ONE_AT_A_TIME), "b": call(needs=["a"])})
    harness.advance(seconds=1)
    assert (await explain_run(run, gateway)).explanation == "It is waiting for 4 unfinished tasks."
    assert (await explain_task(run, "b", gateway)).explanation == "It is waiting for a (waiting) to finish."


async def test_paused_run_needs_no_scheduler(
    harness: SchedulerHarness, call_worker: FakeWorker, gateway: GatewayContext, capsys: pytest.CaptureFixture[str]
) -> None:
    run = submit_run(harness, {"a": call(), "b": call(needs=["a"])})
    pause = NewRunCommand(run, "pause", harness.now)
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[pause]))))
    harness.advance(seconds=1)
    finish_call(harness, call_worker, "a")
    harness.transact_quietly(lambda tx: tx.shards.release(harness.epochs))
    assert (await explain_task(run, "b", gateway)).explanation.startswith("Its run has been paused since")
    _print_runs([harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run)))])
    assert " paused " in capsys.readouterr().out


async def test_missing_scheduler_is_the_only_reason(harness: SchedulerHarness, gateway: GatewayContext) -> None:
    run = submit_run(harness, {"a": call(), "b": call()})
    harness.advance(seconds=1)
    harness.transact_quietly(lambda tx: tx.shards.release(harness.epochs))
    expected = (
        "It cannot advance, because no scheduler is responsible for the run; if this persists, "
        "start one with `warrener up`, or with `warrener serve scheduler` in a distributed installation."
    )
    found = await explain_run(run, gateway)
    assert (found.explanation, found.tasks) == (expected, [])
    assert found.wait_reason is not None
    assert found.wait_reason.summary == "Waiting for a scheduler"
    assert (await explain_task(run, "a", gateway)).explanation == expected
