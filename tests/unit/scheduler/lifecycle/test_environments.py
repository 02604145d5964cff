"""How jobs wait for the generated tasks that build their environments, also when a run fails or is resumed."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.cache_harness import CacheHarness
from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker, call, make_job_worker
from warrener.messages.dispatches import Dispatch
from warrener.messages.heartbeats import HostAttributes
from warrener.messages.reports import AttemptOutcome
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.joins import JoinMode

pytestmark = pytest.mark.expensive

BUILT = {"path": "/first", "digest": "d", "packages": ["six==1.16.0"]}
JOB = {"argv": ["true"], "pip": ["six"]}


@pytest.fixture
def harness(events_harness: EventsHarness) -> EventsHarness:
    events_harness.add_workers(make_job_worker("jobs", slots=8), FakeWorker("builder", TaskKind.ENV))
    return events_harness


def list_active(harness: EventsHarness, kind: str) -> list[Dispatch]:
    harness.advance_and_settle(seconds=1)
    return [dispatch for dispatch in harness.list_in_flight() if dispatch.task_kind == kind]


def finish(harness: EventsHarness, kind: str, name: str = "", **report: Any) -> list[Dispatch]:
    """Finish the active attempts of a kind whose names start with `name`, and return them."""
    outcome = AttemptOutcome.FAILED if "cause" in report else AttemptOutcome.SUCCEEDED
    worker = next(worker for worker in harness.workers.values() if worker.kind == kind)
    active = [dispatch for dispatch in list_active(harness, kind) if dispatch.task_name.startswith(name)]
    for dispatch in active:
        harness.deliver(
            worker.report(dispatch if dispatch.token else harness.grant(worker, dispatch), outcome, **report)
        )
    harness.settle()
    return active


@pytest.mark.sampled
@pytest.mark.parametrize("join", JoinMode)
@pytest.mark.parametrize("is_built_first", [True, False])
def test_environment_never_changes_whether_a_job_runs(
    harness: EventsHarness, join: str, *, is_built_first: bool
) -> None:
    tasks = {"good": call(), "bad": call(), "off": call(when=False)}
    cases = [[], ["good"], ["bad"], ["off"], ["good", "off"], ["good", "bad"]]
    for n, needs in enumerate(cases):
        tasks[f"with{n}"] = JOB | {"needs": needs, "join": join}
        tasks[f"without{n}"] = tasks[f"with{n}"] | {"pip": False}
    run = harness.start_run(tasks)
    if is_built_first:
        finish(harness, "env", output=BUILT)
    finish(harness, "call", "good")
    finish(harness, "call", "bad", cause="error")
    finish(harness, "env", output=BUILT)
    for dispatch in finish(harness, "job") + finish(harness, "job"):
        assert ("environment" in dispatch.body) != dispatch.task_name.startswith("without")
    states = harness.get_states(run)
    assert harness.get_run(run).is_finished
    assert [states[f"with{n}"] for n in range(len(cases))] == [states[f"without{n}"] for n in range(len(cases))]


def test_failed_build_fails_only_the_jobs_that_would_run(harness: EventsHarness) -> None:
    tasks = {
        "a": JOB,
        "off": JOB | {"when": False},
        "unused": JOB | {"when": "params.gpu", "pip": ["torch"]},
        "handler": call(needs=[{"task": "a", "on": "failed"}], handles_failure=True),
    }
    run = harness.start_run(tasks, top={"params": {"gpu": False}})
    assert len(finish(harness, "env", cause="env", message="no such package")) == 1
    finish(harness, "call")
    assert (harness.get_task(run).cause, harness.get_task(run).message) == ("env", "no such package")
    assert (harness.get_states(run)["off"], harness.get_run(run).state) == ("skipped", "succeeded")


def test_resumed_run_rebuilds_the_same_packages_and_keeps_its_results(harness: EventsHarness) -> None:
    run = harness.start_run({"done": JOB, "each": JOB | {"for_each": [0, 1]}})
    finish(harness, "env", output=BUILT)
    finish(harness, "job", "each[1]", cause="exit", exit_code=1)
    finish(harness, "job")
    for report in ({"cause": "env", "message": "no network"}, {"output": BUILT | {"path": "/second"}}):
        assert list_active(harness, "job") == []
        assert harness.get_run(run).state == "failed"
        run = harness.rerun(run)
        assert list_active(harness, "job") == []
        (build,) = finish(harness, "env", **report)
        assert build.body["pinned"] == BUILT["packages"]
    (job,) = finish(harness, "job")
    assert (job.task_name, job.body["environment"]["path"]) == ("each[1]", "/second")
    assert harness.get_run(run).state == "succeeded"


def test_linked_run_keeps_the_packages_and_the_results_of_jobs_and_calls(harness: EventsHarness) -> None:
    tasks = {"first": call(), "done": JOB | {"needs": ["first"]}, "bad": JOB}
    run = harness.start_run(tasks)
    finish(harness, "env", output=BUILT)
    finish(harness, "call", output=7)
    finish(harness, "job", "bad", cause="exit", exit_code=1)
    finish(harness, "job")
    linked = harness.client.rerun(run, workflow={"workflow": harness.get_run(run).workflow, "tasks": tasks}).id
    (build,) = finish(harness, "env", output=BUILT | {"path": "/second"})
    assert build.body["pinned"] == BUILT["packages"]
    assert [job.task_name for job in finish(harness, "job")] == ["bad"]
    assert (harness.get_run(linked).state, harness.client.get_output(linked, "first")) == ("succeeded", 7)


def test_finally_jobs_get_their_environment_after_a_cancellation(harness: EventsHarness) -> None:
    tasks = {"make": call(), "use": JOB | {"needs": ["make"]}, "last": JOB}
    run = harness.start_run(tasks, top={"finally": ["last"]})
    finish(harness, "call")
    harness.send_command(run, "cancel")
    finish(harness, "env", output=BUILT)
    assert [job.task_name for job in finish(harness, "job")] == ["last"]
    assert harness.get_run(run).state == "cancelled"


@pytest.mark.parametrize("cache", [True, {"key": "k"}])
def test_cache_key_has_the_packages_but_neither_the_path_nor_the_request(harness: EventsHarness, cache: Any) -> None:
    def count_jobs(request: str, **built: str) -> int:
        harness.start_run({"a": JOB | {"pip": [request], "cache": cache}})
        finish(harness, "env", output=BUILT | built)
        return len(finish(harness, "job"))

    assert [count_jobs("six"), count_jobs("six>1", path="/other"), count_jobs("six", digest="newer")] == [1, 0, 1]


@pytest.mark.parametrize("fields", [{}, {"cache": True}, {"argv": ["true", "finally"]}])
def test_environment_that_disappears_during_a_run_is_rebuilt_once(
    harness: EventsHarness, fields: dict[str, Any]
) -> None:
    tasks = {"first": call(), "each": JOB | {"for_each": [0, 1], "env": {"N": "{{ item }}"}, **fields}}
    run = harness.start_run(tasks, top={"finally": ["each"] * ("argv" in fields)})
    finish(harness, "call")
    finish(harness, "env", output=BUILT)
    finish(harness, "job", cause="env")
    assert list_active(harness, "job") == []
    (build,) = finish(harness, "env", output=BUILT | {"path": "/second"})
    assert build.body["pinned"] == BUILT["packages"]
    harness.advance_and_settle(seconds=1)
    jobs = finish(harness, "job", "each[0]") + finish(harness, "job", cause="env")
    assert [job.body["environment"]["path"] for job in jobs] == ["/second"] * 2
    assert harness.get_run(run).state == "failed"
    run = harness.rerun(run, choose=["keep-work"])
    finish(harness, "env", output=BUILT)
    assert {job.body["environment"]["path"] for job in finish(harness, "job")} == {"/first"}
    assert harness.get_run(run).state == "succeeded"


def test_job_fails_if_its_packages_cannot_be_restored(harness: EventsHarness) -> None:
    run = harness.start_run({"a": JOB})
    finish(harness, "env", output=BUILT)
    finish(harness, "job", cause="env")
    (build,) = finish(harness, "env", cause="env", message="quota")
    assert build.body["pinned_digest"] == BUILT["digest"]
    assert list_active(harness, "job") == []
    assert "quota" in harness.get_task(run).message


def finish_all(harness: EventsHarness, **built: str) -> list[str]:
    """Let everything succeed, and return the names of the jobs."""
    jobs = []
    for _ in range(3):
        finish(harness, "env", output=BUILT | built)
        jobs += finish(harness, "job")
    return sorted(job.task_name for job in jobs)


def test_cancelled_rebuild_does_not_discard_finished_jobs(harness: EventsHarness) -> None:
    tasks = {"done": JOB, "each": JOB | {"for_each": [0, 1]}}
    run = harness.start_run(tasks)
    finish(harness, "env", output=BUILT)
    finish(harness, "job", "each[1]", cause="exit", exit_code=1)
    finish(harness, "job")
    run = harness.rerun(run)
    harness.send_command(run, "cancel")
    finish(harness, "env", cause="cancelled")
    assert harness.get_run(run).state == "cancelled"
    run = harness.rerun(run)
    assert finish_all(harness) == ["each[1]"]
    assert harness.get_run(run).state == "succeeded"


@pytest.mark.slow
def test_software_is_pinned_only_while_the_run_keeps_results_of_it(harness: EventsHarness) -> None:
    run = harness.start_run({"a": JOB, "b": JOB})
    (builder,) = finish(harness, "env", output=BUILT)
    finish(harness, "job", cause="exit", exit_code=1)
    for named, digest in [([], None), ([], "d"), ([builder.task_name], None), (["b"], "d"), (["a", "b"], None)]:
        run = harness.rerun(run, *named)
        (build,) = finish(harness, "env", output=BUILT)
        assert (build.body.get("pinned_digest"), "pinned" in build.body) == (digest, bool(digest))
        finish(harness, "job", "a")
        finish(harness, "job", cause="exit", exit_code=1)


def test_job_can_be_rerun_after_a_failed_rebuild(harness: EventsHarness) -> None:
    run = harness.start_run({"a": JOB})
    finish(harness, "env", output=BUILT)
    finish(harness, "job", cause="env")
    finish(harness, "env", cause="env")
    assert list_active(harness, "job") == []
    run = harness.rerun(run, "a")
    assert finish_all(harness) == ["a"]
    assert harness.get_run(run).state == "succeeded"


def test_environment_is_rebuilt_for_a_job_whose_memory_has_grown(harness: EventsHarness) -> None:
    harness.start_run({"a": JOB | {"resources": {"memory": "auto"}}})
    finish(harness, "env", output=BUILT)
    finish(harness, "job", cause="oom")
    assert finish(harness, "job", cause="env")
    assert finish_all(harness) == ["a"]


UNNEEDED = [
    ({"needs": ["first"]}, {"cause": "error"}, "failed"),
    ({"needs": ["first"], "for_each": [0]}, {"cause": "error"}, "failed"),
    ({"needs": [{"task": "first", "on": "failed"}]}, {}, "succeeded"),
    ({"needs": ["first"], "when": "tasks.first.output"}, {"output": False}, "succeeded"),
]


@pytest.mark.sampled
@pytest.mark.parametrize("build", ["ready", "dispatched", "running"])
@pytest.mark.parametrize(("fields", "report", "state"), UNNEEDED)
def test_run_does_not_wait_for_a_build_that_no_job_needs(
    events_harness: EventsHarness, build: str, fields: dict[str, Any], report: dict[str, Any], state: str
) -> None:
    harness, builder = events_harness, FakeWorker("builder", TaskKind.ENV)
    harness.add_workers(make_job_worker("jobs"), *[builder] * (build != "ready"))
    run = harness.start_run({"first": call(), "a": JOB | fields, "off": JOB | {"when": False}})
    grants = [harness.grant(builder, one) for one in list_active(harness, "env") if build == "running"]
    finish(harness, "call", **report)
    assert (harness.get_run(run).state, len(builder.stops)) == (state, len(grants))
    harness.add_workers(builder)
    run = harness.rerun(run, "first")
    finish(harness, "call", **({"output": True} if report else {"cause": "error"}))
    assert len(finish_all(harness)) == 1


def test_build_continues_for_a_remaining_job(harness: EventsHarness) -> None:
    tasks = {"bad": call(), "a": JOB | {"needs": ["bad"]}, "b": JOB, "c": JOB | {"needs": ["bad"], "pip": []}}
    harness.start_run(tasks)
    finish(harness, "call", "bad", cause="error")
    assert len(list_active(harness, "env")) == 1
    assert len(finish_all(harness)) == 1


def test_start_timeout_limits_the_wait_for_a_build_that_does_not_start(events_harness: EventsHarness) -> None:
    harness, job = events_harness, JOB | {"start_timeout": "10s"}
    run = harness.start_run({"a": job, "first": call(), "b": job | {"needs": ["first"]}})
    for name in "ab":
        harness.advance_and_settle(seconds=8)
        assert harness.get_states(run)[name] == "waiting"
        harness.crash()
        for _ in range(8):
            harness.advance_and_settle(seconds=1)
        assert harness.get_states(run)[name] == "expired"
        finish(harness, "call")
    assert harness.get_run(run).state == "failed"


@pytest.mark.sampled
@pytest.mark.parametrize("site", ["east", "west"])
@pytest.mark.parametrize("requires", ["site == '{}'", "rack == '{}'"])
@pytest.mark.parametrize("has_software", [True, False])
def test_build_pins_its_run_where_the_jobs_can_run(
    events_harness: EventsHarness, monkeypatch: pytest.MonkeyPatch, site: str, requires: str, *, has_software: bool
) -> None:
    harness = events_harness
    for name in ("east", "west"):
        for kind, labels in ((TaskKind.JOB, {"rack": name}), (TaskKind.ENV, {})):
            worker, host = FakeWorker(f"{kind}-{name}", kind, site=name), HostAttributes(cores=8, labels=labels)
            monkeypatch.setattr(worker, "heartbeat", partial(worker.heartbeat, attributes=host, digest=host.digest))
            harness.add_workers(worker)
    job = JOB | {"requires": requires.format(site), "pip": has_software and JOB["pip"], "needs": ["a"]}
    run = harness.start_run({"a": JOB, "b": job})
    (build,) = list_active(harness, "env")
    assert harness.get_task(run, build.n).worker == f"env-{site}"


@pytest.fixture
def own_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CacheHarness:
    """Return a single user's server that has two sets of batch options for Slurm, and is starting workers for `hpc`."""
    server: Any = SimpleNamespace(
        targets={"slurm", "slurm-0123abcd", "hpc"},
        default_target=None,
        list_starting_targets=lambda: ["hpc"],
        record_activity=lambda: None,
        has_scheduler=True,
    )
    harness = CacheHarness(tmp_path)
    gateway = replace(harness.gateway, local_server=server)
    monkeypatch.setattr(CacheHarness, "gateway", gateway)
    return harness


@pytest.mark.parametrize(("target", "is_starting"), [("hpc", True), ("slurm", False)])
def test_user_is_not_told_to_start_a_starting_worker(
    own_server: CacheHarness, target: str, *, is_starting: bool
) -> None:
    run = own_server.start_run({"a": {"argv": ["true"], "target": target}})
    own_server.advance(seconds=1)
    view = own_server.client.explain_task(run, "a")
    assert ("warrener serve" in view.explanation, view.is_stuck) == (not is_starting, not is_starting)


def test_dry_run_finds_the_environment_after_a_change_of_batch_options(own_server: CacheHarness) -> None:
    harness, tasks = own_server, {"a": JOB | {"cache": True}}
    builder = FakeWorker("builder", TaskKind.ENV)
    builder.apps = ["slurm"]
    harness.add_workers(builder)
    harness.client.submit({"workflow": "w", "tasks": tasks}, owner="me", target="slurm")
    assert finish(harness, "env", output=BUILT)
    same, changed, other = (harness.dry_run(tasks, target=name)["a"] for name in ("slurm", "slurm-0123abcd", "hpc"))
    assert same == changed != other
