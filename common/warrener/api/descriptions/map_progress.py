"""Describes the progress of a map, for the CLI and the web UI."""

from __future__ import annotations

from typing import TYPE_CHECKING

from warrener.model.task_states import TaskState

if TYPE_CHECKING:
    from warrener.api.tasks import MapItemsView


def format_map_progress(items: MapItemsView) -> str:
    """Format the progress of a map, such as `12/500 done, 4 running, 3 failed`. Only succeeded items count as done."""
    states = ("running", "suspended", "queued", "failed", "expired", "cancelled", "upstream_failed", "skipped")
    others = [f"{items.counts[state]} {state.replace('_', ' ')}" for state in states if items.counts.get(state)]
    done = items.counts.get(TaskState.SUCCEEDED, 0)
    cached = f" ({items.cached} cached, {done - items.cached} ran)" if items.cached else ""
    return ", ".join([f"{done}/{items.size} done{cached}", *others])
