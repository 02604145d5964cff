"""Serf's tags add labels, software and load to the workers that name their member, and change nothing else."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from tests.support.scheduler_harness import SchedulerHarness, job, make_job_worker
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.heartbeats import HostAttributes
from warrener.model.task_states import TaskState
from warrener.workflows.templates.requirement_expressions import BUILT_IN_ATTRIBUTES
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.state.workers.registry import WorkerRegistry

NOW = datetime(2026, 11, 21, tzinfo=UTC)
OWN = HostAttributes(cores=2, labels={"rack": "a3"}, software=["bwa"])


def report(member: str, tags: dict[str, str], status: Any = "alive") -> MembershipUpdate:
    return MembershipUpdate(members=[GossipMemberInfo(name=member, status=status, tags=tags)])


def register(fleet: WorkerRegistry, name: str, now: datetime = NOW) -> WorkerRecord:
    """Record a heartbeat of a worker whose member has the same name."""
    fleet.record_heartbeat(make_job_worker(name).heartbeat(attributes=OWN, digest=OWN.digest, load=0.25), now)
    worker = fleet.get(name)
    assert worker is not None
    return worker


@pytest.mark.parametrize(
    ("requirement", "tags"), [("cuda == '12.4'", {"cuda": "12.4"}), ("'gatk' in software", {"software": "gatk"})]
)
def test_waiting_task_goes_to_the_host_that_gets_the_tag(harness: SchedulerHarness, requirement, tags) -> None:
    for name in "abc":
        harness.deliver(make_job_worker(name).heartbeat(attributes=OWN, digest=OWN.digest))
    run = harness.submit({"t": job(requires=[requirement])})
    assert harness.get_task(run).state is TaskState.READY
    harness.deliver(report("b", tags))
    assert harness.get_task(run).state is TaskState.DISPATCHED
    assert harness.get_task(run).worker == "b"


_NAMES = st.sampled_from([*BUILT_IN_ATTRIBUTES, "rack", "load", "pool", "project", "w:a", "w:new"]) | st.text(
    max_size=8
)
_VALUES = st.sampled_from(["0", "false", "99999", "job 0 other", "env 9 local"]) | st.text(max_size=20)


@given(tags=st.dictionaries(_NAMES, _VALUES, max_size=8))
def test_no_tags_register_a_worker_or_take_anything_from_one(tags: dict[str, str]) -> None:
    fleet = WorkerRegistry()
    before = dict(register(fleet, "a").attributes)
    other_before = register(fleet, "b").row
    fleet.record_members(report("a", tags), NOW)
    fleet.record_members(report("new", tags), NOW)
    named, other = fleet
    assert other.row == other_before
    assert [worker.slots for worker in fleet.list_available(named.pool_queues[0], NOW)] == [1, 1]
    assert "bwa" in named.attributes["software"]
    del before["software"]
    assert before.items() <= named.attributes.items()
    assert (named.attributes.keys() - before.keys()) & BUILT_IN_ATTRIBUTES.keys() == {"software"}


def test_deleted_tag_no_longer_applies() -> None:
    fleet = WorkerRegistry()
    worker = register(fleet, "a")
    fleet.record_members(report("a", {"cuda": "12.4"}), NOW)
    fleet.record_members(report("a", {}), NOW)
    assert "cuda" not in worker.attributes


@pytest.mark.parametrize(("age_s", "load"), [(29, 3.0), (30, 0.25), (86_400, 0.25)])
def test_labels_outlast_an_outage_of_serf_and_load_does_not(age_s: int, load: float) -> None:
    fleet = WorkerRegistry()
    fleet.record_members(report("a", {"cuda": "12.4", "load": "3"}), NOW)
    later = NOW + timedelta(seconds=age_s)
    register(fleet, "a", later)
    fleet.remove_expired(later)
    worker = register(fleet, "a", later)
    assert worker.attributes["cuda"] == "12.4"
    assert worker.load == load


def test_load_of_failed_member_is_not_used() -> None:
    fleet = WorkerRegistry()
    fleet.record_members(report("a", {"load": "3"}, "failed"), NOW)
    assert register(fleet, "a").load == 0.25


def test_restarted_scheduler_has_the_labels_without_serf(harness: SchedulerHarness) -> None:
    worker = make_job_worker("a")
    harness.deliver(worker.heartbeat(), report("a", {"cuda": "12.4"}))
    rows = harness.engine.state.fleet.list_rows()
    harness.transact(lambda tx: tx.workers.save(rows))
    harness.crash()
    harness.deliver(worker.heartbeat())
    run = harness.submit({"t": job(requires=["cuda == '12.4'"])})
    assert harness.get_task(run).state is TaskState.DISPATCHED


def test_malformed_tag_is_logged_once() -> None:
    fleet = WorkerRegistry()
    with capture_logs() as logs:
        for load in ("1", "1", "2"):
            fleet.record_members(report("a", {"cpus": "many", "load": load}), NOW)
    assert [(line["member"], line["tags"]) for line in logs] == [("a", ["cpus"])]
