"""The files that a workflow names beside it: lists of items, and workflows that its tasks run. They travel with it.

    for_each: {lines: days.txt}           each line is an item, as text
    for_each: {json_lines: cities.jsonl}  each line is an item, as JSON
    workflows: {clean: clean.yaml}        a workflow of its own

The program that submits the file of a workflow reads them, and only below its folder: a workflow may come from a
stranger. A gateway never reads any. A file with `made_by` is not there yet: see `item_files.py`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from warrener.files.folder import Folder, Unreadable
from warrener.values.json_text import Json, compact
from warrener.values.problems import Path, Problem
from warrener.workflows.templates.grammar import OPEN

LISTS = ("lines", "json_lines")
"""The fields of `for_each` that name a file."""
Read = Callable[[str], Json]


def attached(definition: dict[str, Json], folder: Folder, read: Read, problems: list[Problem]) -> dict[str, Json]:
    """Return a definition with the content of its files, all below `folder`; `read` reads a workflow."""
    workflows = definition.get("workflows")
    if isinstance(workflows, dict) and any(isinstance(one, str) for one in workflows.values()):
        definition = {**definition, "workflows": {
            name: _workflow(one, folder, read, ("workflows", name), problems) if isinstance(one, str) else one
            for name, one in workflows.items()
        }}  # fmt: skip
    lists = dict(_lists(definition.get("tasks"), folder, problems))
    return definition if not lists else {**definition, "tasks": {**definition["tasks"], **lists}}


def _workflow(name: str, folder: Folder, read: Read, path: Path, problems: list[Problem]) -> Json:
    try:
        found = read(name)
    except Unreadable as error:
        problems.append(Problem(path, str(error)))
        return {}
    if not isinstance(found, dict):
        problems.append(Problem(path, f"{name}: a workflow is a mapping with tasks:"))
        return {}
    return attached(found, folder, lambda inner: _too_deep(inner, path, problems), problems)


def _too_deep(name: str, path: Path, problems: list[Problem]) -> Json:
    problems.append(Problem(path, f"a workflow in a file of its own cannot name another one; name {name} beside it"))
    return {}


def _lists(tasks: Any, folder: Folder, problems: list[Problem]) -> Iterator[tuple[str, Json]]:
    """Yield the tasks whose items are in a file, with these items."""
    for name, task in tasks.items() if isinstance(tasks, dict) else ():
        each = task.get("for_each") if isinstance(task, dict) else None
        if not isinstance(each, dict) or "over" in each or "made_by" in each:
            continue
        kind = next((kind for kind in LISTS if isinstance(each.get(kind), str)), None)
        if kind is None:
            continue
        items = list(_items(folder, each[kind], kind, ("tasks", name, "for_each", kind), problems))
        rest: Mapping[str, Json] = {field: value for field, value in each.items() if field != kind}
        literal = {"literal": True} if OPEN in compact(items) else {}
        yield name, {**task, "for_each": {**rest, "over": items, **literal}}


def _items(folder: Folder, file: str, kind: str, path: Path, problems: list[Problem]) -> Iterator[Json]:
    """Yield the items of a file; lines without text are none."""
    try:
        lines = folder.read(file).split("\n")
    except Unreadable as error:
        problems.append(Problem(path, str(error)))
        return
    for number, line in enumerate(lines, start=1):
        if not line.strip():
            continue
        try:
            yield line if kind == "lines" else json.loads(line)
        except (ValueError, RecursionError) as error:
            problems.append(Problem(path, f"{file}, line {number} is not JSON: {error}"))
            return
