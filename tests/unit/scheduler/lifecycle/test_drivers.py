"""Tests for runs whose tasks are supplied by an outside program."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.formats.json_utils import dump_json
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand

CALL = {"call": {"function": "demo.f"}}
DRIVER = {"program": {"driver": {}, "lease": 20}}


def batch(*names: str, **others: Any) -> str:
    return WorkflowDefinition.parse({"workflow": "w", "tasks": dict.fromkeys(names, CALL) | others}).text


def list_problems(run: RunDriver) -> list[str | None]:
    return [entry.problem for entry in run.harness.transact(lambda tx: tx.commands.list_audit_entries(run.run))]


def store_commands(run: RunDriver, *commands: tuple[Any, dict[str, Any]]) -> None:
    """Store commands so that one tick finds all of them."""
    new = [NewRunCommand(run.run, action, run.harness.now, detail=dump_json(detail)) for action, detail in commands]
    run.harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=new))))


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_each_name_becomes_one_task_despite_repeats_and_crashes(seed: int) -> None:
    rng, run, sent = Random(seed), RunDriver(DRIVER), {"last"}
    for _ in range(5):
        batches = [rng.sample("abcdefghijklmnop", 3) for _ in range(rng.randint(1, 3))]
        sent.update(*batches)
        store_commands(run, *(("drive", {"definition": batch(*names)}) for names in batches))
        if rng.random() < 0.3:
            run.harness.crash()
        run.settle()
        run.succeed(*run.running[:2])
        run.harness.check_invariants()
    action, result = rng.choice([("cancel", "cancelled"), ("drive", "failed"), ("drive", "succeeded")])
    last, late = (("drive", {"definition": batch(name)}) for name in ("last", "late"))
    store_commands(run, last, (action, {"result": result}), late)
    run.settle()
    assert run.finish() == []
    assert run.harness.get_states(run.run).keys() == {"program", *sent}
    assert (run.state, run.harness.get_run(run.run).tasks) == (result, len(sent) + 1)


@pytest.mark.slow
def test_run_grows_large_without_a_new_definition() -> None:
    run = RunDriver(DRIVER)
    digest = run.harness.get_run(run.run).digest
    for start in range(0, 5_400, 200):
        run.command("drive", definition=batch(*(f"t{start + n}" for n in range(200))))
    row = run.harness.get_run(run.run)
    assert (row.tasks, row.digest, list_problems(run)) == (5_401, digest, [])


def test_expired_lease_lets_only_started_tasks_finish() -> None:
    run = RunDriver(DRIVER, request={"max_parallel": 1})
    for _ in range(3):
        run.settle(15)
        run.command("drive")
    run.command("drive", definition=batch("a", "b"))
    for _ in range(7):
        run.settle(5)
    assert run.finish() == ["a"]
    assert run.harness.get_states(run.run) == {"program": "failed", "a": "succeeded", "b": "cancelled"}
    assert run.state == "failed"


@pytest.mark.sampled
@pytest.mark.parametrize("outage_s", [17, 21, 28, 35, 3_600])
def test_program_can_renew_its_lease_after_an_outage_of_any_length(outage_s: int) -> None:
    run = RunDriver(DRIVER)
    for _ in range(2):
        run.settle(outage_s)
        run.settle(5)
        run.command("drive")
        assert run.state == "running"
    run.settle(21)
    run.settle(11)
    assert run.state == "failed"


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"limits": ["missing"]}, "there is no limit missing"),
        ({"awaits": [{"workflow": "missing", "runs": "TODAY"}]}, "the workflow missing is not deployed"),
    ],
)
def test_task_that_could_never_run_is_rejected(fields: dict[str, Any], problem: str) -> None:
    run = RunDriver(DRIVER)
    run.command("drive", definition=batch(a=CALL | fields))
    assert problem in list_problems(run)[0]


@pytest.mark.parametrize("fields", [{"needs": ["a"]}, {"for_each": [1]}])
def test_batch_with_a_dependent_task_is_rejected_whole(fields: dict[str, Any]) -> None:
    run = RunDriver(DRIVER)
    run.command("drive", definition=batch("a", b=CALL | fields))
    assert run.harness.get_states(run.run).keys() == {"program"}
    assert "b: a driver's task cannot have" in list_problems(run)[0]


@pytest.mark.parametrize("action", ["skip", "change"])
def test_only_the_program_changes_tasks(action: Any) -> None:
    run = RunDriver(DRIVER)
    run.command("drive", definition=batch("a"))
    run.fail("a")
    run.command(action, tasks=["a"])
    assert run.harness.get_states(run.run)["a"] == "failed"
    assert "start that program again" in list_problems(run)[0]


def test_only_the_program_continues_its_run() -> None:
    run = RunDriver(DRIVER)
    run.cancel()
    with pytest.raises(ConflictError, match="start that program again"):
        run.rerun()


def test_ordinary_run_cannot_be_driven() -> None:
    run = RunDriver({"a": CALL})
    run.command("drive", result="succeeded")
    assert (run.state, list_problems(run)) == ("running", ["it has no driver task"])


@pytest.mark.parametrize(
    "fields",
    [
        {"tasks": DRIVER | {"a": CALL}},
        {"tasks": {"a": {"driver": {}, "for_each": [1]}}},
    ],
)
def test_driver_must_stand_alone(fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidWorkflowError, match="a driver"):
        WorkflowDefinition.parse({"workflow": "w", **fields})
