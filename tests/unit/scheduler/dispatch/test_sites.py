"""Tests for tasks that specify a site, for choosing the site of a run, and for cross-site jobs."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job, submit_run
from warrener.core.errors import FailureCause
from warrener.messages.control import QueueDemand
from warrener.messages.dispatches import ClaimGrant, RunSite
from warrener.messages.reports import AttemptOutcome
from warrener.model.pools import PoolQueue
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import TaskKind
from warrener_services.scheduler.dispatch.demand_publishing import _add_scaling_details
from warrener_services.scheduler.dispatch.dispatcher import MAX_STEPS

FILES = {"argv": ["x"], "outputs": ["x"]}
STAGE = {"stage": [{"from": "x", "to": "file:/x"}]}


def add_site_worker(
    harness: SchedulerHarness, site: str, kind: TaskKind = TaskKind.JOB, *, target: str = "", directory: str = ""
) -> FakeWorker:
    worker = FakeWorker(f"{kind}{target}-{site}", kind, site=site)
    worker.apps = [target] if target else []
    harness.add_workers(worker)
    harness.deliver(worker.heartbeat(site_dir_id=directory or site))
    return worker


def complete_task(harness: SchedulerHarness, worker: FakeWorker, name: str) -> ClaimGrant:
    grant = harness.grant(worker, harness.last_dispatch(name))
    harness.deliver(worker.report(grant))
    return grant


def test_job_runs_at_its_specified_site_and_receives_site_of_run_files(harness: SchedulerHarness) -> None:
    east, west = add_site_worker(harness, "east"), add_site_worker(harness, "west")
    tasks = {"a": job(), "b": {"needs": ["a"], "site": "west", **FILES}, "c": {"needs": ["b"], **FILES}}
    run = submit_run(harness, tasks)
    complete_task(harness, east, "a")
    harness.deliver(east.claim(harness.last_dispatch("b")))
    assert east.refusals
    assert complete_task(harness, west, "b").run_site == RunSite(name="east", site_dir_id="east")
    assert harness.get_task(run, 2).worker == east.name
    assert complete_task(harness, east, "c").run_site is None


def test_job_lost_after_restart_has_same_ready_queue_in_memory_and_database(
    harness: SchedulerHarness,
) -> None:
    run, _ = harness.start_job(add_site_worker(harness, "east"))
    harness.crash()
    harness.advance(seconds=700)
    row = harness.get_task(run)
    assert harness.engine.state.ready_queues.rows[row.ref].scheduling_key == row.scheduling_key


def test_sites_sharing_directory_need_no_file_transfer(harness: SchedulerHarness) -> None:
    east, hpc = add_site_worker(harness, "east"), add_site_worker(harness, "login", target="hpc", directory="east")
    submit_run(harness, {"a": job(), "b": {"needs": ["a"], **(FILES | {"target": "hpc"})}})
    complete_task(harness, east, "a")
    assert complete_task(harness, hpc, "b").run_site is None


def test_job_for_target_is_sent_to_worker_at_site_of_run(harness: SchedulerHarness) -> None:
    east, near, _ = (
        add_site_worker(harness, "east"),
        add_site_worker(harness, "east", target="hpc"),
        add_site_worker(harness, "west", target="hpc"),
    )
    run = submit_run(harness, {"a": job(), "b": {"needs": ["a"], **(FILES | {"target": "hpc"})}})
    complete_task(harness, east, "a")
    assert harness.get_task(run, 1).worker == near.name


@pytest.mark.parametrize(("more", "top", "site"), [
    ({}, {}, "west"),
    ({}, {"site": "east"}, "east"),
    ({"out": STAGE | {"needs": ["a"]}}, {}, "east"),
    ({"out": STAGE | {"needs": ["a"], "site": "nord"}}, {}, "nord"),
])  # fmt: skip
def test_run_starting_at_target_gets_directory_where_its_other_tasks_can_run(
    harness: SchedulerHarness, more: dict[str, Any], top: dict[str, Any], site: str
) -> None:
    hpc, _, _ = (
        add_site_worker(harness, "west", target="hpc"),
        add_site_worker(harness, "east", TaskKind.STAGE),
        add_site_worker(harness, "nord", TaskKind.STAGE),
    )
    run = submit_run(harness, {"a": {**(FILES | {"target": "hpc"}), "cache": False}, **more}, **top)
    grant = harness.grant(hpc, harness.last_dispatch("a"))
    assert grant.run_site == (None if site == "west" else RunSite(name=site, site_dir_id=site))
    assert harness.get_run(run).location == SiteLocation(site, site)


@pytest.mark.slow
@pytest.mark.parametrize("site", ["west", "misspelt"])
def test_tasks_waiting_for_their_site_do_not_block_others(harness: SchedulerHarness, site: str) -> None:
    east, west = add_site_worker(harness, "east"), add_site_worker(harness, "west")
    harness.submit({f"t{n}": job(site=site, priority=9) for n in range(MAX_STEPS + 10)})
    harness.crash()
    harness.deliver(east.heartbeat(), west.heartbeat())
    harness.submit({"other": job(priority=0)})
    assert harness.dispatches[-1].task_name == "other"
    assert len({dispatch.task for dispatch in harness.dispatches}) == 1 + (west.slots if site == "west" else 0)


@pytest.mark.parametrize(("named", "slots"), [({"site": "west"}, 4), ({}, 1)])
def test_full_site_does_not_leave_other_site_idle(harness: SchedulerHarness, named: dict[str, str], slots: int) -> None:
    east, west = add_site_worker(harness, "east"), add_site_worker(harness, "west")
    harness.submit({"a": job(**named)} | {f"t{n}": job(needs=["a"], slots=slots, **named) for n in range(250)})
    complete_task(harness, west, "a")
    for _ in range(4):
        harness.advance(seconds=1)
        harness.deliver(east.heartbeat(), west.heartbeat())
    run = harness.submit({f"e{n}": job(site="east", priority=0) for n in range(east.slots)})
    assert sum(dispatch.run == run for dispatch in harness.dispatches) == east.slots


def test_worker_message_for_lost_attempt_is_recorded(harness: SchedulerHarness) -> None:
    west = add_site_worker(harness, "west")
    _, grant = harness.start_job(west)
    harness.deliver(west.report(grant, AttemptOutcome.FAILED, cause=FailureCause.LOST, message="its node has failed"))
    assert [row.message for row in harness.transact(lambda tx: tx.tasks.list_attempts(grant.task))] == [
        "its node has failed"
    ]


@pytest.mark.slow
def test_demand_lists_only_sites_with_most_work(harness: SchedulerHarness) -> None:
    for part in "ab":
        harness.submit({f"t{n}": job(site=f"{part}{n}") for n in range(600)} | {"real": job(site="west")})
    tick = SimpleNamespace(state=harness.engine.state, now=harness.now)
    sites = _add_scaling_details(tick, PoolQueue("job"), QueueDemand(in_flight=0, ready=0)).sites
    assert (len(sites), sites["west"]) == (1_000, 2)
