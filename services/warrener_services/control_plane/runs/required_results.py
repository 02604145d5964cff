"""Checks that skips have not left out a published result. Schedulers and dry runs share this."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from warrener.files.patterns import is_selected, may_overlap
from warrener.formats.json_utils import Json, dump_json
from warrener.model.task_states import TaskState
from warrener.workflows.planning.item_paths import UNKNOWN
from warrener.workflows.planning.map_items import MapItem

WriterLoader = Callable[[int, str], Iterable[tuple[str, TaskState | None]]]
"""Given a task's number and a path, yields the name and the state of the task, or of its items that write the path."""


def is_writer(item: MapItem, path: str) -> bool:
    """Return whether an item declares a path. The placeholder for a split that has written no files does not."""
    is_placeholder = UNKNOWN in item.variables.values() and not item.is_skipped
    return not is_placeholder and any(may_overlap(output, path) for output in item.outputs)


def describe_missing_result(spec: Mapping[str, Json], load_writers: WriterLoader) -> str | None:
    """Return an error message if all writers of a required result were skipped, given the spec of the publish task."""
    spec = spec.get("template", spec)
    optional = spec["publish"].get("optional", ())
    for path, tasks in spec.get("required_results", ()):
        if any(is_selected(path, pattern) for pattern in optional):
            continue
        skipped = []
        for name, state in (writer for n in tasks for writer in load_writers(n, path)):
            if state is not TaskState.SKIPPED:
                break
            skipped.append(name)
        else:
            if skipped:
                who = f"{skipped[0]} was" if len(skipped) == 1 else f"{skipped[0]} and {len(skipped) - 1:,} more were"
                return (
                    f"the result {path} is missing, because {who} skipped. If that is intended, write "
                    f"`publish: {{files: [...], optional: {dump_json([*optional, path])}}}`"
                )
    return None
