"""Generate the possible changes of task and run states in docs/reference/states.md."""

from __future__ import annotations

from generators.base import replace_section
from warrener.model.run_states import RUN_TRANSITIONS, RunState
from warrener.model.task_states import FINAL_TASK_STATES, TRANSITIONS, TaskState

FILE = "reference/states.md"


def render_task_table() -> str:
    """Return a table of the states that can follow each unfinished one. They are too many for a readable diagram."""
    changes = {(before, after) for (before, _), after in TRANSITIONS.items()}
    lines = ["| from | to |", "|---|---|"]
    for before in TaskState:
        if before not in FINAL_TASK_STATES:
            following = ", ".join(f"`{after}`" for after in TaskState if (before, after) in changes)
            lines.append(f"| {before} | {following} |")
    return "\n".join(lines)


def render_run_diagram() -> str:
    """Return a Mermaid diagram of a run's states."""
    arrows = dict.fromkeys(
        f"    {before} --> {after}" for (before, _), after in RUN_TRANSITIONS.items() if before != after
    )
    header = ["```mermaid", "stateDiagram-v2", "    direction LR", f"    [*] --> {RunState.ACCEPTED}"]
    return "\n".join([*header, *arrows, "```"])


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    return replace_section(replace_section(current, "tasks", render_task_table()), "runs", render_run_diagram())
