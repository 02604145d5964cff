"""Joins: whether a task runs, by the ends of the tasks that it needs.

An edge leads from a task to one that needs it, and has a condition. Once the first of them is final, the edge is
*kept*, *void* (the run went another way) or *broken*: the table `EDGES` says which. The join of a task turns the
verdicts on its edges into a fate: the table `JOINS`.

So a skip travels on through `all_succeeded`, and stops at a join that tolerates it. Only `any` lets a task run before
all of its needs are final. `scripts/draw-states` draws both tables.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntFlag, StrEnum

from warrener.core.task_states import State


class Verdict(IntFlag):
    """The verdict on an edge whose first task is final. The store keeps those that a join has to remember.

    A neutral one only keeps the other task waiting.
    """

    NEUTRAL = 0
    KEPT = 1
    VOID = 2
    BROKEN = 4


class Fate(StrEnum):
    """The fate of a task, once its join is decided."""

    RUN = "run"
    SKIP = "skip"
    FAIL = "fail"


class Join(StrEnum):
    """The joins of a task with several needs."""

    ALL_SUCCEEDED = "all_succeeded"
    NONE_FAILED = "none_failed"
    ANY = "any"
    ALL_DONE = "all_done"


S, V = State, Verdict

SUCCEEDED, CASE = "succeeded", "case"
"""The condition of an edge that says nothing, and the beginning of one for cases: `case:many,none`."""
EACH = "each"
"""The condition of an edge between maps whose items follow one another."""
BEGAN, OVER = "began", "over"
"""The conditions that no person writes. `BEGAN`: a clean-up follows its task if that began. `OVER`: it only waits."""

EDGES: Mapping[str, Mapping[State, Verdict]] = {
    SUCCEEDED: {
        S.SUCCEEDED: V.KEPT, S.SKIPPED: V.VOID,
        S.FAILED: V.BROKEN, S.EXPIRED: V.BROKEN, S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    "failed": {
        S.FAILED: V.KEPT, S.EXPIRED: V.KEPT,
        S.SUCCEEDED: V.VOID, S.SKIPPED: V.VOID, S.CANCELLED: V.VOID, S.UPSTREAM_FAILED: V.VOID,
    },
    "done": {
        S.SUCCEEDED: V.KEPT, S.FAILED: V.KEPT, S.EXPIRED: V.KEPT, S.SKIPPED: V.VOID,
        S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    "skipped": {
        S.SKIPPED: V.KEPT,
        S.SUCCEEDED: V.VOID, S.FAILED: V.VOID, S.EXPIRED: V.VOID, S.CANCELLED: V.VOID, S.UPSTREAM_FAILED: V.VOID,
    },
    CASE: {
        S.SUCCEEDED: V.KEPT,  # if the switch has chosen this case; another case makes the edge void
        S.SKIPPED: V.VOID,
        S.FAILED: V.BROKEN, S.EXPIRED: V.BROKEN, S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    EACH: {  # without items; else the other map begins with the first one
        S.SUCCEEDED: V.KEPT, S.SKIPPED: V.VOID,
        S.FAILED: V.BROKEN, S.EXPIRED: V.BROKEN, S.CANCELLED: V.BROKEN, S.UPSTREAM_FAILED: V.BROKEN,
    },
    BEGAN: {
        S.SUCCEEDED: V.KEPT, S.FAILED: V.KEPT, S.CANCELLED: V.KEPT,  # if it had begun
        S.EXPIRED: V.VOID, S.SKIPPED: V.VOID, S.UPSTREAM_FAILED: V.VOID,
    },
    OVER: {
        S.SUCCEEDED: V.NEUTRAL, S.FAILED: V.NEUTRAL, S.EXPIRED: V.NEUTRAL, S.SKIPPED: V.NEUTRAL,
        S.CANCELLED: V.NEUTRAL, S.UPSTREAM_FAILED: V.NEUTRAL,
    },
}  # fmt: skip
"""The verdict on an edge, by its condition and the state in which its first task ended."""


@dataclass(frozen=True, slots=True)
class JoinRule:
    """One row of `JOINS`.

    `at_once`: verdicts that decide before all needs are final. `at_the_end`: the first of these verdicts that any edge
    has had decides; without one, `otherwise`.
    """

    at_once: Mapping[Verdict, Fate]
    at_the_end: Mapping[Verdict, Fate]
    otherwise: Fate


JOINS: Mapping[Join, JoinRule] = {
    Join.ALL_SUCCEEDED: JoinRule({V.BROKEN: Fate.FAIL}, {V.VOID: Fate.SKIP}, Fate.RUN),
    Join.NONE_FAILED: JoinRule({}, {V.BROKEN: Fate.FAIL, V.KEPT: Fate.RUN}, Fate.SKIP),
    Join.ANY: JoinRule({V.KEPT: Fate.RUN}, {V.BROKEN: Fate.FAIL}, Fate.SKIP),
    Join.ALL_DONE: JoinRule({}, {}, Fate.RUN),
}


def verdict_on(condition: str | None, state: State, chosen: str | None = None, *, has_begun: bool = True) -> Verdict:
    """Return the verdict on an edge.

    `condition`: as the store has it, None for `succeeded`. `state`: the final state of the needed task. `chosen`: the
    case that it has chosen, if it is a switch. `has_begun`: whether it ever worked.
    """
    on, _, cases = (condition or SUCCEEDED).partition(":")
    if on == CASE and state is State.SUCCEEDED and chosen not in cases.split(","):
        return Verdict.VOID
    if on == BEGAN and not has_begun:
        return Verdict.VOID
    return EDGES[on][state]


def join(how: Join, seen: Verdict, verdict: Verdict, left: int) -> tuple[Fate | None, Verdict]:
    """Take in the verdict on one more edge.

    `seen`: the verdicts that the join remembers so far. `left`: how many needs are not final yet. Return the fate of
    the task, None while it is open, and the verdicts to remember.
    """
    rule = JOINS[how]
    if verdict in rule.at_once:
        return rule.at_once[verdict], seen
    if verdict in rule.at_the_end:
        seen |= verdict
    if left:
        return None, seen
    return next((fate for one, fate in rule.at_the_end.items() if one & seen), rule.otherwise), seen
