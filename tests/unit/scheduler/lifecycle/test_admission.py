"""Concurrency bounds hold however a run starts or restarts, and runs that do not fit are queued."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest

from tests.support.cluster_harness import Yard, nap
from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, in_parts
from tests.support.schedules_harness import NAME
from warrener.api.runs import ChangeAsked, RerunAsked, RunsNamed
from warrener.api.schedules import BackfillAsked, DeployAsked, TriggerAsked
from warrener.core.errors import Conflict
from warrener.core.ids import RunId
from warrener.core.json_utils import compact
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.db.rows.configuration import FileVersion
from warrener.db.rows.runs import RunFilter, RunRow
from warrener_services.gateway import deployments
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import HOLDER
from warrener_services.gateway.routes import revisions, run_commands, runs, schedules

T = TypeVar("T")

KEYED = {"concurrency": {"key": "k"}}


def answered(mill: Mill, request: Awaitable[T]) -> T:
    """Return the answer of a gateway route, while the scheduler works beside it."""

    async def both() -> T:
        answer = asyncio.ensure_future(request)
        while not answer.done():
            await asyncio.wait([answer], timeout=0.01)
            mill.settle()
        return answer.result()

    return asyncio.run(both())


def trigger(gateway: Gateway, key: str) -> RunId:
    """Trigger the deployed workflow by hand."""

    async def request() -> RunId:
        writer = asyncio.create_task(gateway.intake.keep_writing())
        try:
            return RunId((await deployments.trigger(gateway, HOLDER, NAME, TriggerAsked(key=key))).id)
        finally:
            writer.cancel()

    return asyncio.run(request())


def active(mill: Mill) -> list[str]:
    return sorted({order.run for order in mill.flying()})


def why(mill: Mill, run: RunId) -> str:
    return asyncio.run(runs.why_of_run(run, mill.gateway)).why


def failed_runs(mill: Mill, count: int, top: dict[str, Any]) -> list[RunId]:
    """Submit runs one after another, and let each of them fail."""
    ids = []
    for _ in range(count):
        ids.append(mill.begin({"a": call(retry=0)}, top=top))
        mill.end(cause="exit")
        mill.later()
    return ids


def assert_one_at_a_time(mill: Mill, expected: list[RunId]) -> None:
    for run in expected:
        for _ in range(2):  # waiting runs are checked once a second, and an inner run may have to follow its outer run
            mill.later()
        mill.check()
        assert active(mill) == [run]
        mill.end()
    assert {mill.run(run).state for run in expected} == {"succeeded"}


@pytest.mark.parametrize("seed", range(4))
def test_bounds_hold_for_any_mix_of_starts_and_restarts(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng, yard = Random(seed), Yard(2, seed=seed, step_s=2)
    yard.hire("worker", 50)
    overlap, parallel, key_max = rng.choice([1, 2]), rng.choice([1, 2]), rng.choice([1, 2, 3])
    when_full = ("queue", "reject", "replace_waiting", "cancel_running")[seed % 4]
    # The key depends on the logical time, so the runs of one schedule are spread over both schedulers.
    concurrency = {"key": "{{ run.logical_time | date('%M') }}", "max": key_max, "when_full": when_full}
    tasks, top = {"a": nap(3, fails=True, retry=0)}, {"concurrency": concurrency}

    def gateway() -> Gateway:
        clock = SimpleNamespace(now=lambda: yard.rig.now)
        return Gateway(yard.rig.store, None, clock, Random(rng.random()), "gateway", shards=yard.rig.terms.shards)

    def all_runs() -> list[RunRow]:
        return [*yard.rig.do(lambda tx: tx.runs.list(RunFilter(limit=1_000)))]

    def check_bounds() -> None:
        working = {start.order.run for start in yard.running}
        rows = [run for run in all_runs() if run.state in ("running", "cancelling") or run.id in working]
        assert max(Counter(run.concurrency for run in rows).values(), default=0) <= key_max
        by_origin = Counter(run.origin for run in rows)
        assert by_origin[""] <= overlap
        assert by_origin["fill"] <= parallel

    workflow = {"workflow": "w", "tasks": tasks, "schedule": {"every": "20s", "overlap": overlap}, **top}
    asyncio.run(schedules.deploy(DeployAsked(workflow=workflow, owner="me"), "default", HOLDER, gateway()))
    past = {"from": "2026-03-01T11:57:40Z", "to": "2026-03-01T11:59:10Z", "parallel": parallel, "id": "fill"}
    asyncio.run(schedules.backfill(NAME, BackfillAsked(**past), HOLDER, gateway()))
    with in_parts(monkeypatch, most=seed % 2):
        for step in range(30):
            ids = [run.id for run in all_runs()]
            match rng.choice(["restart"] * 5 + ["submit", "trigger", "cancel", "crash"]):
                case "restart":
                    for run in rng.sample(ids, min(len(ids), 3)):
                        yard.wish(run, rng.choice(["retry", "rerun"]))
                case "submit":
                    yard.ask(tasks, top=top, logical_time=yard.rig.now)
                case "trigger":
                    with suppress(Conflict):
                        trigger(gateway(), f"by-hand-{step}")
                case "cancel" if ids:
                    yard.wish(rng.choice(ids), "cancel")
                case _:
                    rng.choice(yard.rigs).crash()
            yard.work(2)
            check_bounds()
        yard.rig.do(lambda tx: tx.schedules.pause(NAME, yard.rig.now, ""))
        yard.work(600, lambda: check_bounds() or all(run.is_over for run in all_runs()))
    assert all(run.is_over for run in all_runs())
    assert max(Counter(start.order.run for start in yard.starts).values()) > 1, "no run has restarted"
    assert not any(
        one.deferred for run in all_runs() for one in yard.rig.do(lambda tx, run=run: tx.intents.of_run(run.id))
    )


def test_retried_and_triggered_runs_of_a_schedule_respect_overlap() -> None:
    mill = Mill()
    mill.put_up("w", {"a": call(retry=0)}, schedule="@hourly")
    for _ in range(3):
        mill.later(hours=1)
        mill.end(cause="exit")
    failed = [fire.run for fire in mill.fires()]
    for run in failed:
        mill.wish(run, "retry")
    mill.later()
    by_hand = trigger(mill.gateway, "now")
    mill.later()
    assert f"(`overlap` of its schedule). Active now: {failed[0]}." in why(mill, by_hand)
    mill.crash()
    assert_one_at_a_time(mill, [*failed, by_hand])


@pytest.mark.parametrize("when_full", ["reject", "replace_waiting", "cancel_running"])
def test_a_backfill_waits_for_a_key_whatever_when_full_says(when_full: str) -> None:
    mill = Mill()
    mill.put_up("w", schedule="@daily", concurrency={"key": "k", "when_full": when_full})
    first = trigger(mill.gateway, "now")
    mill.later()
    mill.backfill("2026-01-01", "2026-01-03", parallel=3)
    mill.later()
    assert_one_at_a_time(mill, [first, *(fire.run for fire in mill.fires()[:3])])


def test_a_retry_waits_for_a_later_run_of_a_trigger_that_consumes_the_latest() -> None:
    mill = Mill()
    mill.put_up("w", {"a": call(retry=0)}, on={"datasets": ["d"], "consume": "latest"})
    mill.client.announce("d")
    mill.later()
    mill.end(cause="exit")
    mill.client.announce("d")
    mill.later(seconds=2)
    failed, later = (run.id for run in mill.runs_of("w"))
    mill.wish(failed, "retry")
    assert_one_at_a_time(mill, [later, failed])


@pytest.mark.parametrize("top", [KEYED, {}], ids=["key", "overlap"])
@pytest.mark.parametrize("retries_outer", [False, True])
def test_an_inner_run_that_is_retried_on_its_own_has_the_bounds_of_the_outer_run(
    top: dict[str, Any], retries_outer: bool
) -> None:
    mill, inner = Mill(), {"in": {"tasks": {"a": call(retry=0)}}}
    schedule = {"cron": "@hourly", "overlap": "allow" if top else "queue"}
    mill.put_up("w", {"sub": {"workflow": "in"}}, schedule=schedule, workflows=inner, **top)
    mill.later(hours=1)
    (failed,) = active(mill)
    mill.end(cause="exit")
    mill.later(hours=1)
    (later,) = active(mill)
    outer = mill.run(failed).parent
    mill.wish(failed, "retry")
    if retries_outer:
        mill.wish(outer, "retry")
    mill.later(hours=1)  # the next run waits for both
    assert_one_at_a_time(mill, [later, failed])
    assert mill.run(outer).state == ("succeeded" if retries_outer else "failed")


def test_a_retry_waits_for_the_quota() -> None:
    mill = Mill()
    file = compact({"quotas": {"*": {"max_queued": 1}}})
    mill.do(lambda tx: tx.scheduling.add(FileVersion(1, file, "admin", mill.now)))
    mill.later(seconds=2)
    failed = failed_runs(mill, 2, {})
    mill.later(seconds=2)
    for run in failed:
        mill.wish(run, "retry")
    assert "max_queued" in why(mill, failed[1])
    assert_one_at_a_time(mill, failed)


def test_a_bulk_retry_tells_queued_and_refused_runs_from_restarted_ones() -> None:
    mill = Mill()
    failed = failed_runs(mill, 3, KEYED)
    mill.do(lambda tx: tx.write(Changes(wanted=[Wish(failed[0], "retry", mill.now)])))  # someone else is faster

    refused, *queued = answered(mill, runs.retry_many(RunsNamed(runs=failed), mill.gateway))
    assert "the run is running" in refused.problem
    assert [(one.problem, "is queued" in one.pending) for one in queued] == [("", True)] * 2
    assert_one_at_a_time(mill, failed)


def test_a_restart_that_cannot_work_is_refused_at_once_and_not_queued() -> None:
    mill = Mill()
    done = mill.begin({"a": call()}, top=KEYED)
    mill.end()
    before = mill.run(done)
    mill.begin({"a": call()}, top=KEYED)
    with pytest.raises(Conflict, match="no task of it failed"):
        answered(mill, run_commands.rerun(done, RerunAsked(), HOLDER, mill.gateway))
    assert (mill.run(done).state, mill.run(done).finished_at) == ("succeeded", before.finished_at)


def test_cancelling_a_queued_restart_restores_its_end_and_runs_nothing() -> None:
    mill = Mill()
    top = {**KEYED, "finally": ["last"], "notify": {"on": ["ended"]}}
    done = mill.begin({"a": call(), "last": call()}, top=top)
    mill.end()
    mill.end()
    other = mill.begin({"a": call()}, top=KEYED)
    mill.wish(done, "rerun", tasks=["a"])
    assert mill.run(done).state == "accepted"
    mill.wish(done, "cancel")
    assert_one_at_a_time(mill, [other])
    assert (mill.run(done).state, active(mill), len(mill.alerted("run-ended"))) == ("succeeded", [], 1)
    assert not mill.do(lambda tx: tx.intents.of_run(done))


def test_a_run_that_is_reopened_in_parts_holds_its_key_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    mill = Mill()
    large = mill.begin({name: call(retry=0) for name in "abcd"}, top=KEYED)
    mill.end(cause="exit")
    with in_parts(monkeypatch):
        mill.do(lambda tx: tx.write(Changes(wanted=[Wish(large, "retry", mill.now)])))
        mill.wait(seconds=1)
        assert mill.run(large).reopens
        new = mill.begin({"a": call()}, top=KEYED)
        assert_one_at_a_time(mill, [large, new])


@pytest.mark.parametrize("top", [KEYED, {}], ids=["key", "overlap"])
@pytest.mark.parametrize("on_data", [False, True], ids=["window", "dataset"])
def test_a_run_that_only_awaits_a_retry_does_not_lock_it_out(top: dict[str, Any], on_data: bool) -> None:
    mill = Mill()
    yesterday = "{{ run.logical_time | shift(-1, 'days') | date }}"
    past = {"workflow": "self", "runs": "TODAY-1", "failed": "wait", "before_first": "ignore"}
    if on_data:
        past = {"dataset": f"sums/{yesterday}"}
        mill.client.announce("sums/2026-03-01")
    tasks = {"a": call(retry=0, awaits=[past], produces=["sums/{{ run.logical_time | date }}"]), "other": call()}
    mill.put_up("w", tasks, schedule={"cron": "@daily", "overlap": "allow" if top else "queue"}, **top)
    mill.later(hours=12)
    mill.end(cause="exit")
    mill.later(days=1)
    first, second = (fire.run for fire in mill.fires())
    mill.wish(first, "retry")
    mill.later(seconds=2)
    assert active(mill) == [second], "the second run still has other work"
    mill.end()
    assert_one_at_a_time(mill, [first, second])


def test_a_waiting_run_can_be_changed_and_its_priority_counts_in_the_queue() -> None:
    mill = Mill()
    top = {"params": {"p": 0, "k": "k"}, "concurrency": {"key": "{{ params.k }}"}}
    (retried,) = failed_runs(mill, 1, top)
    first, second, third = (mill.begin({"a": call(args={"p": "{{ params.p }}"})}, top=top) for _ in range(3))
    mill.wish(retried, "retry")
    for run, change in ((third, ChangeAsked(priority=9, params={"p": 1})), (retried, ChangeAsked(priority=1))):
        answered(mill, revisions.change(run, change, HOLDER, mill.gateway))
    with pytest.raises(Conflict, match="another `concurrency` key"):
        answered(mill, revisions.change(second, ChangeAsked(params={"k": "other"}), HOLDER, mill.gateway))
    assert "place in the queue is 1." in why(mill, third)
    assert_one_at_a_time(mill, [first, third, second, retried])
    assert (mill.task(third).priority, mill.task(retried).priority) == (9, 1)
    assert '"p":1' in mill.task(third).section


def test_a_rescue_that_waits_for_its_key_can_be_cancelled() -> None:
    mill = Mill()
    _, waiting = (mill.begin({"a": call()}, top=KEYED) for _ in range(2))
    mill.wish(waiting, "rescue", done={})
    mill.wish(waiting, "cancel")
    mill.later()
    assert (mill.run(waiting).state, mill.do(lambda tx: tx.intents.of_run(waiting))) == ("cancelled", [])


def test_a_retry_starts_on_any_scheduler_if_its_workflow_is_not_deployed_here() -> None:
    yard = Yard(2)
    yard.hire("worker", 10)
    for _ in range(8):  # enough for both schedulers to get some
        yard.ask({"a": nap(1, fails=True, retry=0)})
    yard.work(10)
    imported = [*yard.rig.do(lambda tx: tx.runs.list(RunFilter()))]
    for run in imported:  # as if it came from the archive of an installation where a schedule had started it
        run.origin = ""
    yard.rig.do(lambda tx: tx.write(Changes(runs=imported)))

    for run in imported:
        yard.wish(run.id, "retry")
    yard.work(20)

    assert Counter(start.order.run for start in yard.starts) == {run.id: 2 for run in imported}
