"""The quotas and the maximum priority of a project hold for every way to start or reprioritize work."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import SchedulerHarness, call
from warrener.core.errors import InvalidWorkflowError, OverloadedError
from warrener.formats.json_utils import dump_json
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.control_plane.db.rows.users import ProjectMemberRow, ProjectRow, UserRow
from warrener_services.scheduler.lifecycle import expansion

SOURCES: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "run": (call(), {"priority": 9}),
    "class of the run": (call(), {"task_class": "urgent"}),
    "task": (call(priority=9), {}),
    "large run": (call(priority=9), {}),
    "class of the task": (call(task_class="urgent"), {}),
    "map": (call(priority=9, for_each=[1]), {}),
}


def settle(harness: SchedulerHarness) -> None:
    for _ in range(3):
        harness.advance(seconds=1)


def set_limits(harness: SchedulerHarness, **limits: Any) -> None:
    def write(tx: Transaction) -> None:
        tx.projects.set(ProjectRow("default", **limits))
        for role in ("submitter", "maintainer"):
            tx.users.add(UserRow(role, harness.now))
            tx.projects.set_member(ProjectMemberRow("default", "user", role, role))

    harness.transact(write)
    settle(harness)


def submit(harness: SchedulerHarness, task: dict[str, Any], owner: str = "submitter", **fields: Any) -> Any:
    workflow = {"workflow": "w", "tasks": {"a": task}}
    message = SubmitMessage(owner=owner, workflow=workflow, runs=[RunSubmission(key="k", **fields)])
    return harness.submit_and_get_reply(message).results[0]


def send(harness: SchedulerHarness, run: RunId, action: CommandAction, actor: str = "submitter", **detail: Any) -> None:
    command = NewRunCommand(run, action, harness.now, detail=dump_json(detail), actor=actor)
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    settle(harness)


@pytest.mark.sampled
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.usefixtures("call_worker")
def test_only_maintainers_exceed_the_maximum_priority(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    set_limits(harness, max_priority=7)
    (task, fields), found = SOURCES[source], []
    if source == "large run":
        monkeypatch.setattr(expansion, "LARGE_RUN_TASKS", 0)
    for owner in ("submitter", "submitter--maintainer", "maintainer"):
        submit(harness, task, owner, **fields)
        settle(harness)
        found.append(harness.get_task(harness.last_dispatch().run, harness.last_dispatch().n).priority)
    assert found == [7, 7, 9]


def test_task_that_a_driver_adds_is_limited(harness: SchedulerHarness) -> None:
    set_limits(harness, max_priority=7)
    run = submit(harness, {"driver": {}}).run
    settle(harness)
    send(harness, run, "drive", definition=dump_json({"tasks": {"b": call(priority=9)}}))
    assert harness.get_task(run, 1).priority == 7


def test_change_is_limited_by_its_actor_and_rerun_by_the_owner(harness: SchedulerHarness) -> None:
    set_limits(harness, max_priority=7)
    run = submit(harness, call("nobody.f"), priority=1).run
    send(harness, run, "change", priority=8)
    assert harness.get_task(run).priority == 1
    send(harness, run, "change", "maintainer", priority=9)
    assert harness.get_task(run).priority == 9
    send(harness, run, "cancel")
    assert harness.get_task(harness.rerun(run)).priority == 7


@pytest.mark.parametrize("full", [{"max_active_runs": 1}, {"max_stored_bytes": 5, "stored_bytes": 6}])
def test_full_quota_refuses_new_runs_and_reruns(harness: SchedulerHarness, full: dict[str, int]) -> None:
    run = submit(harness, call()).run
    send(harness, run, "cancel")
    submit(harness, call(), "ada")
    set_limits(harness, **full)
    assert "the project default" in str(submit(harness, call(), "bob"))
    with pytest.raises((OverloadedError, InvalidWorkflowError), match="the project default"):
        harness.rerun(run)
    set_limits(harness, max_active_runs=2, max_stored_bytes=6, stored_bytes=6)
    assert harness.get_run(harness.rerun(run)).state == "running"
