"""Lists the paths that jobs and stage tasks read and write."""

from __future__ import annotations

from typing import NamedTuple

from warrener.formats.validation_messages import JsonPath, has_scheme
from warrener.model.task_kinds import TaskKind
from warrener.workflows.spec.job_files import list_file_locations, list_paths
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates import TEMPLATE_OPEN


class DeclaredPath(NamedTuple):
    """A path that a task reads or writes, and where it is written in the definition."""

    text: str
    location: JsonPath


def list_declared_paths(task: TaskSpec, field: str) -> list[DeclaredPath]:
    """Return a job's `inputs` or `outputs`, or the local sources, destinations or published files of a stage task."""
    if task.kind is TaskKind.JOB:
        texts = task.spec.get(field, ())
        locations = list_file_locations(task.spec, field) if texts else ()
        return [
            DeclaredPath(text, (*task.spec_path, *location))
            for text, location in zip(texts, locations, strict=True)
            if isinstance(text, str)
        ]
    if task.kind is TaskKind.STAGE and "publish" in task.spec:
        texts = task.spec["publish"]["files"] if field == "inputs" else ()
        return [DeclaredPath(text, ("publish", n)) for n, text in enumerate(texts)]
    items = task.spec.get("items") if task.kind is TaskKind.STAGE else None
    side, other = ("from", "to") if field == "inputs" else ("to", "from")
    return [
        DeclaredPath(item[side], (*task.spec_path, n, side))
        for n, item in enumerate(items if isinstance(items, list) else ())
        if isinstance(item, dict) and isinstance(item.get(side), str) and not has_scheme(item[side])
        # If the other side is a path, a template on this side gives a URL.
        if not isinstance(item.get(other), str) or has_scheme(item[other]) or item[other].startswith(TEMPLATE_OPEN)
    ]


def list_passed_logs(task: TaskSpec) -> list[DeclaredPath]:
    """Return the logs of a script that has no `outputs`, and so passes them on with all that it writes."""
    if task.kind is not TaskKind.JOB or task.spec.get("outputs") or task.spec.get("workdir") == "project":
        return []
    return [DeclaredPath(text, (*task.spec_path, "log")) for text in list_paths(task.spec.get("log"))]


def group_listed_inputs(task: TaskSpec) -> list[list[str]]:
    """Return the entries of each list in a job's `inputs` that has several."""
    lists: dict[JsonPath, list[str]] = {}
    for path in list_declared_paths(task, "inputs") if task.kind is TaskKind.JOB else ():
        if isinstance(path.location[-1], int):
            lists.setdefault(path.location[:-1], []).append(path.text)
    return [texts for texts in lists.values() if len(texts) > 1]
