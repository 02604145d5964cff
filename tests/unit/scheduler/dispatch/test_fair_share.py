"""Tests for the minimum share of low priorities, fair share between owners, reserved slots and pauses."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from types import SimpleNamespace

import pytest

from tests.support.cluster_harness import ClusterHarness, sleep_job, sleep_jobs
from tests.support.sampling import case_count, sample
from warrener.model.alerts import AlertKind
from warrener.model.task_states import TaskState
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.kinds.limits import get_policy


@pytest.mark.slow
def test_every_priority_gets_minimum_share_of_starts_under_urgent_load() -> None:
    cluster = ClusterHarness()
    runs = {cluster.submit(sleep_jobs(700 if level == 9 else 50, 1), priority=level): level for level in range(10)}
    cluster.add_worker("a", 20)
    cluster.run_for(100, lambda: len(cluster.starts) >= 700)
    levels = [runs[start.dispatch.run] for start in cluster.starts]
    for first in range(300):
        counts = Counter(levels[first : first + 400])
        assert counts[0] >= 20
        assert counts[9] >= 350
        assert all(counts[level] >= 2 for level in range(10))


def test_priorities_are_strict_without_low_priority_share() -> None:
    cluster = ClusterHarness(low_priority_share="0%")
    low, _ = cluster.submit(sleep_jobs(1, 1), priority=0), cluster.submit(sleep_jobs(60, 1), priority=9)
    cluster.add_worker("a", 10)
    cluster.run_for(10)
    assert cluster.starts[-1].dispatch.run == low


def get_usage_shares(cluster: ClusterHarness, since_s: float = 0) -> dict[str, float]:
    """Return each owner's fraction of all slot-seconds used since `since_s`."""
    owners = {run: cluster.first_scheduler.get_run(run).owner for run in cluster.first_scheduler.list_runs()}
    used: dict[str, float] = defaultdict(float)
    for start in cluster.starts:
        used[owners[start.dispatch.run]] += max(0, min(start.ends_s, cluster.now_s) - max(start.at_s, since_s))
    return {owner: seconds / sum(used.values()) for owner, seconds in used.items()}


@pytest.mark.parametrize(("schedulers", "runs"), [(1, 1), *sample([(2, 1), (2, 6), (3, 6)], 1)])
@pytest.mark.slow
def test_owners_get_their_shares_regardless_of_task_duration(schedulers: int, runs: int) -> None:
    cluster = ClusterHarness(schedulers, step_s=2, shares={"weights": {"ada": 3, "bob": 2}})
    for owner, seconds, tasks in [("ada", 14, 900), ("bob", 30, 300), ("eve", 4, 1200)] * runs:
        each = {"over": [*range(tasks // runs * min(runs, 2))], "max_items": 10_000}
        cluster.submit({"each": sleep_job(seconds, for_each=each)}, owner, {"workflow": owner})
    cluster.run_for(4)
    cluster.add_worker("a", 24)
    cluster.run_for(600)
    assert get_usage_shares(cluster) == pytest.approx({"ada": 3 / 6, "bob": 2 / 6, "eve": 1 / 6}, rel=0.03)


@pytest.mark.slow
@pytest.mark.parametrize("was_paused", [False, True])
def test_owner_accumulates_no_credit_while_idle_or_paused(was_paused: bool) -> None:
    cluster = ClusterHarness(shares={})
    cluster.first_scheduler.drain("owner", "bob")
    cluster.run_for(1)
    for owner in ["ada", "bob"][: 1 + was_paused]:
        cluster.submit(sleep_jobs(400, 1, expected_duration=1), owner)
    cluster.add_worker("a", 8)
    cluster.run_for(20)
    assert get_usage_shares(cluster) == {"ada": 1}
    cluster.first_scheduler.transact(lambda tx: tx.suspensions.delete("owner", "bob"))
    cluster.run_for(1)
    cluster.submit(sleep_jobs(100, 1, expected_duration=1), "bob")
    since_s = cluster.now_s + 1
    cluster.run_for(11)
    assert get_usage_shares(cluster, since_s)["bob"] == pytest.approx(0.5, abs=0.06)


def test_huge_estimate_of_one_owner_is_not_charged_to_next_owner() -> None:
    cluster = ClusterHarness(shares={})
    cluster.add_worker("a", 2)
    cluster.submit(sleep_jobs(2, 2, expected_duration="300d"), "eve")
    for owner in ("eve", "ada"):
        cluster.submit(sleep_jobs(40, 2), owner)
    cluster.run_for(30)
    assert get_usage_shares(cluster)["ada"] > 0.4


@pytest.mark.slow
def test_new_owner_does_not_inherit_credit_of_owner_blocked_by_limit() -> None:
    cluster = ClusterHarness(shares={})
    cluster.set_limit("tape", 1)
    cluster.add_worker("a", 6)
    slow, _ = cluster.submit(sleep_jobs(40, 3, limits="tape"), "ada"), cluster.submit(sleep_jobs(200, 2), "bob")
    cluster.run_for(40, lambda: cluster.now_s > 30 and cluster.starts[-1].dispatch.run == slow)
    cluster.submit(sleep_jobs(60, 2), "eve")
    cluster.run_for(16)
    assert get_usage_shares(cluster, cluster.now_s - 12)["bob"] > 0.3


@pytest.mark.slow
def test_shares_apply_to_tasks_queued_before_they_were_configured() -> None:
    cluster = ClusterHarness()
    cluster.submit(sleep_jobs(1500, 1), "ada")
    late = cluster.submit(sleep_jobs(10, 1), "bob")
    cluster.apply_policy(shares={})
    cluster.add_worker("a", 4)
    cluster.run_for(8)
    assert len(cluster.list_starts(late)) == 10
    cluster.first_scheduler.check_invariants()


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(100), 4))
def test_urgent_tasks_start_in_reserved_slots_and_excess_tasks_expire(seed: int) -> None:
    cluster = ClusterHarness(
        1 + seed % 2, seed=seed, classes={"urgent": {"start_timeout": "5s", "reserve": {"job": 3, "strict": True}}}
    )
    for name in "abc":
        cluster.add_worker(name)
    for level in range(4):
        cluster.submit({f"t{n}": sleep_job(cluster.rng.choice((1, 2, 999))) for n in range(40)}, priority=level)
    cluster.run_for(60, lambda: sum(attempt.ends_s > 900 for attempt in cluster.running) >= 9)
    cluster.run_for(3)
    urgent = cluster.submit(sleep_jobs(5, 60), task_class="urgent")
    cluster.run_for(8)
    assert Counter(cluster.first_scheduler.get_states(urgent).values()) == {TaskState.RUNNING: 3, TaskState.EXPIRED: 2}
    assert AlertKind.START_TIMEOUT in {alert.kind for harness in cluster.schedulers for alert in harness.alerts}


def test_slots_are_reserved_at_each_site() -> None:
    cluster = ClusterHarness(classes={"urgent": {"reserve": {"job": 1}}})
    cluster.add_worker("e", site="east")
    cluster.add_worker("w", site="west")
    cluster.submit(sleep_jobs(20, 99), top={"site": "east"})
    cluster.run_for(2)
    assert len(cluster.running) == 3
    urgent = cluster.submit(sleep_jobs(1, 99), top={"site": "east", "task_class": "urgent"})
    cluster.run_for(2)
    assert cluster.list_starts(urgent)
    next(iter(cluster.running)).ends_s = 0
    cluster.run_for(2)
    assert len(cluster.running) == 4, "a reserve that is in use keeps nothing else free"


@pytest.mark.parametrize("taker", ["the floor", "the heaviest", "all, beside a dedicated worker"])
def test_other_classes_cannot_use_strictly_reserved_slots(taker: str) -> None:
    cluster = ClusterHarness(classes={"urgent": {"reserve": {"job": 3, "strict": True}}})
    if taker == "the floor":
        cluster.submit(sleep_jobs(4, 999), priority=7)
        cluster.submit(sleep_jobs(30, 1), priority=6)
    if "dedicated" in taker:
        cluster.add_worker("d", dedicated=["owner=ada"])
    cluster.submit(sleep_jobs(9, 999, slots={"the floor": 4, "the heaviest": 8}.get(taker, 1)), priority=1)
    cluster.add_worker("a", 8)
    cluster.run_for(25)
    urgent = cluster.submit(sleep_jobs(3, 99), task_class="urgent")
    cluster.run_for(3)
    assert len(cluster.list_starts(urgent)) == 3


def test_task_in_a_gap_leaves_strict_reserve_free() -> None:
    cluster = ClusterHarness(classes={"urgent": {"reserve": {"job": 3, "strict": True}}})
    cluster.add_worker("a", 8)
    # The first task runs, the second gets a reservation, and the third would fit into the remaining slots.
    for slots, timeout, priority in [(4, "1h", 5), (5, "1h", 5), (4, "1m", 4)]:
        cluster.submit(sleep_jobs(1, 50, slots=slots, timeout=timeout), priority=priority)
        cluster.run_for(3)
    assert len(cluster.starts) == 1


def test_lent_slots_are_used_by_other_classes_and_returned_as_tasks_finish() -> None:
    cluster = ClusterHarness(classes={"batch": {"reserve": {"job": 2, "lend": True}}})
    cluster.add_worker("a")
    cluster.submit(sleep_jobs(40, 3), priority=9)
    cluster.run_for(2)
    assert len(cluster.running) == 4
    batch = cluster.submit(sleep_jobs(9, 99), task_class="batch")
    cluster.run_for(6)
    assert len(cluster.list_starts(batch)) == 2


@pytest.mark.slow
@pytest.mark.parametrize("paused", ["workflow=w", "owner=me", "class=batch", "limit=tape"])
def test_paused_tasks_do_not_block_others_and_do_not_expire(paused: str) -> None:
    cluster, (what, name) = ClusterHarness(), paused.split("=")
    cluster.set_limit("tape")
    fields = {"class": {"task_class": "batch"}, "limit": {"limits": "tape"}}.get(what, {})
    paused_run = cluster.submit(sleep_jobs(300, 1, start_timeout="10s", priority=4, **fields))
    other = cluster.submit(sleep_jobs(1, 1), "you", {"workflow": "other"})
    cluster.first_scheduler.drain(what, name)
    cluster.run_for(1)
    cluster.add_worker("a", 300)
    cluster.run_for(30)
    assert [start.dispatch.run for start in cluster.starts] == [other]
    cluster.first_scheduler.transact(lambda tx: tx.suspensions.delete(what, name))
    cluster.run_for(4)
    assert cluster.first_scheduler.get_run(paused_run).state == "succeeded"


@pytest.mark.parametrize(("within", "order"), [("path", [1, 2, 0]), ("fifo", [0, 1, 2]), ("lifo", [2, 1, 0])])
def test_class_sets_order_of_its_tasks(within: str, order: list[int]) -> None:
    cluster = ClusterHarness(classes={"default": {"order": within}})
    runs = [cluster.submit(sleep_jobs(1, 1, expected_duration=seconds)) for seconds in (1, 9, 5)]
    cluster.add_worker("a", 1)
    cluster.run_for(5)
    assert [runs.index(start.dispatch.run) for start in cluster.starts] == order


def test_task_keeps_its_age_when_priority_changes() -> None:
    cluster = ClusterHarness(step_s=660)
    run = cluster.submit(sleep_jobs(1, 1))
    ready_at = cluster.first_scheduler.get_task(run).ready_at
    cluster.send_command(run, "change", priority=6)
    cluster.run_for(1)
    row = cluster.first_scheduler.get_task(run)
    assert (row.ready_at, row.priority, row.level, row.scheduling_key) == (
        ready_at,
        6,
        2,
        SchedulingKey("job", priority=6),
    )


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sample(range(100), case_count(6)))
def test_tasks_of_any_size_all_start_and_leave_strict_reserve_free(seed: int) -> None:
    classes = {"urgent": {"reserve": {"job": 3, "strict": True}}}
    cluster = ClusterHarness(1 + seed % 3, seed=seed, step_s=(1, 0.1)[seed % 5 == 4], classes=classes)
    pick, workers = cluster.rng.choice, 1 + seed % 2
    for name in "ab"[:workers]:
        cluster.add_worker(name, 8)

    def have_all_started() -> bool:
        assert sum(attempt.dispatch.slots for attempt in cluster.running) <= 8 * workers - 3
        return len(cluster.starts) == 18

    for _ in range(6):
        cluster.submit(
            sleep_jobs(3, pick((1, 3)), slots=pick((1, 2, 4, 5)), timeout=pick(("5s", "1h"))), priority=pick((3, 4))
        )
        cluster.run_for(pick((0, 0, 0.3, 2)), have_all_started)
    cluster.run_for(200, have_all_started)
    assert have_all_started()


def test_schedulers_share_task_queue_by_slots_that_their_tasks_need() -> None:
    cluster = ClusterHarness(2, classes={"urgent": {"reserve": {"job": 2, "strict": True}}})
    cluster.add_worker("a", 16)
    cluster.submit(sleep_jobs(3, 99, slots=4))
    cluster.run_for(4)
    assert len(cluster.running) == 3


def test_very_short_tasks_alternate_between_owners_one_quantum_at_a_time() -> None:
    cluster = ClusterHarness(shares={})
    ada, bob = (cluster.submit(sleep_jobs(9, 1, expected_duration=0.04), owner) for owner in ("ada", "bob"))
    cluster.add_worker("a", 9)
    cluster.run_for(1)
    assert [start.dispatch.run for start in cluster.starts] == [ada] * 3 + [bob] * 3 + [ada] * 3


@pytest.mark.parametrize("schedulers", [1, 2])
def test_broken_strict_reserve_is_reported_until_restored(schedulers: int) -> None:
    cluster = ClusterHarness(schedulers)
    cluster.add_worker("a", 6)
    for _ in range(5):
        cluster.submit(sleep_jobs(1, 20))
    cluster.run_for(4)
    cluster.apply_policy(classes={"urgent": {"reserve": {"job": 2, "strict": True}}})

    def reported() -> list[str]:
        gateway = GatewayContext(
            cluster.first_scheduler.store,
            None,
            SimpleNamespace(now=lambda: cluster.first_scheduler.now),
            cluster.rng,
            "g",
            shards=4,
        )
        return asyncio.run(get_policy(KindRequest(gateway))).broken_reserves

    cluster.run_for(3)
    assert reported() == []
    cluster.run_for(11)
    assert reported() == ["job"]
    cluster.run_for(14)
    assert [alert.resolved for alert in cluster.first_scheduler.alerts if alert.kind == AlertKind.RESERVE_BROKEN] == [
        False,
        True,
    ]
