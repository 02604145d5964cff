"""Runs are planned by the targets file that holds, and keep what they were planned with."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, accept, begin, call, job
from warrener.core.ids import RunId
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.db.rows.configuration import FileVersion
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener_services.scheduler.lifecycle.expansion import LARGE_TASKS

GIB = 1024**3
HPC = {"defaults": {"memory": "1GiB"}, "largest": {"memory": "4GiB"}}
ON_HPC = {"job": {"argv": ["true"], "target": "hpc"}}


def apply(rig: Rig, version: int, **file: Any) -> None:
    row = FileVersion(version, compact(file), "ada", rig.now)
    rig.do(lambda tx: tx.targets.add(row))


def memory(rig: Rig, run: RunId, n: int = 0) -> Json:
    return json.loads(rig.task(run, n).section)["resources"]["memory"]


def end(rig: Rig, worker: Hand, name: str, output: Any = None) -> None:
    rig.deliver(worker.report(rig.grant(worker, rig.take_order(name)), Outcome.SUCCEEDED, output=output))


def ask(rig: Rig, run: RunId, what: What, **detail: Any) -> str | None:
    """Ask for a change of a run's course, and return the problem that its owner found."""
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now, None, json.dumps(detail), "me")])))
    rig.wait(seconds=2)
    return rig.do(lambda tx: tx.intents.interventions(run))[-1].problem


def test_a_submission_by_message_is_refused_if_its_target_does_not_take_it(rig: Rig) -> None:
    apply(rig, 1, targets={"hpc": HPC})
    asked = {"a": {"job": {"argv": ["true"], "target": "hcp"}}}
    answer = rig.reply(rig.ask(asked, RunRequest(key="one")))
    assert answer.results[0].problems == [
        "tasks.a.job.target: there is no target 'hcp' in this deployment; did you mean 'hpc'?"
    ]
    assert rig.all_runs() == []


def test_defaults_stay_as_they_were_when_the_run_was_planned(rig: Rig) -> None:
    apply(rig, 1, targets={"hpc": HPC})
    before = rig.submit({"a": ON_HPC})
    apply(rig, 2, targets={"hpc": {"defaults": {"memory": "2GiB"}}})
    after = rig.submit({"a": ON_HPC})
    assert [memory(rig, run) for run in (before, after)] == [GIB, 2 * GIB]


@pytest.mark.parametrize("tasks", [1, LARGE_TASKS + 1])
def test_a_run_that_a_gateway_accepted_is_planned_by_the_file_of_that_moment(rig: Rig, tasks: int) -> None:
    rig.submit({"a": job()})  # the book knows that there is no file
    apply(rig, 1, targets={"hpc": HPC}, programs={"sim": {"hpc": {"argv": ["/opt/sim"]}}})
    asked = {"job": {"program": "sim", "target": "hpc"}}
    run = accept(rig, {f"t{n}": asked for n in range(tasks)})
    rig.wait(seconds=1)
    rig.wait(seconds=1)
    assert json.loads(rig.task(run).section)["argv"] == ["/opt/sim"]
    assert memory(rig, run) == GIB


def test_a_run_whose_target_is_gone_by_now_fails_with_the_reason(rig: Rig) -> None:
    run = accept(rig, {"a": ON_HPC})
    apply(rig, 1, targets={"other": {}})
    rig.wait(seconds=1)
    assert rig.run(run).state == RunState.FAILED
    assert any("there is no target 'hpc'" in str(alert) for alert in rig.alerts)


def test_another_file_changes_no_job_of_a_run_that_is_revised(rig: Rig, worker: Hand) -> None:
    tasks = {"a": job(), "b": job(needs=["a"])}
    run = begin(rig, tasks)
    apply(rig, 1, targets={"here": HPC})
    more = Definition.parse({"workflow": "w", "tasks": tasks | {"c": job(needs=["b"])}})
    rig.do(lambda tx: tx.write(Changes(definitions=[definition_row(more, rig.now)])))
    assert ask(rig, run, "change", digest=more.digest) is None
    assert rig.task(run, 1).section == rig.task(run, 0).section
    assert memory(rig, run, 2) == GIB


def test_a_task_that_runs_again_on_a_target_that_is_gone_says_so(rig: Rig, worker: Hand) -> None:
    apply(rig, 1, targets={"here": HPC}, programs={"sim": {"here": {"argv": ["sim"]}}})
    run = rig.submit({"a": job(), "b": {"job": {"program": "sim", "args": ["{{ tasks.a.output.n }}"]}, "needs": ["a"]}})
    end(rig, worker, "a", {"n": 1})
    assert rig.take_order("b").body["argv"] == ["sim", "1"]
    end(rig, worker, "b")
    apply(rig, 2, targets={"here": HPC})
    assert ask(rig, run, "rerun", tasks=["a"]) is None
    end(rig, worker, "a", {"n": 2})
    rig.wait(seconds=1)
    assert rig.task(run, 1).state == State.FAILED
    assert "there is no program 'sim'" in (rig.task(run, 1).message or "")


def test_runs_wait_while_the_file_is_that_of_a_later_release(rig: Rig) -> None:
    apply(rig, 1, targets={"hpc": {"news": True}})
    assert rig.submit({"a": call()})
    says = "version 1 of the targets file cannot be read"
    assert says in str(rig.reply(rig.ask({"a": job()}, RunRequest(key="one"))).results[0].problems)
    run = accept(rig, {"a": job()})
    with pytest.raises(ValueError, match=says) as failed:
        rig.wait(seconds=1)
    assert rig.engine.blame(failed.value) == run, "it is left aside, and no other"
    apply(rig, 2)
    rig.crash()
    rig.wait(seconds=1)
    assert rig.run(run).state == RunState.RUNNING
