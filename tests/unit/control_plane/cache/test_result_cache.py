"""Tests for the result cache: of several tasks with one key, only one runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker, call, run_sync
from warrener.model.ids import RunId
from warrener.model.task_states import TaskFlag
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.limits import LimitRow
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.events.journal import invalidate_results
from warrener_services.scheduler.tick.results import TickResults


def submit_cached(events_harness: EventsHarness, n: int = 0, **more: Any) -> str:
    return events_harness.start_run({"a": call(**{"cache": True, "args": {"n": n}, **more})})


def test_only_leader_runs(events_harness: EventsHarness) -> None:
    leader, follower, _ = (
        submit_cached(events_harness),
        submit_cached(events_harness, priority=9, timeout=5, slots=2),
        submit_cached(events_harness, 1),
    )
    assert len(events_harness.dispatches) == 2
    assert f"the result of {leader}/a, which has the same cache key" in events_harness.explain(follower)
    events_harness.finish_attempts(output=7)
    assert (
        events_harness.get_task(follower).output,
        events_harness.get_task(submit_cached(events_harness)).message,
    ) == ("7", f"cache hit, computed by {leader}/a")
    assert [events_harness.get_task(run).flags for run in (leader, follower)] == [TaskFlag.NONE, TaskFlag.CACHE_HIT]
    assert len(events_harness.dispatches) == 2


def submit_as(events_harness: EventsHarness, owner: str) -> RunId:
    return events_harness.start_run({"a": call(cache=True)}, owner=owner)


def test_each_owner_computes_a_pickled_result_once(events_harness: EventsHarness) -> None:
    anna = submit_as(events_harness, "anna")
    ben = submit_as(events_harness, "ben")
    ben_again = submit_as(events_harness, "ben")
    events_harness.finish_attempts(output=[{"$type": "pickle", "value": "AAAA"}])
    assert [dispatch.run for dispatch in events_harness.list_in_flight()] == [ben]
    events_harness.finish_attempts(output=[{"$type": "pickle", "value": "BBBB"}])
    later = [ben_again, submit_as(events_harness, "anna"), submit_as(events_harness, "ben")]
    assert [events_harness.get_task(run).message for run in later] == [
        f"cache hit, computed by {ben}/a",
        f"cache hit, computed by {anna}/a",
        f"cache hit, computed by {ben}/a",
    ]


def test_owners_share_a_result_without_a_pickle(events_harness: EventsHarness) -> None:
    anna = submit_as(events_harness, "anna")
    events_harness.finish_attempts(output={"format": "pickle"})
    assert events_harness.get_task(submit_as(events_harness, "ben")).message == f"cache hit, computed by {anna}/a"


@pytest.mark.parametrize("how", ["failed", "cancelled", "invalidated"])
def test_follower_takes_over_when_leader_produces_no_result(events_harness: EventsHarness, how: str) -> None:
    leader, *followers = (submit_cached(events_harness) for _ in range(3))
    if how == "invalidated":
        events_harness.client.invalidate_cache(workflow="w")
        events_harness.settle()
        assert len(events_harness.list_in_flight()) == 1
    if how == "cancelled":
        events_harness.send_command(leader, "cancel")
        events_harness.advance_and_settle(seconds=6)
    events_harness.finish_attempts(leader, **({"cause": "error"} if how == "failed" else {}))
    assert len(events_harness.list_in_flight()) == 1
    events_harness.finish_attempts(output=2)
    assert [events_harness.get_task(run).output for run in followers] == ["2", "2"]
    assert len(events_harness.dispatches) == 2


def blocked_leader(events_harness: EventsHarness, obstacle: str) -> RunId:
    """Start a run whose task `a` has the key that `submit_cached` uses, but is subject to `obstacle`."""
    cached = call(cache=True, args={"n": 0})
    if obstacle == "limit":
        events_harness.transact(lambda tx: tx.limits.set(LimitRow("tape", 1, "anna", "", events_harness.now)))
        events_harness.crash()
        return events_harness.start_run({"a": {**cached, "limits": "tape"}, "holder": call(limits="tape", priority=9)})
    if obstacle == "worker":
        return events_harness.start_run({"a": {**cached, "requires": "gpu == 'large'"}})
    if obstacle == "retry":
        return events_harness.start_run({"a": {**cached, "retries": {"count": 1, "delay": "1m"}}})
    if obstacle == "pause":
        return events_harness.start_run({"a": cached})
    return events_harness.start_run({"a": cached, "holder": call()}, top={"max_parallel": 1})


@pytest.mark.sampled
@pytest.mark.parametrize("obstacle", ["max_parallel", "limit", "worker", "retry", "pause"])
def test_task_that_cannot_start_holds_up_no_other(events_harness: EventsHarness, obstacle: str) -> None:
    leader, follower = blocked_leader(events_harness, obstacle), submit_cached(events_harness)
    if obstacle == "pause":  # A paused run's attempt can no longer be claimed.
        (attempt,) = events_harness.list_in_flight(leader)
        events_harness.grant(
            next(one for one in events_harness.workers.values() if one.kind == attempt.task_kind), attempt
        )
        events_harness.send_command(leader, "pause")
    if obstacle in ("retry", "pause"):  # In these cases the follower has already seen the leader running.
        events_harness.finish_attempts(leader, cause="error" if obstacle == "retry" else "lost")
    assert [attempt.run for attempt in events_harness.list_in_flight() if attempt.task_name == "a"] == [follower]
    events_harness.finish_attempts(follower, output=7)
    assert events_harness.get_task(follower).output == "7"


def test_follower_holding_limit_that_leader_needs_takes_over(events_harness: EventsHarness) -> None:
    events_harness.transact(lambda tx: tx.limits.set(LimitRow("tape", 1, "anna", "", events_harness.now)))
    events_harness.crash()
    runs = [
        submit_cached(events_harness, limits={"name": "tape", "keep": "task"}, retries={"count": 1, "delay": "8s"})
        for _ in range(2)
    ]
    events_harness.finish_attempts(cause="error")
    for _ in range(6):
        events_harness.advance_and_settle(seconds=6)
        events_harness.finish_attempts()
    assert [events_harness.get_run(run).state for run in runs] == ["succeeded"] * 2


def test_tasks_that_were_ready_together_compute_once_and_keep_their_age(events_harness: EventsHarness) -> None:
    began = events_harness.now
    runs = [events_harness.start_run({"a": call("other.f", cache=True)}) for _ in range(3)]
    events_harness.advance_and_settle(seconds=60)
    assert [events_harness.get_task(run).state for run in runs] == ["ready"] * 3
    events_harness.workers.clear()
    events_harness.add_workers(FakeWorker("other", app="other"))
    events_harness.settle()
    assert sorted(events_harness.get_task(run).state for run in runs) == ["deferred", "deferred", "dispatched"]
    events_harness.finish_attempts(cause="error")
    (second,) = events_harness.list_in_flight()
    assert events_harness.get_task(second.run).ready_at == began
    events_harness.finish_attempts(output=7)
    assert sorted(str(events_harness.get_task(run).output) for run in runs) == ["7", "7", "None"]
    assert len(events_harness.dispatches) == 2


@pytest.mark.parametrize("count", [3, 8])
def test_throttled_task_that_becomes_a_hit_makes_room_for_the_next(events_harness: EventsHarness, count: int) -> None:
    run = events_harness.start_run({f"t{n}": call(cache=True) for n in range(count)}, top={"max_parallel": 1})
    events_harness.finish_attempts()
    events_harness.advance_and_settle(seconds=1)
    assert events_harness.get_run(run).state == "succeeded"
    assert len(events_harness.dispatches) == 1


def test_follower_gets_the_result_after_a_lost_attempt_and_a_crash(events_harness: EventsHarness) -> None:
    runs = [submit_cached(events_harness), submit_cached(events_harness)]
    events_harness.finish_attempts(cause="lost")
    events_harness.crash()
    assert len(events_harness.list_in_flight()) == 1
    events_harness.finish_attempts(output=7)
    events_harness.advance_and_settle(seconds=15)
    assert [events_harness.get_task(run).output for run in runs] == ["7", "7"]


def test_claim_is_refused_if_another_scheduler_has_given_the_lease_away(events_harness: EventsHarness) -> None:
    other = submit_cached(events_harness, 1)
    run = submit_cached(events_harness)
    rival, own = sorted(events_harness.transact(lambda tx: tx.events.results.find(9)), key=lambda row: row.run == run)
    events_harness.transact(lambda tx: tx.events.results.put(own._replace(run=rival.run, ticket=rival.ticket)))
    events_harness.deliver(events_harness.worker.claim(*events_harness.list_in_flight(run)))
    events_harness.settle()
    assert events_harness.get_task(run).state == "deferred"
    assert f"the result of {other}/a" in str(events_harness.get_task(run).message)


def list_entries(events_harness: EventsHarness) -> Sequence[ResultCacheEntryRow]:
    return events_harness.transact(lambda tx: tx.events.results.find(9))


def test_task_whose_lease_was_never_stored_does_not_start_without_one(events_harness: EventsHarness) -> None:
    run = submit_cached(events_harness)
    (lease,) = list_entries(events_harness)
    events_harness.transact(lambda tx: tx.events.results.delete([lease.key]))  # A rival had it, and has failed since.
    events_harness.deliver(events_harness.worker.claim(*events_harness.list_in_flight(run)))
    events_harness.settle()
    assert events_harness.get_task(run).state == "dispatched"
    assert [entry.key for entry in list_entries(events_harness)] == [lease.key]


def test_lease_without_a_holder_is_dropped(events_harness: EventsHarness) -> None:
    failed = submit_cached(events_harness)
    (lease,) = list_entries(events_harness)
    events_harness.finish_attempts(failed, cause="error")
    events_harness.transact(lambda tx: tx.events.results.put(lease))
    run = submit_cached(events_harness)
    events_harness.deliver(events_harness.worker.claim(*events_harness.list_in_flight(run)))
    events_harness.settle()
    assert [entry.run for entry in list_entries(events_harness)] == [run]


def test_dropping_an_ended_lease_spares_the_one_that_has_replaced_it(events_harness: EventsHarness) -> None:
    first = submit_cached(events_harness, retries={"count": 1, "delay": "1s"})
    (ended,) = list_entries(events_harness)
    events_harness.finish_attempts(first, cause="error")
    events_harness.advance_and_settle(seconds=5)
    (current,) = list_entries(events_harness)

    def drop_and_take(tx: Transaction) -> None:
        """Do what the tick of another scheduler does that has read the first lease just before it ended."""
        results = TickResults(tx)
        results.drop_abandoned(ended)
        results.save(ended._replace(run=RunId("other"), ticket="other"))
        changes = ChangeSet()
        results.finalize(changes.results)
        tx.write(changes)

    events_harness.transact(drop_and_take)
    assert list_entries(events_harness) == [current]


def test_invalidation_does_not_bring_back_a_lease_that_has_just_ended(events_harness: EventsHarness) -> None:
    run = submit_cached(events_harness)
    leases = list_entries(events_harness)
    events_harness.finish_attempts(run, cause="error")
    run_sync(events_harness.gateway.write_journal(lambda journal: invalidate_results(journal, leases)))
    assert list_entries(events_harness) == []


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("which", "dropped"),
    [
        ({"older_than_s": 5}, 1),
        ({"older_than_s": 50}, 0),
        ({"dataset": "d"}, 1),
        ({"dataset": "e"}, 0),
        ({"key": "x"}, 0),
        ({"workflow": "v"}, 0),
    ],
)
def test_invalidation_drops_only_matching_entries(events_harness: EventsHarness, which: Any, dropped: int) -> None:
    events_harness.client.announce_many([{"dataset": "d"}, {"dataset": "e"}])
    events_harness.finish_attempts(submit_cached(events_harness, awaits={"dataset": "d"}))
    events_harness.advance_and_settle(seconds=10)
    assert events_harness.client.invalidate_cache(**which).count == dropped
    assert len(events_harness.list_in_flight(submit_cached(events_harness, awaits={"dataset": "d"}))) == dropped


@pytest.mark.sampled
@pytest.mark.parametrize("cache", [{"ttl": 5}, {"version": 2}, {"scope": "workflow"}, {"key": "k"}])
def test_different_key_or_expired_result_is_miss(events_harness: EventsHarness, cache: Any) -> None:
    events_harness.finish_attempts(submit_cached(events_harness))
    events_harness.advance_and_settle(seconds=10)
    assert events_harness.list_in_flight(submit_cached(events_harness, cache=cache))


def is_hit(
    events_harness: EventsHarness, task: str = "a", workflow: str = "w", owner: str = "me", **fields: Any
) -> bool:
    """Run one cached call to completion, and return whether it needed no attempt."""
    before = len(events_harness.dispatches)
    events_harness.finish_attempts(events_harness.start_run({task: call(**fields)}, workflow, owner=owner))
    return len(events_harness.dispatches) == before


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(
    ("scope", "shares_with"),
    [
        (None, ["same"]),
        ("workflow", ["same", "task"]),
        ("owner", ["same", "task", "workflow"]),
        ("project", ["same", "task", "workflow", "owner"]),
    ],
)
def test_explicit_key_is_shared_only_within_its_scope(
    events_harness: EventsHarness, scope: str | None, shares_with: Any
) -> None:
    cache = {"key": "monday"} | ({"scope": scope} if scope else {})
    assert not is_hit(events_harness, cache=cache)
    others: dict[str, Any] = {"same": {}, **{name: {name: "other"} for name in ("task", "workflow", "owner")}}
    assert [name for name, other in others.items() if is_hit(events_harness, cache=cache, **other)] == shares_with


def square_all(events_harness: EventsHarness, tasks: Any, top: Any = None) -> list[int]:
    """Run a workflow to completion, and return the arguments of the calls that were not cache hits."""
    before, run = len(events_harness.dispatches), events_harness.start_run(tasks, top=top)
    while events_harness.list_in_flight():
        events_harness.finish_attempts()
    assert events_harness.get_run(run).state == "succeeded"
    return sorted(
        dispatch.body["args"]["n"] for dispatch in events_harness.dispatches[before:] if dispatch.body.get("args")
    )


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("shape", ["map", "wide map", "chain"])
def test_explicit_key_is_specific_to_item_value(events_harness: EventsHarness, shape: str) -> None:
    cached = call(cache={"key": "monday"}, args={"n": "{{ item }}"})
    task = {**cached, "cache": {"key": "monday", "scope": "project"}} if shape == "wide map" else cached
    for items, computed in (([1, 2], [1, 2]), ([3, 2, 1], [3])):
        tasks = {"a": {**task, "for_each": items}}
        if shape == "chain":
            tasks = {"first": call(for_each=items), "a": {**task, "needs": [{"task": "first", "each": True}]}}
        assert square_all(events_harness, tasks) == computed


def test_items_share_workflow_scoped_key_that_references_item(events_harness: EventsHarness) -> None:
    cache = {"key": "{{ item > 1 }}", "scope": "workflow"}
    assert len(square_all(events_harness, {"a": call(cache=cache, for_each=[1, 2, 3], args={"n": "{{ item }}"})})) == 2


def test_rerun_computes_again_and_stores_the_result_under_its_new_key(events_harness: EventsHarness) -> None:
    run = events_harness.start_run({"a": call(), "b": call(cache=True, args={"n": "{{ tasks.a.output }}"})})
    for upstream, result in ((1, "old"), (2, "of 2"), (1, "of 1")):
        if result != "old":
            run = events_harness.rerun(run, "a")
        events_harness.finish_attempts(output=upstream)
        events_harness.finish_attempts(output=result)
    assert [events_harness.get_task(submit_cached(events_harness, n)).output for n in (1, 2)] == ['"of 1"', '"of 2"']


def test_equal_map_items_share_one_attempt_and_approval_is_requested_once(events_harness: EventsHarness) -> None:
    run = events_harness.start_run(
        {"a": call(cache=True, for_each=[1, 2, 1, 1], args={"n": "{{ item }}"}), "b": call(cache=True, approve=True)}
    )
    events_harness.send_command(run, "approve", tasks=["b"])
    events_harness.finish_attempts()
    assert events_harness.get_run(run).state == "succeeded"
    assert len(events_harness.dispatches) == 3
