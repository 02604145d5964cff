"""Tests for the scaling policy: bounds, cooldowns, bursts and stability under steady load."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener_plugins.autoscaler.policy import (
    ScalingDecision,
    ScalingGroupLoad,
    ScalingHistory,
    ScalingPolicy,
    compute_desired_count,
    decide_scaling,
    record_scaling,
)

POLICY = ScalingPolicy(minimum=0, maximum=4, slots=2, clear_backlog_within_s=30)

rules = st.builds(
    lambda least, more, **more_fields: ScalingPolicy(minimum=least, maximum=least + more, **more_fields),
    st.integers(0, 5), st.integers(0, 20), slots=st.integers(1, 8), clear_backlog_within_s=st.floats(1, 120),
    max_wait_s=st.none() | st.floats(1, 60), up_after_s=st.floats(0, 30), down_after_s=st.floats(1, 120),
)  # fmt: skip
group_metrics = st.builds(
    ScalingGroupLoad, queued=st.integers(0, 5_000), in_flight=st.integers(0, 100), other_slots=st.integers(0, 50),
    busy=st.integers(0, 40), mean_s=st.floats(0, 500), oldest_s=st.floats(0, 500),
    silent_s=st.none() | st.none() | st.floats(1, 100),
)  # fmt: skip


class Group:
    """A simulated group that applies each scaling decision immediately."""

    def __init__(self, rule: ScalingPolicy, running: int = 0) -> None:
        self.rule, self.running, self.now_s = rule, running, 0.0
        self.history = ScalingHistory(0.0)
        self.changes: list[tuple[float, int]] = []

    def evaluate(self, metrics: ScalingGroupLoad, *, after_s: float = 1.0) -> ScalingDecision:
        self.now_s += after_s
        decision, self.history = decide_scaling(self.rule, metrics, self.running, self.history, self.now_s)
        if decision.count != self.running:
            self.changes.append((self.now_s, decision.count - self.running))
            self.history = record_scaling(self.history, self.running, decision.count, self.now_s)
            self.running = decision.count
        return decision


def test_burst_scales_up_immediately_to_maximum() -> None:
    assert Group(POLICY).evaluate(ScalingGroupLoad(queued=500)).count == 4


@pytest.mark.parametrize(
    ("metrics", "workers"),
    [
        (ScalingGroupLoad(), 0),
        (ScalingGroupLoad(queued=1), 1),  # A queued task needs at least one worker.
        (ScalingGroupLoad(queued=60, mean_s=1), 1),  # Two slots finish 60 s of work in 30 s.
        (ScalingGroupLoad(queued=61, mean_s=1), 2),
        (ScalingGroupLoad(queued=3, mean_s=3600), 2),  # The group needs no more slots than there are tasks.
        (ScalingGroupLoad(queued=3), 2),  # Each task of unknown duration gets its own slot.
        (ScalingGroupLoad(queued=150, mean_s=1, other_slots=4), 1),
        (ScalingGroupLoad(in_flight=2, mean_s=3600), 1),
    ],
)
def test_desired_count_drains_backlog_in_time(metrics: ScalingGroupLoad, workers: int) -> None:
    assert compute_desired_count(POLICY, metrics, running=0)[0] == workers


def test_task_waiting_too_long_adds_one_worker() -> None:
    rule = replace(POLICY, max_wait_s=10)
    assert compute_desired_count(rule, ScalingGroupLoad(queued=2, mean_s=1, oldest_s=11), running=1)[0] == 2
    assert (
        compute_desired_count(rule, ScalingGroupLoad(queued=0, in_flight=2, mean_s=1, oldest_s=11), running=1)[0] == 1
    )


def test_decision_includes_reason() -> None:
    group = Group(POLICY)
    assert group.evaluate(ScalingGroupLoad(queued=500, mean_s=1)).reason == (
        "500 queued and 0 in flight, 1.0 s each; finishing within 30 s needs 17 slots: 9 workers; the maximum is 4"
    )
    assert (
        group.evaluate(ScalingGroupLoad(), after_s=20).reason
        == "nothing to do: 0 workers; scaling down waits until 60 s after the last change, which was 20 s ago"
    )


def test_group_scales_down_after_low_demand_for_whole_cooldown() -> None:
    group = Group(POLICY)
    group.evaluate(ScalingGroupLoad(queued=500))
    while group.running:
        group.evaluate(ScalingGroupLoad())
    assert group.changes == [(1.0, 4), (61.0, -4)]


def test_fully_busy_group_does_not_scale_down() -> None:
    group = Group(POLICY, running=4)
    for _ in range(200):
        group.evaluate(
            ScalingGroupLoad(queued=5, in_flight=8, busy=8, mean_s=1)
        )  # One worker could drain the backlog in time, but the queue would then grow.
    assert group.changes == []


def test_group_size_is_unchanged_without_scheduler_reports() -> None:
    group = Group(POLICY, running=3)
    for _ in range(200):
        decision = group.evaluate(ScalingGroupLoad(silent_s=20))
    assert group.running == 3
    assert "no scheduler has reported for 20 s" in decision.reason


def test_cooldown_restarts_when_scheduler_reports_resume() -> None:
    group = Group(POLICY, running=4)
    for _ in range(50):
        group.evaluate(ScalingGroupLoad(queued=500))
    for _ in range(200):
        group.evaluate(ScalingGroupLoad(silent_s=20))
    ended_s = group.now_s
    while group.running:
        group.evaluate(ScalingGroupLoad())
    assert group.changes == [(ended_s + POLICY.down_after_s, -4)]


def test_restarted_autoscaler_does_not_stop_existing_workers_immediately() -> None:
    group = Group(POLICY, running=4)
    for _ in range(59):
        group.evaluate(ScalingGroupLoad())
    assert group.running == 4


@given(rules, st.lists(st.tuples(group_metrics, st.floats(0.1, 30)), max_size=40), st.integers(0, 40))
def test_worker_count_stays_within_bounds(
    rule: ScalingPolicy, times: list[tuple[ScalingGroupLoad, float]], running: int
) -> None:
    group = Group(rule, running)
    for metrics, after_s in times:
        decision = group.evaluate(metrics, after_s=after_s)
        assert rule.minimum <= decision.count <= rule.maximum
        assert rule.minimum <= decision.desired <= rule.maximum


@given(rules, st.lists(st.tuples(group_metrics, st.floats(0.1, 30)), max_size=60))
def test_cooldowns_are_respected(rule: ScalingPolicy, times: list[tuple[ScalingGroupLoad, float]]) -> None:
    group = Group(rule, rule.minimum)
    for metrics, after_s in times:
        group.evaluate(metrics, after_s=after_s)
    for (before_s, _), (at_s, change) in zip([(0.0, 0), *group.changes], group.changes, strict=False):
        if change < 0:
            assert at_s - before_s >= rule.down_after_s
    grown = [at_s for at_s, change in group.changes if change > 0]
    assert all(later - earlier >= rule.up_after_s for earlier, later in pairwise(grown))


@given(rules, group_metrics)
def test_burst_scales_up_within_one_evaluation(rule: ScalingPolicy, metrics: ScalingGroupLoad) -> None:
    metrics = replace(metrics, silent_s=None)
    group = Group(rule, rule.minimum)
    group.evaluate(ScalingGroupLoad())
    decision = group.evaluate(metrics)
    assert group.running == max(decision.desired, rule.minimum)


@given(rules, st.lists(group_metrics, min_size=1, max_size=5))
def test_group_size_stabilizes_under_periodic_load(rule: ScalingPolicy, cycle: list[ScalingGroupLoad]) -> None:
    """A load whose period is shorter than the cooldown causes no more changes once the group has scaled up for it."""
    calm = [replace(metrics, silent_s=None, oldest_s=0) for metrics in cycle]
    group = Group(rule, rule.minimum)
    pause_s = rule.down_after_s / (len(calm) + 1)

    def go_round(times: int) -> None:
        for _ in range(times):
            for metrics in calm:
                busy = min(metrics.busy, group.running * rule.slots)
                group.evaluate(replace(metrics, busy=busy), after_s=pause_s)

    go_round(40)
    changes = len(group.changes)
    go_round(20)
    assert group.changes[changes:] == []


@settings(max_examples=case_count(25))
@given(
    load=st.floats(1, 40), mean_s=st.floats(0.5, 20), slots=st.integers(1, 4), clear_backlog_within_s=st.floats(5, 60),
)  # fmt: skip
def test_constant_load_does_not_cause_flapping(
    load: float, mean_s: float, slots: int, clear_backlog_within_s: float
) -> None:
    """Tasks arrive at a constant rate, such that `load` of them run concurrently on average."""
    rule = ScalingPolicy(
        minimum=0, maximum=400, slots=slots, clear_backlog_within_s=clear_backlog_within_s, down_after_s=30
    )
    group = Group(rule)
    arrived, queued, ends_s = 0.0, 0, list[float]()
    for second in range(1_500):
        arrived += load / mean_s
        queued, arrived = queued + int(arrived), arrived % 1
        ends_s = [end_s for end_s in ends_s if end_s > second]
        started = min(queued, max(0, group.running * slots - len(ends_s)))
        queued -= started
        ends_s += [second + mean_s] * started
        group.evaluate(ScalingGroupLoad(queued=queued, in_flight=len(ends_s), busy=len(ends_s), mean_s=mean_s))
    assert queued * mean_s <= 2 * clear_backlog_within_s * group.running * slots
    late = [change for at_s, change in group.changes if at_s > 1_000]
    assert len(late) <= 2, group.changes[-8:]
