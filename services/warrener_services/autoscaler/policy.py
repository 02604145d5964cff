"""How many workers a pool should have: a pure rule.

The pool grows as soon as the backlog would not drain in time. It shrinks only when fewer workers have been enough for a
while, and would still have room for the tasks of that time. The first reacts to a burst at once, the second keeps a
constant load from making workers come and go.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

MAX_UTILIZATION = 0.8
"""How much of the smaller pool may be busy after a shrink: a full pool does not shrink."""


@dataclass(frozen=True, slots=True)
class ScalingPolicy:
    """The rule of a pool. Times in seconds."""

    minimum: int
    maximum: int
    slots: int
    """The slots of one worker."""
    drain_within_s: float
    """The time within which the backlog should be gone."""
    max_wait_s: float | None = None
    """If the oldest ready task has waited longer, there is one worker more."""
    up_after_s: float = 5.0
    """How long after growing the pool may grow again."""
    down_after_s: float = 60.0
    """Shrink only after fewer workers have sufficed for this long, and this long after the last change."""


@dataclass(frozen=True, slots=True)
class PoolMetrics:
    """The lanes of a pool, in slots."""

    queued: int = 0
    """Ready tasks that could start in this pool."""
    in_flight: int = 0
    """Tasks that are ordered or running, on all workers but the leaving ones."""
    other_slots: int = 0
    """The slots of workers outside this pool."""
    busy: int = 0
    """How many of the pool's own slots are busy."""
    mean_s: float = 0.0
    """How long tasks run on average; 0 if unknown."""
    oldest_s: float = 0.0
    """How long the oldest ready task has waited."""
    silent_s: float | None = None
    """How long no scheduler was heard, if that is too long for a decision."""


@dataclass(frozen=True, slots=True)
class DemandSample:
    """The wanted number of workers at some time, with the busy slots."""

    at_s: float
    desired: int
    busy: int


@dataclass(frozen=True, slots=True)
class ScalingHistory:
    """The memory of a pool. A new one is empty, so the pool shrinks no sooner than after `down_after_s`."""

    started_s: float
    samples: tuple[DemandSample, ...] = ()
    scaled_up_s: float | None = None
    changed_s: float | None = None


@dataclass(frozen=True, slots=True)
class ScalingDecision:
    """How many workers there should be now; `wished`: the number without cool-downs."""

    count: int
    desired: int
    reason: str


def compute_desired_count(policy: ScalingPolicy, metrics: PoolMetrics, running: int) -> tuple[int, str]:
    """Return the number of workers for the work of this moment, within the bounds, and the reason."""
    work = metrics.queued + metrics.in_flight
    slots = _compute_needed_slots(policy, metrics, work)
    workers = math.ceil(max(0, slots - metrics.other_slots) / policy.slots)
    reason = _format_reason(policy, metrics, work, slots)
    late = policy.max_wait_s is not None and metrics.queued > 0 and metrics.oldest_s > policy.max_wait_s
    if late and workers <= running:
        workers, reason = running + 1, f"the oldest ready task has waited for {_format_seconds(metrics.oldest_s)}"
    if workers > policy.maximum:
        return policy.maximum, f"{reason}: {_format_worker_count(workers)}; at most {policy.maximum}"
    if workers < policy.minimum:
        return policy.minimum, f"{reason}; at least {policy.minimum}"
    return workers, f"{reason}: {_format_worker_count(workers)}"


def decide_scaling(
    policy: ScalingPolicy, metrics: PoolMetrics, running: int, history: ScalingHistory, now_s: float
) -> tuple[ScalingDecision, ScalingHistory]:
    """Return the wanted number of workers, within the bounds, and the new memory of the pool.

    After carrying the decision out, note that by `acted`.
    """
    if metrics.silent_s is not None:
        count = min(max(running, policy.minimum), policy.maximum)
        reason = f"no scheduler was heard for {_format_seconds(metrics.silent_s)}: it stays as it is"
        return ScalingDecision(count, count, reason), replace(
            history, started_s=now_s, samples=()
        )  # the earlier need is unknown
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
    """Remember that the pool was changed from `running` to `count`."""
    return replace(history, changed_s=now_s, scaled_up_s=now_s if count > running else history.scaled_up_s)


def _compute_needed_slots(policy: ScalingPolicy, metrics: PoolMetrics, work: int) -> int:
    """Return how many slots the lanes need to drain their work in time: never more than there is work."""
    mean_s = metrics.mean_s or policy.drain_within_s  # a task of unknown length takes as long as it may
    return min(work, max(math.ceil(work * mean_s / policy.drain_within_s), min(work, 1)))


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
                f"{reason}; it grew {_format_seconds(now_s - history.scaled_up_s)} ago, "
                f"and grows again after {_format_seconds(policy.up_after_s)}"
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
                f"{reason}; it shrinks {_format_seconds(policy.down_after_s)} after the last change, "
                f"{_format_seconds(quiet_s)} ago"
            ),
        )
    needed = max(sample.desired for sample in history.samples)
    busy = sum(sample.busy for sample in history.samples) / len(history.samples)
    needed = max(needed, math.ceil(busy / MAX_UTILIZATION / policy.slots))
    if needed >= running:
        return (
            running,
            (
                f"{reason}; in the last {_format_seconds(policy.down_after_s)} it needed all "
                f"{_format_worker_count(running)}"
            ),
        )
    return max(needed, desired), reason


def _format_reason(policy: ScalingPolicy, metrics: PoolMetrics, work: int, slots: int) -> str:
    if not work:
        return "nothing to do"
    each = f"{_format_seconds(metrics.mean_s)} each" if metrics.mean_s else "of unknown length"
    other = f" without the {metrics.other_slots} of others" if metrics.other_slots else ""
    return (
        f"{metrics.queued} queued and {metrics.in_flight} in flight, {each}: "
        f"{slots} slot{_get_plural_suffix(slots)}{other}"
        f" drain{'s' if slots == 1 else ''} it within {_format_seconds(policy.drain_within_s)}"
    )


def _format_worker_count(number: int) -> str:
    return f"{number} worker{_get_plural_suffix(number)}"


def _get_plural_suffix(number: int) -> str:
    return "" if number == 1 else "s"


def _format_seconds(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds < 9.95 else f"{seconds:.0f} s"  # noqa: PLR2004 - one digit is enough for these
