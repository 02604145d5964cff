"""Joins: whether a task runs, by the ends of the tasks that it needs.

An edge leads from a task to one that needs it, and has a condition. Once the first of them is final, the edge is
*kept*, *void* (the run went another way) or *broken*: the table `EDGES` says which. The join of a task turns the
verdicts on its edges into a fate: the table `JOINS`.

So a skip travels on through `all_succeeded`, and stops at a join that tolerates it. Only `any` lets a task run before
all of its needs are final. `scripts/generate` documents both tables.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntFlag, StrEnum

from warrener.core.task_states import TaskState


class EdgeVerdict(IntFlag):
    """The verdict on an edge whose first task is final. The store keeps those that a join has to remember.

    A neutral one only keeps the other task waiting.
    """

    NEUTRAL = 0
    SATISFIED = 1
    VOID = 2
    BROKEN = 4


class JoinDecision(StrEnum):
    """The fate of a task, once its join is decided."""

    RUN = "run"
    SKIP = "skip"
    FAIL = "fail"


class JoinMode(StrEnum):
    """The joins of a task with several needs."""

    ALL_SUCCEEDED = "all_succeeded"
    NONE_FAILED = "none_failed"
    ANY = "any"
    ALL_DONE = "all_done"


S, V = TaskState, EdgeVerdict

ON_SUCCEEDED, ON_CASE = "succeeded", "case"
"""The condition of an edge that says nothing, and the beginning of one for cases: `case:many,none`."""
ON_EACH = "each"
"""The condition of an edge between maps whose items follow one another."""
ON_STARTED, ON_FINISHED = "began", "over"
"""The conditions that no person writes. `BEGAN`: a clean-up follows its task if that began. `OVER`: it only waits."""

EDGE_VERDICTS: Mapping[str, Mapping[TaskState, EdgeVerdict]] = {
    ON_SUCCEEDED: {
        S.SUCCEEDED: V.SATISFIED, S.SKIPPED: V.VOID,
        S.FAILED: V.BROKEN, S.EXPIRED: V.BROKEN, S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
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
    ON_CASE: {
        S.SUCCEEDED: V.SATISFIED,  # if the switch has chosen this case; another case makes the edge void
        S.SKIPPED: V.VOID,
        S.FAILED: V.BROKEN, S.EXPIRED: V.BROKEN, S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    ON_EACH: {  # without items; else the other map begins with the first one
        S.SUCCEEDED: V.SATISFIED, S.SKIPPED: V.VOID,
        S.FAILED: V.BROKEN, S.EXPIRED: V.BROKEN, S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    ON_STARTED: {
        S.SUCCEEDED: V.SATISFIED, S.FAILED: V.SATISFIED, S.CANCELLED: V.SATISFIED,  # if it had begun
        S.EXPIRED: V.VOID, S.SKIPPED: V.VOID, S.UPSTREAM_FAILED: V.VOID,
    },
    ON_FINISHED: {
        S.SUCCEEDED: V.NEUTRAL, S.FAILED: V.NEUTRAL, S.EXPIRED: V.NEUTRAL, S.SKIPPED: V.NEUTRAL,
        S.CANCELLED: V.NEUTRAL, S.UPSTREAM_FAILED: V.NEUTRAL,
    },
}  # fmt: skip
"""The verdict on an edge, by its condition and the state in which its first task ended."""


@dataclass(frozen=True, slots=True)
class JoinRule:
    """One row of `JOINS`.

    `at_once`: verdicts that decide before all needs are final. `final`: the first of these verdicts that any edge
    has had decides; without one, `otherwise`.
    """

    immediate: Mapping[EdgeVerdict, JoinDecision]
    final: Mapping[EdgeVerdict, JoinDecision]
    otherwise: JoinDecision


JOIN_RULES: Mapping[JoinMode, JoinRule] = {
    JoinMode.ALL_SUCCEEDED: JoinRule({V.BROKEN: JoinDecision.FAIL}, {V.VOID: JoinDecision.SKIP}, JoinDecision.RUN),
    JoinMode.NONE_FAILED: JoinRule({}, {V.BROKEN: JoinDecision.FAIL, V.SATISFIED: JoinDecision.RUN}, JoinDecision.SKIP),
    JoinMode.ANY: JoinRule({V.SATISFIED: JoinDecision.RUN}, {V.BROKEN: JoinDecision.FAIL}, JoinDecision.SKIP),
    JoinMode.ALL_DONE: JoinRule({}, {}, JoinDecision.RUN),
}


def evaluate_edge(
    condition: str | None, state: TaskState, chosen_case: str | None = None, *, has_started: bool = True
) -> EdgeVerdict:
    """Return the verdict on an edge.

    `condition`: as the store has it, None for `succeeded`. `state`: the final state of the needed task. `chosen`: the
    case that it has chosen, if it is a switch. `has_begun`: whether it ever worked.
    """
    on, _, cases = (condition or ON_SUCCEEDED).partition(":")
    if on == ON_CASE and state is TaskState.SUCCEEDED and chosen_case not in cases.split(","):
        return EdgeVerdict.VOID
    if on == ON_STARTED and not has_started:
        return EdgeVerdict.VOID
    return EDGE_VERDICTS[on][state]


def evaluate_join(
    mode: JoinMode, seen: EdgeVerdict, verdict: EdgeVerdict, remaining: int
) -> tuple[JoinDecision | None, EdgeVerdict]:
    """Take in the verdict on one more edge.

    `seen`: the verdicts that the join remembers so far. `left`: how many needs are not final yet. Return the fate of
    the task, None while it is open, and the verdicts to remember.
    """
    rule = JOIN_RULES[mode]
    if verdict in rule.immediate:
        return rule.immediate[verdict], seen
    if verdict in rule.final:
        seen |= verdict
    if remaining:
        return None, seen
    return next((decision for candidate, decision in rule.final.items() if candidate & seen), rule.otherwise), seen
