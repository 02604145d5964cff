"""Draws docs/states.md: the moves of tasks and of runs, as diagrams (Mermaid) and tables, and the tables of joins."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import TypeVar

from generators.base import draw, replaced
from warrener.core import run_states
from warrener.core.run_states import RUN_MOVES, RunMove, RunState
from warrener.core.task_states import FINAL, HELD, IN_FLIGHT, MOVES, Move, State
from warrener.scheduling.joins import CASE, EDGES, JOINS, Fate, Verdict

PAGE = "states.md"
S = TypeVar("S", bound=StrEnum)
M = TypeVar("M", bound=StrEnum)


def diagram(moves: Mapping[tuple[S, M], S], first: S, final: Collection[S], hidden: Collection[M]) -> str:
    """Return the diagram; moves between the same two states share an arrow."""
    arrows: defaultdict[tuple[S, S], list[M]] = defaultdict(list)
    for (before, what), after in moves.items():
        if what not in hidden:
            arrows[before, after].append(what)
    lines = ["```mermaid", "stateDiagram-v2", "    direction LR", f"    [*] --> {first}"]
    for (before, after), some in arrows.items():
        lines.append(f"    {before} --> {after}: {', '.join(some)}")
    lines += [f"    {state} --> [*]" for state in type(first) if state in final]
    return "\n".join([*lines, "```"])


def table(moves: Mapping[tuple[S, M], S]) -> str:
    """Return the rows of a table, as Markdown."""
    lines = ["| from | move | to |", "|---|---|---|"]
    lines += [f"| `{before}` | `{what}` | `{after}` |" for (before, what), after in moves.items()]
    return "\n".join(lines)


def sets() -> str:
    """Return which states belong together."""
    named = {"Final": FINAL, "In flight": IN_FLIGHT, "Held": HELD}
    return "\n".join(
        f"- **{name}**: {', '.join(f'`{state}`' for state in State if state in states)}"
        for name, states in named.items()
    )


def edges() -> str:
    """Return the verdicts on edges, a row for each condition."""
    lines = ["| condition | kept | void | broken |", "|---|---|---|---|"]
    for condition, ends in EDGES.items():
        named = [[f"`{state}`" for state in State if ends.get(state) is verdict] for verdict in Verdict]
        if condition == CASE:
            named[0], named[1] = ["the switch chose it"], ["it chose another", *named[1]]
        lines.append(f"| `{condition}` | {' | '.join(', '.join(some) for some in named)} |")
    return "\n".join(lines)


_FATES = {Fate.RUN: "it runs", Fate.SKIP: "it is `skipped`", Fate.FAIL: "it is `upstream_failed`"}


def joins() -> str:
    """Return the joins, a row for each."""
    lines = ["| join | at once | when all have ended |", "|---|---|---|"]
    for join, rule in JOINS.items():
        at_once, later = (
            [f"an edge is {verdict.name.lower()}: {_FATES[fate]}" for verdict, fate in some.items() if verdict.name]
            for some in (rule.at_once, rule.at_the_end)
        )
        last = f"{'else ' if later else ''}{_FATES[rule.otherwise]}"
        lines.append(f"| `{join}` | {'; '.join(at_once)} | {'; '.join([*later, last])} |")
    return "\n".join(lines)


def page(was: str) -> str:
    """Return the page with its drawn parts made anew."""
    drawn = {
        "diagram": diagram(MOVES, State.WAITING, FINAL, {Move.REOPEN}),
        "sets": sets(),
        "moves": table(MOVES),
        "diagram of runs": diagram(RUN_MOVES, RunState.ACCEPTED, run_states.FINAL, {RunMove.REOPEN, RunMove.REPLAN}),
        "moves of runs": table(RUN_MOVES),
        "edges": edges(),
        "joins": joins(),
    }
    for name, part in drawn.items():
        was = replaced(was, name, part)
    return was


if __name__ == "__main__":
    sys.exit(draw("states", {PAGE: page}))
