"""A naive implementation of the documented join rules, for checking the tables of `warrener.scheduling.joins`."""

from __future__ import annotations

from collections.abc import Sequence

from warrener.model.task_states import TaskState

_UNSUCCESSFUL = ("failed", "expired", "cancelled", "upstream_failed")


def evaluate_edge(on: str | None, state: TaskState, chosen: str | None) -> str:
    """Classify an edge as "kept", "void", "broken" or "neutral", given the final state of its upstream task."""
    if on == "finished":
        return "neutral"
    only = {
        "failed": ("failed", "expired"), "skipped": ("skipped",),
    }  # fmt: skip
    if on in only:
        return "kept" if state in only[on] else "void"
    if state == "skipped":
        return "void"
    if on == "done":
        return "kept" if state in ("succeeded", "failed", "expired") else "broken"
    if state in _UNSUCCESSFUL:
        return "broken"
    return "kept" if on in (None, "succeeded", "each") or chosen in on.removeprefix("case:").split(",") else "void"


def evaluate_join(join: str, edges: Sequence[str]) -> str:
    """Return whether a task should "run", "fail" or "skip" once all of its dependencies have finished."""
    broken, satisfied = edges.count("broken"), edges.count("kept")
    if join == "all_done" or (join == "any" and satisfied):
        return "run"
    if broken:
        return "fail"
    enough = satisfied + edges.count("neutral") == len(edges) if join == "all_succeeded" else satisfied > 0
    return "run" if enough else "skip"
