"""Jobs that name their target."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.errors import InvalidWorkflow
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.workflow.planning.definition import Definition

FAR = {"job": {"argv": ["true"], "target": "hpc"}}


def at(target: str, name: str, site: str) -> Hand:
    hand = Hand(name, Kind.JOB, site=site)
    hand.apps = [target]
    return hand


def test_a_job_goes_to_workers_of_its_target_wherever_its_run_works(rig: Rig, worker: Hand) -> None:
    cluster = at("hpc", "job-hpc", "far")
    rig.hire(cluster)
    run = rig.submit({"a": job(), "b": FAR | {"needs": ["a"]}, "c": job(needs=["b"])})
    first = rig.take_order("a")
    rig.deliver(cluster.claim(first))
    assert cluster.refusals, "it takes only what names its target"
    rig.deliver(worker.report(rig.grant(worker, first)))
    rig.deliver(cluster.report(rig.grant(cluster, rig.take_order("b"))))
    assert rig.run(run).site == worker.site
    rig.deliver(worker.report(rig.grant(worker, rig.take_order("c"))))
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_job_waits_for_a_worker_of_its_target(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"b": FAR})
    rig.wait(seconds=30)
    rig.deliver(worker.beat())
    assert rig.task(run).state in (State.READY, State.ORDERED)
    assert rig.task(run).lane == "job.hpc"


@pytest.mark.parametrize("name", ["HPC", "a b", "{{ params.where }}", "", "a.b", "../x"])
def test_a_name_that_no_target_can_have_is_refused(name: str) -> None:
    with pytest.raises(InvalidWorkflow, match="target"):
        Definition.parse({"workflow": "w", "tasks": {"a": {"job": {"argv": ["true"], "target": name}}}})


def test_a_paused_target_gets_no_jobs_until_it_is_resumed(rig: Rig, worker: Hand) -> None:
    cluster = at("hpc", "job-hpc", "far")
    rig.hire(cluster)
    rig.drain("target", "hpc", "maintenance")
    rig.wait(seconds=1)
    assert [(limit.slots, limit.reason) for limit in cluster.limits] == [
        (0, "its target was paused by anna: maintenance")
    ]
    far, near = rig.submit({"a": FAR}), rig.submit({"a": job()})
    assert (rig.task(far).state, rig.task(near).state) == (State.READY, State.ORDERED)
    rig.do(lambda tx: tx.restraints.undrain("target", "hpc"))
    rig.wait(seconds=1)
    rig.deliver(cluster.beat())
    assert rig.task(far).state == State.ORDERED


def test_pausing_here_stops_the_jobs_that_name_no_target(rig: Rig, worker: Hand) -> None:
    rig.drain("target", "here")
    rig.wait(seconds=1)
    assert worker.limited_to == [0]
    assert rig.task(rig.submit({"a": job()})).state == State.READY
