"""Joins decide whether a task runs, given the results of its dependencies, like Airflow's trigger rules.

Each dependency edge has a condition. When the upstream task finishes, the edge gets a verdict from `EDGE_VERDICTS`. The
edge is *satisfied*, *void* (the run took another branch) or *broken*. The task's join mode then turns the verdicts into
a decision to run, skip or fail the task, according to `JOIN_RULES`.

A skip therefore propagates through `all_succeeded` joins, and stops at a join that tolerates it. Only `any` lets a task
run before all of its dependencies have finished.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntFlag, StrEnum
from typing import NamedTuple

from warrener.model.task_states import TaskState


class DependencyVerdict(IntFlag):
    """What the result of a finished upstream task means for a task that depends on it.

    The dependency is satisfied, void (the run took another branch), broken (by a failure), or neutral. A neutral one
    only makes the downstream task wait. The verdicts that are needed later are stored in that task's row as a bit mask.
    """

    NEUTRAL = 0
    SATISFIED = 1
    VOID = 2
    BROKEN = 4
    PRODUCED = 8
    """One of several tasks that can write an input has succeeded."""
    NOT_PRODUCED = 16
    """One of several tasks that can write an input was skipped."""


class JoinDecision(StrEnum):
    """Whether a task runs, is skipped or fails, given the results of its dependencies."""

    RUN = "run"
    SKIP = "skip"
    FAIL = "fail"


class JoinMode(StrEnum):
    """The rule by which the results of a task's dependencies decide whether it runs, like Airflow's trigger rule."""

    ALL_SUCCEEDED = "all_succeeded"
    NONE_FAILED = "none_failed"
    ANY = "any"
    ALL_DONE = "all_done"


S = TaskState
V = DependencyVerdict


class EdgeCondition(NamedTuple):
    """The result of the upstream task that satisfies an edge. An ordinary edge has None, which means `succeeded`."""

    on: str
    """The key of the condition in `EDGE_VERDICTS`."""
    cases: tuple[str, ...] = ()
    """If `on` is `case`, the cases of which the upstream switch must choose one."""


ON_SUCCEEDED = EdgeCondition("succeeded")
ON_SKIPPED = EdgeCondition("skipped")
ON_FAILED = EdgeCondition("failed")
ON_DONE = EdgeCondition("done")
FAILURE_CONDITIONS = (ON_FAILED, ON_DONE)
"""The conditions that a failed upstream task satisfies, and that a failure handler therefore uses."""
ON_EACH = EdgeCondition("each")
"""The condition of an edge between two maps, where each item depends on the corresponding upstream item."""
ON_FINISHED = EdgeCondition("finished")
"""An internal condition that only waits for the upstream task. Users cannot write it."""
ON_ANY_PRODUCER = EdgeCondition("any_producer")
ON_NOT_FAILED = EdgeCondition("not_failed")
"""The conditions of edges that are inferred from files. Both tolerate that the upstream task is skipped.

At least one of a task's `ON_ANY_PRODUCER` edges must succeed. `ON_NOT_FAILED` is for a writer that the task can do
without.
"""

_DEFAULT_VERDICTS = {
    S.SUCCEEDED: V.SATISFIED,
    S.SKIPPED: V.VOID,
    S.FAILED: V.BROKEN,
    S.EXPIRED: V.BROKEN,
    S.CANCELLED: V.BROKEN,
    S.UPSTREAM_FAILED: V.BROKEN,
}
EDGE_VERDICTS: Mapping[str, Mapping[TaskState, DependencyVerdict]] = {
    "succeeded": _DEFAULT_VERDICTS,
    "failed": {
        S.FAILED: V.SATISFIED, S.EXPIRED: V.SATISFIED,
        S.SUCCEEDED: V.VOID, S.SKIPPED: V.VOID, S.CANCELLED: V.VOID, S.UPSTREAM_FAILED: V.VOID,
    },
    "done": {
        S.SUCCEEDED: V.SATISFIED, S.FAILED: V.SATISFIED, S.EXPIRED: V.SATISFIED, S.SKIPPED: V.VOID,
        S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    "skipped": {
        S.SKIPPED: V.SATISFIED,
        S.SUCCEEDED: V.VOID, S.FAILED: V.VOID, S.EXPIRED: V.VOID, S.CANCELLED: V.VOID, S.UPSTREAM_FAILED: V.VOID,
    },
    # This applies if the switch chose one of the edge's cases. Otherwise the edge is void.
    "case": _DEFAULT_VERDICTS,
    # This applies only if the upstream map has no items. Otherwise the downstream map starts with the first item.
    "each": _DEFAULT_VERDICTS,
    "any_producer": _DEFAULT_VERDICTS | {S.SUCCEEDED: V.PRODUCED, S.SKIPPED: V.NOT_PRODUCED},
    "not_failed": _DEFAULT_VERDICTS | {S.SUCCEEDED: V.NEUTRAL, S.SKIPPED: V.NEUTRAL},
    "finished": dict.fromkeys(_DEFAULT_VERDICTS, V.NEUTRAL),
}  # fmt: skip
"""The verdict on an edge, by its condition and the final state of its upstream task."""


@dataclass(frozen=True, slots=True)
class JoinRule:
    """The decision rule of one join mode.

    Attributes:
        immediate: The verdicts that decide the join without waiting for the remaining dependencies.
        final: The verdicts that decide once all dependencies have finished. The first entry that any edge has wins.
        otherwise: The decision if no edge has any of those verdicts.
    """

    immediate: Mapping[DependencyVerdict, JoinDecision]
    final: Mapping[DependencyVerdict, JoinDecision]
    otherwise: JoinDecision


JOIN_RULES: Mapping[JoinMode, JoinRule] = {
    JoinMode.ALL_SUCCEEDED: JoinRule(
        {V.BROKEN: JoinDecision.FAIL},
        {V.VOID: JoinDecision.SKIP, V.PRODUCED: JoinDecision.RUN, V.NOT_PRODUCED: JoinDecision.SKIP},
        JoinDecision.RUN,
    ),
    JoinMode.NONE_FAILED: JoinRule({}, {V.BROKEN: JoinDecision.FAIL, V.SATISFIED: JoinDecision.RUN}, JoinDecision.SKIP),
    JoinMode.ANY: JoinRule({V.SATISFIED: JoinDecision.RUN}, {V.BROKEN: JoinDecision.FAIL}, JoinDecision.SKIP),
    JoinMode.ALL_DONE: JoinRule({}, {}, JoinDecision.RUN),
}


def evaluate_edge(
    condition: EdgeCondition | None, state: TaskState, chosen_case: str | None = None
) -> DependencyVerdict:
    """Return whether a finished upstream task satisfies a dependency, makes it void (another branch), or breaks it.

    Args:
        condition: The edge's condition. None means `succeeded`.
        state: The final state of the upstream task.
        chosen_case: The case that the upstream task chose, if it is a switch.
    """
    on, cases = condition or ON_SUCCEEDED
    if cases and state is TaskState.SUCCEEDED and chosen_case not in cases:
        return DependencyVerdict.VOID
    return EDGE_VERDICTS[on][state]


def evaluate_join(
    mode: JoinMode, seen: DependencyVerdict, verdict: DependencyVerdict, remaining: int
) -> tuple[JoinDecision | None, DependencyVerdict]:
    """Decide whether a task runs, is skipped, fails or keeps waiting, after one more of its dependencies has finished.

    Args:
        mode: The task's join mode.
        seen: The verdicts that were stored for the dependencies that finished earlier.
        verdict: The verdict on this dependency.
        remaining: The number of dependencies that have not finished yet.

    Returns:
        The decision, or None if the task keeps waiting, and the verdicts to store.
    """
    rule = JOIN_RULES[mode]
    if verdict in rule.immediate:
        return rule.immediate[verdict], seen
    if verdict in rule.final:
        seen |= verdict
    if remaining:
        return None, seen
    return next((decision for candidate, decision in rule.final.items() if candidate & seen), rule.otherwise), seen
