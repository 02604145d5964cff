"""Tests that concurrency limits hold however a run starts or continues, and that excess runs are queued."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job
from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from tests.support.schedules_harness import SCHEDULE_NAME, submit_backfill
from warrener.api.runs import ChangeRunRequest
from warrener.api.schedules import DeployRequest, TriggerRunRequest
from warrener.core.errors import ConflictError, OverloadedError
from warrener.formats.json_utils import dump_json
from warrener.model.ids import RunId
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow
from warrener_services.control_plane.db.rows.schedules import SCHEDULE_ORIGIN
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes import deployments as deployment_routes
from warrener_services.gateway.routes import run_commands, runs
from warrener_services.gateway.workflows import deployments

T = TypeVar("T")

KEYED = {"concurrency": {"key": "k"}}


def call_gateway(events_harness: EventsHarness, request: Awaitable[T]) -> T:
    """Await a gateway route while running scheduler ticks, and return its response."""

    async def both() -> T:
        answer = asyncio.ensure_future(request)
        while not answer.done():
            await asyncio.wait([answer], timeout=0.01)
            events_harness.settle()
        return answer.result()

    return asyncio.run(both())


def trigger(gateway: GatewayContext, key: str) -> RunId:
    """Trigger the deployed workflow manually, and return the run ID."""

    async def request() -> RunId:
        writer = asyncio.create_task(gateway.submission_writer.run())
        try:
            return RunId((await deployments.trigger_run(gateway, SCHEDULE_NAME, TriggerRunRequest(key=key))).id)
        finally:
            writer.cancel()

    return asyncio.run(request())


def list_active_runs(events_harness: EventsHarness) -> list[str]:
    return sorted({dispatch.run for dispatch in events_harness.list_in_flight()})


def why(events_harness: EventsHarness, run: RunId) -> str:
    return asyncio.run(runs.explain_run(run, events_harness.gateway)).explanation


def failed_runs(events_harness: EventsHarness, count: int, top: dict[str, Any]) -> list[RunId]:
    """Submit `count` runs one after another, and fail each of them."""
    ids = []
    for _ in range(count):
        ids.append(events_harness.start_run({"a": call(retries=0)}, top=top))
        events_harness.finish_attempts(cause="exit")
        events_harness.advance_and_settle()
    return ids


def assert_one_at_a_time(events_harness: EventsHarness, expected: list[RunId]) -> None:
    for run in expected:
        # Queued runs are checked once per second.
        for _ in range(2):
            events_harness.advance_and_settle()
        events_harness.check_invariants()
        assert list_active_runs(events_harness) == [run]
        events_harness.finish_attempts()
    assert {events_harness.get_run(run).state for run in expected} == {"succeeded"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_concurrency_limits_hold_for_any_mix_of_starts_and_reruns(seed: int) -> None:
    rng, cluster = Random(seed), ClusterHarness(2, seed=seed, step_s=2)
    cluster.add_worker("worker", 50)
    overlap, parallel, key_max = rng.choice([1, 2]), rng.choice([1, 2]), rng.choice([1, 2, 3])
    when_full = ("queue", "reject", "replace_waiting", "cancel_running")[seed % 4]
    # The key depends on the logical time, so the runs of one schedule are spread over both schedulers.
    concurrency = {"key": "{{ run.logical_time | date('%M') }}", "max": key_max, "when_full": when_full}
    tasks, top = {"a": sleep_job(3, fails=True, retries=0)}, {"concurrency": concurrency}

    def gateway() -> GatewayContext:
        clock = SimpleNamespace(now=lambda: cluster.first_scheduler.now)
        return GatewayContext(
            cluster.first_scheduler.store,
            None,
            clock,
            Random(rng.random()),
            "gateway",
            shards=cluster.first_scheduler.config.shards,
        )

    def all_runs() -> list[RunRow]:
        return [*cluster.first_scheduler.transact(lambda tx: tx.runs.list(RunFilter(limit=1_000)))]

    def check_bounds() -> None:
        working = {start.dispatch.run for start in cluster.running}
        rows = [run for run in all_runs() if run.state in ("running", "cancelling") or run.id in working]
        assert max(Counter(run.concurrency for run in rows).values(), default=0) <= key_max
        by_origin = Counter(run.origin for run in rows)
        assert by_origin[SCHEDULE_ORIGIN] <= overlap
        assert sum(bool(run.is_backfill) for run in rows) <= parallel

    workflow = {"workflow": "w", "tasks": tasks, "schedule": {"every": "20s", "overlap": overlap}, **top}
    asyncio.run(deployment_routes.deploy(DeployRequest(workflow=workflow, owner="me"), "default", gateway()))
    submit_backfill(gateway(), "2026-03-01T11:58:00Z", "2026-03-01T11:59:00Z", parallel=parallel)
    for step in range(30):
        ids = [run.id for run in all_runs()]
        match rng.choice(["rerun"] * 5 + ["submit", "trigger", "cancel", "crash"]):
            case "rerun":
                for run in rng.sample(ids, min(len(ids), 3)):
                    with suppress(ConflictError):  # The run is active.
                        cluster.first_scheduler.request_rerun(run)
            case "submit":
                cluster.try_submit(tasks, top=top, logical_time=cluster.first_scheduler.now)
            case "trigger":
                with suppress(ConflictError):
                    trigger(gateway(), f"by-hand-{step}")
            case "cancel" if ids:
                cluster.send_command(rng.choice(ids), "cancel")
            case _:
                rng.choice(cluster.schedulers).crash()
        cluster.run_for(2)
        check_bounds()
    cluster.first_scheduler.transact(lambda tx: tx.schedules.set_paused(SCHEDULE_NAME, cluster.first_scheduler.now, ""))
    cluster.run_for(600, lambda: check_bounds() or all(run.is_finished for run in all_runs()))
    assert all(run.is_finished for run in all_runs())
    assert any(run.continues and cluster.list_starts(run.id) for run in all_runs()), "no linked run has started"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("overlap", "maximum", "active"), [({}, 2, 2), ({}, 1, 1), ({"overlap": "queue"}, 2, 1), ({"overlap": 3}, 2, 2)]
)
def test_concurrency_is_the_default_of_overlap(overlap: dict[str, Any], maximum: int, active: int) -> None:
    events_harness = EventsHarness()
    top = {"schedule": {"cron": "@hourly", **overlap}, "concurrency": {"key": "k", "max": maximum}}
    events_harness.deploy_workflow("w", {"a": call()}, **top)
    trigger(events_harness.gateway, "first")
    events_harness.advance_and_settle(hours=1)
    last = trigger(events_harness.gateway, "last")
    events_harness.advance_and_settle()
    assert len(list_active_runs(events_harness)) == active
    assert ("set `overlap`" in why(events_harness, last)) == (overlap != {"overlap": 3})


@pytest.mark.slow
def test_retried_and_triggered_runs_of_schedule_respect_overlap() -> None:
    events_harness = EventsHarness()
    events_harness.deploy_workflow("w", {"a": call(retries=0)}, schedule="@hourly")
    for _ in range(3):
        events_harness.advance_and_settle(hours=1)
        events_harness.finish_attempts(cause="exit")
    failed = []
    for occurrence in events_harness.list_occurrences():
        failed.append(events_harness.rerun(occurrence.run))
        events_harness.advance_and_settle()
    events_harness.advance_and_settle()
    manual_run = trigger(events_harness.gateway, "now")
    events_harness.advance_and_settle()
    assert f"(limited by its schedule's `overlap` policy). Active runs: {failed[0]}." in why(events_harness, manual_run)
    events_harness.crash()
    assert_one_at_a_time(events_harness, [*failed, manual_run])


@pytest.mark.parametrize("when_full", ["reject", "replace_waiting", "cancel_running"])
def test_backfill_waits_for_concurrency_key_regardless_of_when_full(when_full: str) -> None:
    events_harness = EventsHarness()
    events_harness.deploy_workflow("w", schedule="@daily", concurrency={"key": "k", "when_full": when_full})
    first = trigger(events_harness.gateway, "now")
    events_harness.advance_and_settle()
    events_harness.backfill("2026-01-01", "2026-01-03", parallel=3)
    events_harness.advance_and_settle()
    assert_one_at_a_time(events_harness, [first, *(fire.run for fire in events_harness.list_occurrences()[:3])])


@pytest.mark.slow
def test_retry_waits_for_later_run_of_trigger_with_consume_latest() -> None:
    events_harness = EventsHarness()
    events_harness.deploy_workflow("w", {"a": call(retries=0)}, on={"datasets": ["d"], "consume": "latest"})
    events_harness.client.announce("d")
    events_harness.advance_and_settle()
    events_harness.finish_attempts(cause="exit")
    events_harness.client.announce("d")
    events_harness.advance_and_settle(seconds=2)
    failed, later = (run.id for run in events_harness.list_runs_of("w"))
    assert_one_at_a_time(events_harness, [later, events_harness.rerun(failed)])


def test_rerun_is_refused_while_the_quota_is_full() -> None:
    events_harness = EventsHarness()
    file = dump_json({"quotas": {"*": {"max_queued": 1}}})
    events_harness.transact(lambda tx: tx.scheduling.add(ConfigFileRow(1, file, "admin", events_harness.now)))
    events_harness.advance_and_settle(seconds=2)
    first, second = failed_runs(events_harness, 2, {})
    events_harness.advance_and_settle(seconds=2)
    linked = events_harness.rerun(first)
    with pytest.raises(OverloadedError, match="max_queued"):
        events_harness.rerun(second)
    assert_one_at_a_time(events_harness, [linked])
    assert_one_at_a_time(events_harness, [events_harness.rerun(second)])


@pytest.mark.parametrize("when_full", ["queue", "reject", "replace_waiting", "cancel_running"])
def test_linked_runs_wait_for_their_concurrency_key_and_replace_nothing(when_full: str) -> None:
    events_harness = EventsHarness()
    top = {"concurrency": {"key": "k", "when_full": when_full}}
    failed = failed_runs(events_harness, 2, top)
    queue = [events_harness.start_run({"a": call()}, top=top)]
    for run in failed:
        events_harness.advance_and_settle()
        queue.append(events_harness.rerun(run))
    assert_one_at_a_time(events_harness, queue)


def test_cancelling_queued_linked_run_runs_nothing() -> None:
    events_harness = EventsHarness()
    done = events_harness.start_run({"a": call(), "last": call()}, top={**KEYED, "finally": ["last"]})
    events_harness.finish_attempts()
    events_harness.finish_attempts()
    other = events_harness.start_run({"a": call()}, top=KEYED)
    linked = events_harness.rerun(done, "a")
    assert events_harness.get_run(linked).state == "accepted"
    events_harness.send_command(linked, "cancel")
    assert_one_at_a_time(events_harness, [other])
    assert [events_harness.get_run(run).state for run in (done, linked)] == ["succeeded", "cancelled"]
    assert list_active_runs(events_harness) == []


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("top", [KEYED, {}], ids=["key", "overlap"])
@pytest.mark.parametrize("on_data", [False, True], ids=["window", "dataset"])
def test_run_that_only_waits_for_retried_run_does_not_block_it(top: dict[str, Any], on_data: bool) -> None:
    events_harness = EventsHarness()
    yesterday = "{{ run.logical_time | shift(-1, 'days') | date }}"
    past = {"workflow": "self", "runs": "TODAY-1", "failed": "wait", "before_first": "ignore"}
    if on_data:
        past = {"dataset": f"sums/{yesterday}"}
        events_harness.client.announce("sums/2026-03-01")
    tasks = {"a": call(retries=0, awaits=[past], produces=["sums/{{ run.logical_time | date }}"]), "other": call()}
    events_harness.deploy_workflow(
        "w", tasks, schedule={"cron": "@daily", "overlap": "allow" if top else "queue"}, **top
    )
    events_harness.advance_and_settle(hours=12)
    events_harness.finish_attempts(cause="exit")
    events_harness.advance_and_settle(days=1)
    first, second = (fire.run for fire in events_harness.list_occurrences())
    first = events_harness.rerun(first)
    events_harness.advance_and_settle(seconds=2)
    assert list_active_runs(events_harness) == [second], "the second run still has other work"
    events_harness.finish_attempts()
    assert_one_at_a_time(events_harness, [first, second])


def test_queued_run_can_be_changed_and_its_priority_affects_queue_order() -> None:
    events_harness = EventsHarness()
    top = {"params": {"p": 0, "k": "k"}, "concurrency": {"key": "{{ params.k }}"}}
    (retried,) = failed_runs(events_harness, 1, top)
    first, second, third = (
        events_harness.start_run({"a": call(args={"p": "{{ params.p }}"})}, top=top) for _ in range(3)
    )
    retried = events_harness.rerun(retried)
    for run, change in (
        (third, ChangeRunRequest(priority=9, params={"p": 1})),
        (retried, ChangeRunRequest(priority=1)),
    ):
        call_gateway(events_harness, run_commands.change(run, change, events_harness.gateway))
    with pytest.raises(ConflictError, match="alter its `concurrency` key"):
        call_gateway(
            events_harness,
            run_commands.change(second, ChangeRunRequest(params={"k": "other"}), events_harness.gateway),
        )
    assert "position in the queue is 1." in why(events_harness, third)
    assert_one_at_a_time(events_harness, [first, third, second, retried])
    assert (events_harness.get_task(third).priority, events_harness.get_task(retried).priority) == (9, 1)
    assert '"p":1' in events_harness.get_task(third).spec.text


@pytest.mark.slow
def test_retry_starts_on_any_scheduler_if_workflow_is_not_deployed() -> None:
    cluster = ClusterHarness(2)
    cluster.add_worker("worker", 10)
    for _ in range(8):  # Submit enough runs for both schedulers to get some.
        cluster.try_submit({"a": sleep_job(1, fails=True, retries=0)})
    cluster.run_for(10)
    imported = [*cluster.first_scheduler.transact(lambda tx: tx.runs.list(RunFilter()))]
    for run in imported:  # Simulate runs of a schedule that does not exist.
        run.origin_type = "schedule"
    cluster.first_scheduler.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(updated=imported))))

    for run in imported:
        cluster.first_scheduler.request_rerun(run.id)
    cluster.run_for(20)

    chains = Counter(cluster.first_scheduler.get_run(start.dispatch.run).chain_id for start in cluster.starts)
    assert chains == {run.id: 2 for run in imported}
