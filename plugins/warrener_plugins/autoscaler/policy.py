"""Compute how many workers a group should have. This module does no I/O.

A group scales up as soon as its backlog would not be cleared in time, so that it reacts to bursts at once. It scales
down only after fewer workers have been enough for a while, and only if the smaller group would have had spare capacity
during that time. This keeps a constant load from repeatedly starting and stopping workers.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

MAX_UTILIZATION = 0.8
"""The maximum fraction of slots that may be busy after scaling down. A fully used group therefore never shrinks."""


@dataclass(frozen=True, slots=True)
class ScalingPolicy:
    """The scaling parameters of a group. Times are in seconds."""

    minimum: int
    maximum: int
    slots: int
    """The number of slots per worker."""
    clear_backlog_within_s: float
    """The target time for clearing the backlog."""
    max_wait_s: float | None = None
    """If the oldest ready task has waited longer than this, one more worker is started."""
    up_after_s: float = 5.0
    """The cooldown between scale-ups."""
    down_after_s: float = 60.0
    """Scale down only if, for this long, fewer workers were enough and the group's size did not change."""


@dataclass(frozen=True, slots=True)
class ScalingGroupLoad:
    """The load on a group's task queues. Amounts of work are measured in slots."""

    queued: int = 0
    """The ready tasks that could start in this group."""
    in_flight: int = 0
    """The tasks that are dispatched or running on any worker, except on the group's draining workers."""
    other_slots: int = 0
    """The capacity of the workers outside this group."""
    busy: int = 0
    """The number of the group's own slots that are in use."""
    mean_s: float = 0.0
    """The mean task duration, or 0 if it is unknown."""
    oldest_s: float = 0.0
    """The waiting time of the oldest ready task."""
    silent_s: float | None = None
    """The time since the last scheduler report if it is too old for a decision, otherwise `None`."""


@dataclass(frozen=True, slots=True)
class DemandSample:
    """The desired number of workers and the number of busy slots at one point in time."""

    at_s: float
    desired: int
    busy: int


@dataclass(frozen=True, slots=True)
class ScalingHistory:
    """The recent samples and scaling actions of a group.

    A new history is empty, so the group does not scale down until `down_after_s` has passed.
    """

    started_s: float
    samples: tuple[DemandSample, ...] = ()
    scaled_up_s: float | None = None
    changed_s: float | None = None


@dataclass(frozen=True, slots=True)
class ScalingDecision:
    """How many workers a group should have now (`count`), how many it would have without cooldowns, and why."""

    count: int
    desired: int
    reason: str


def compute_desired_count(policy: ScalingPolicy, metrics: ScalingGroupLoad, running: int) -> tuple[int, str]:
    """Return the number of workers needed for the current load, within the group's bounds, and an explanation."""
    work = metrics.queued + metrics.in_flight
    slots = _compute_needed_slots(policy, metrics, work)
    workers = math.ceil(max(0, slots - metrics.other_slots) / policy.slots)
    reason = _format_reason(policy, metrics, work, slots)
    late = policy.max_wait_s is not None and metrics.queued > 0 and metrics.oldest_s > policy.max_wait_s
    if late and workers <= running:
        workers = running + 1
        reason = f"the oldest ready task has waited for {_format_seconds(metrics.oldest_s)}"
    if workers > policy.maximum:
        return policy.maximum, f"{reason}: {_format_worker_count(workers)}; the maximum is {policy.maximum}"
    if workers < policy.minimum:
        return policy.minimum, f"{reason}; the minimum is {policy.minimum}"
    return workers, f"{reason}: {_format_worker_count(workers)}"


def decide_scaling(
    policy: ScalingPolicy, metrics: ScalingGroupLoad, running: int, history: ScalingHistory, now_s: float
) -> tuple[ScalingDecision, ScalingHistory]:
    """Decide how many workers the group should have, and return the decision with the updated history.

    After carrying out the decision, the caller must call `record_scaling`.
    """
    if metrics.silent_s is not None:
        count = min(max(running, policy.minimum), policy.maximum)
        reason = f"no scheduler has reported for {_format_seconds(metrics.silent_s)}; keeping the current size"
        # The demand during the gap is unknown, so the history starts over.
        return ScalingDecision(count, count, reason), replace(history, started_s=now_s, samples=())
    desired, reason = compute_desired_count(policy, metrics, running)
    since_s = now_s - policy.down_after_s
    samples = tuple(sample for sample in history.samples if sample.at_s > since_s)
    history = replace(history, samples=(*samples, DemandSample(now_s, desired, metrics.busy)))
    if desired > running:
        count, reason = _apply_scale_up_cooldown(policy, (desired, reason), running, history, now_s)
    elif desired < running:
        count, reason = _apply_scale_down_cooldown(policy, (desired, reason), running, history, now_s)
    else:
        count = running
    count = min(max(count, policy.minimum), policy.maximum)
    return ScalingDecision(count, desired, reason), history


def record_scaling(history: ScalingHistory, running: int, count: int, now_s: float) -> ScalingHistory:
    """Return the history with a record that the group was scaled from `running` to `count` workers."""
    return replace(history, changed_s=now_s, scaled_up_s=now_s if count > running else history.scaled_up_s)


def _compute_needed_slots(policy: ScalingPolicy, metrics: ScalingGroupLoad, work: int) -> int:
    """Return the number of worker slots needed to clear the backlog in time, but no more than its tasks can occupy."""
    # If the duration is unknown, assume that a task takes the whole target time.
    mean_s = metrics.mean_s or policy.clear_backlog_within_s
    return min(work, max(math.ceil(work * mean_s / policy.clear_backlog_within_s), min(work, 1)))


def _apply_scale_up_cooldown(
    policy: ScalingPolicy, proposal: tuple[int, str], running: int, history: ScalingHistory, now_s: float
) -> tuple[int, str]:
    desired, reason = proposal
    if (
        running >= policy.minimum
        and history.scaled_up_s is not None
        and now_s - history.scaled_up_s < policy.up_after_s
    ):
        return (
            running,
            (
                f"{reason}; scaled up {_format_seconds(now_s - history.scaled_up_s)} ago, "
                f"and the cooldown is {_format_seconds(policy.up_after_s)}"
            ),
        )
    return desired, reason


def _apply_scale_down_cooldown(
    policy: ScalingPolicy, proposal: tuple[int, str], running: int, history: ScalingHistory, now_s: float
) -> tuple[int, str]:
    desired, reason = proposal
    if running > policy.maximum:
        return policy.maximum, reason
    quiet_s = now_s - max(history.started_s, history.changed_s or history.started_s)
    if quiet_s < policy.down_after_s:
        return (
            running,
            (
                f"{reason}; scaling down waits until {_format_seconds(policy.down_after_s)} after the last "
                f"change, which was {_format_seconds(quiet_s)} ago"
            ),
        )
    needed = max(sample.desired for sample in history.samples)
    busy = sum(sample.busy for sample in history.samples) / len(history.samples)
    needed = max(needed, math.ceil(busy / MAX_UTILIZATION / policy.slots))
    if needed >= running:
        return (
            running,
            (
                f"{reason}; in the last {_format_seconds(policy.down_after_s)} the group needed all "
                f"{_format_worker_count(running)}"
            ),
        )
    return max(needed, desired), reason


def _format_reason(policy: ScalingPolicy, metrics: ScalingGroupLoad, work: int, slots: int) -> str:
    if not work:
        return "nothing to do"
    each = f"{_format_seconds(metrics.mean_s)} each" if metrics.mean_s else "of unknown duration"
    other = f" (including {metrics.other_slots} outside this group)" if metrics.other_slots else ""
    return (
        f"{metrics.queued} queued and {metrics.in_flight} in flight, {each}; finishing within "
        f"{_format_seconds(policy.clear_backlog_within_s)} needs {slots} slot{_get_plural_suffix(slots)}{other}"
    )


def _format_worker_count(number: int) -> str:
    return f"{number} worker{_get_plural_suffix(number)}"


def _get_plural_suffix(number: int) -> str:
    return "" if number == 1 else "s"


def _format_seconds(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds < 9.95 else f"{seconds:.0f} s"  # noqa: PLR2004 - show one decimal below 10 s
