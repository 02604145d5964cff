"""Tests for jobs that specify a target."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.core.errors import InvalidWorkflowError
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.workflows.planning.definition import WorkflowDefinition

HPC_JOB = {"argv": ["true"], "target": "hpc"}


def make_target_worker(target: str, name: str, site: str) -> FakeWorker:
    worker = FakeWorker(name, TaskKind.JOB, site=site)
    worker.apps = [target]
    return worker


def test_job_is_sent_to_workers_of_its_target_regardless_of_run_site(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    cluster = make_target_worker("hpc", "job-hpc", "far")
    harness.add_workers(cluster)
    run = harness.submit({"a": job(), "b": HPC_JOB | {"needs": ["a"]}, "c": job(needs=["b"])})
    first = harness.last_dispatch("a")
    harness.deliver(cluster.claim(first))
    assert cluster.refusals, "it takes only what names its target"
    harness.deliver(worker.report(harness.grant(worker, first)))
    harness.deliver(cluster.report(harness.grant(cluster, harness.last_dispatch("b"))))
    assert harness.get_run(run).site == worker.site
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch("c"))))
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_job_waits_for_worker_of_its_target(harness: SchedulerHarness, worker: FakeWorker) -> None:
    run = harness.submit({"b": HPC_JOB})
    harness.advance(seconds=30)
    harness.deliver(worker.heartbeat())
    assert harness.get_task(run).state in (TaskState.READY, TaskState.DISPATCHED)
    assert harness.get_task(run).task_queue == "job.hpc"


@pytest.mark.parametrize("name", ["HPC", "a b", "{{ params.where }}", "", "a.b", "../x"])
def test_invalid_target_name_is_rejected(name: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="target"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"argv": ["true"], "target": name}}})


def test_paused_target_gets_no_jobs_until_resumed(harness: SchedulerHarness, worker: FakeWorker) -> None:
    cluster = make_target_worker("hpc", "job-hpc", "far")
    harness.add_workers(cluster)
    harness.drain("target", "hpc", "maintenance")
    harness.advance(seconds=1)
    assert [(limit.slots, limit.reason) for limit in cluster.limits] == [
        (0, "its target was paused by anna: maintenance")
    ]
    remote_run, local_run = harness.submit({"a": HPC_JOB}), harness.submit({"a": job()})
    assert (harness.get_task(remote_run).state, harness.get_task(local_run).state) == (
        TaskState.READY,
        TaskState.DISPATCHED,
    )
    harness.transact(lambda tx: tx.suspensions.delete("target", "hpc"))
    harness.advance(seconds=1)
    harness.deliver(cluster.heartbeat())
    assert harness.get_task(remote_run).state == TaskState.DISPATCHED


def test_pausing_default_target_stops_jobs_without_target(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.drain("target", "local")
    harness.advance(seconds=1)
    assert worker.slot_limits == [0]
    assert harness.get_task(harness.submit({"a": job()})).state == TaskState.READY
