"""Generate docs/reference/states.md: diagrams and tables of task and run transitions, and the join tables."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import TypeVar

from generators.base import replace_section
from warrener.core import run_states
from warrener.core.run_states import RUN_TRANSITIONS, RunState, RunTransition
from warrener.core.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    LEASED_STATES,
    TRANSITIONS,
    TaskState,
    TaskTransition,
)
from warrener.scheduling.joins import EDGE_VERDICTS, JOIN_RULES, DependencyVerdict, JoinDecision

FILE = "reference/states.md"
S = TypeVar("S", bound=StrEnum)
M = TypeVar("M", bound=StrEnum)


def render_diagram(transitions: Mapping[tuple[S, M], S], first: S, final: Collection[S], hidden: Collection[M]) -> str:
    """Return a Mermaid state diagram. Transitions between the same two states share an arrow."""
    arrows: defaultdict[tuple[S, S], list[M]] = defaultdict(list)
    for (before, transition), after in transitions.items():
        if transition not in hidden:
            arrows[before, after].append(transition)
    lines = ["```mermaid", "stateDiagram-v2", "    direction LR", f"    [*] --> {first}"]
    for (before, after), some in arrows.items():
        lines.append(f"    {before} --> {after}: {', '.join(some)}")
    lines += [f"    {state} --> [*]" for state in type(first) if state in final]
    return "\n".join([*lines, "```"])


def render_table(transitions: Mapping[tuple[S, M], S]) -> str:
    """Return a transition table in Markdown."""
    lines = ["| from | transition | to |", "|---|---|---|"]
    lines += [f"| `{before}` | `{transition}` | `{after}` |" for (before, transition), after in transitions.items()]
    return "\n".join(lines)


def render_state_sets() -> str:
    """Return a list of the named groups of task states."""
    named = {"Final": FINAL_TASK_STATES, "In flight": IN_FLIGHT_STATES, "Leased to a worker": LEASED_STATES}
    return "\n".join(
        f"- **{name}**: {', '.join(f'`{state}`' for state in TaskState if state in states)}"
        for name, states in named.items()
    )


def render_edges() -> str:
    """Return a table with a row for each edge condition, showing which states satisfy, void or break it."""
    lines = ["| condition | satisfied | void | broken | produced | not produced |", "|---|---|---|---|---|---|"]
    for condition, ends in EDGE_VERDICTS.items():
        named = [[f"`{state}`" for state in TaskState if ends.get(state) is verdict] for verdict in DependencyVerdict]
        if condition == "case":
            named[0], named[1] = ["the switch chose this case"], ["it chose another case", *named[1]]
        lines.append(f"| `{condition}` | {' | '.join(', '.join(some) for some in named)} |")
    return "\n".join(lines)


_DECISION_TEXTS = {
    JoinDecision.RUN: "the task runs",
    JoinDecision.SKIP: "the task is `skipped`",
    JoinDecision.FAIL: "the task is `upstream_failed`",
}


def render_joins() -> str:
    """Return a table with a row for each join rule."""
    lines = ["| join | decided immediately | decided when all dependencies have finished |", "|---|---|---|"]
    for join, rule in JOIN_RULES.items():
        at_once, later = (
            [
                f"if an edge is {verdict.name.lower().replace('_', ' ')}, {_DECISION_TEXTS[decision]}"
                for verdict, decision in some.items()
                if verdict.name
            ]
            for some in (rule.immediate, rule.final)
        )
        last = f"{'otherwise ' if later else ''}{_DECISION_TEXTS[rule.otherwise]}"
        lines.append(f"| `{join}` | {'; '.join(at_once)} | {'; '.join([*later, last])} |")
    return "\n".join(lines)


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    sections = {
        "diagram": render_diagram(TRANSITIONS, TaskState.WAITING, FINAL_TASK_STATES, {TaskTransition.REOPEN}),
        "sets": render_state_sets(),
        "moves": render_table(TRANSITIONS),
        "diagram of runs": render_diagram(
            RUN_TRANSITIONS,
            RunState.ACCEPTED,
            run_states.FINAL_RUN_STATES,
            {RunTransition.REOPEN, RunTransition.REPLAN},
        ),
        "moves of runs": render_table(RUN_TRANSITIONS),
        "edges": render_edges(),
        "joins": render_joins(),
    }
    for name, part in sections.items():
        current = replace_section(current, name, part)
    return current
