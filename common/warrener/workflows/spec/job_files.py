"""The files that a job declares.

`inputs` and `outputs` are each a path, a list, or a mapping by name. A parsed job has flat lists of paths. Its field
`file_layout` records how they were written, for templates and for error messages.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import count
from typing import Final

from warrener.core.shell_and_paths import normalize_path
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem

FILE_FIELDS: Final = ("inputs", "outputs")
OUTPUT_LIST_FIELDS: Final = ("temporary", "optional")
"""The fields that select some entries of `outputs`."""
FILE_LAYOUT_FIELD: Final = "file_layout"
"""The field of a parsed job that holds `inputs` and `outputs` as written, with each path replaced by its index.

A list needs no entry.
"""


def list_paths(files: Json) -> list[Json]:
    """Return the entries of `inputs` or `outputs`, written in any form, as a flat list. None gives an empty list."""
    if files is None:
        return []
    groups = files.values() if isinstance(files, Mapping) else [files]
    return [path for group in groups for path in (group if isinstance(group, (list, tuple)) else [group])]


def flatten_files(job: Mapping[str, Json]) -> dict[str, Json]:
    """Return a valid job with `inputs` and `outputs` as flat lists, and with its `file_layout`."""
    written = {field: job[field] for field in FILE_FIELDS if isinstance(job.get(field), (str, Mapping))}
    if not written:
        return dict(job)
    return {
        **job,
        **{field: list_paths(files) for field, files in written.items()},
        FILE_LAYOUT_FIELD: {field: _build_layout(files) for field, files in written.items()},
    }


def resolve_output_list(
    job: Mapping[str, Json], field: str, path: JsonPath, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Return a valid job whose `temporary` or `optional`, if it has that, is a list of entries of its `outputs`."""
    value = job.get(field)
    outputs = job.get("outputs")
    rest = {name: one for name, one in job.items() if name != field}
    if not value:
        return rest
    paths = list_paths(outputs)
    names = outputs if isinstance(outputs, Mapping) else {}
    if not paths:
        problems.append(ValidationProblem((*path, field), "the task has no outputs; declare them in outputs"))
        return rest
    by_key = {_get_path_key(text): text for text in paths}
    found: list[Json] = []
    for entry in paths if value is True else list_paths(value):
        if entry in names and value is not True:
            found += list_paths(names[entry])
        elif _get_path_key(entry) in by_key:
            found.append(by_key[_get_path_key(entry)])
        else:
            message = f"{entry[:200]} is neither the name nor the path of one of the task's outputs"
            problems.append(ValidationProblem((*path, field), message, entry, [*names, *paths]))
    return {**rest, field: [*dict.fromkeys(found)]} if found else rest


def _get_path_key(text: str) -> str:
    return re.sub(r"(?<=\{\{)\s+|(?<!\s)\s+(?=\}\})", "", normalize_path(text))


def _build_layout(files: Json) -> Json:
    if isinstance(files, str):
        return 0
    numbers = count()
    return {
        name: next(numbers) if isinstance(group, str) else [next(numbers) for _ in group]
        for name, group in files.items()
    }


def list_file_locations(job: Mapping[str, Json], field: str) -> list[JsonPath]:
    """Return where each entry of a parsed job's `inputs` or `outputs` was written, relative to the task."""
    layout = job.get(FILE_LAYOUT_FIELD, {}).get(field)
    written: dict[int, JsonPath] = {0: (field,)} if layout == 0 else {}
    for name, group in layout.items() if isinstance(layout, Mapping) else ():
        if isinstance(group, int):
            written[group] = (field, name)
        else:
            written |= {index: (field, name, n) for n, index in enumerate(group)}
    return [written.get(index, (field, index)) for index in range(len(job.get(field, ())))]


def list_written_files(job: Mapping[str, Json]) -> list[str]:
    """Return the names in the `files` and `templates` of a job, which need not be valid."""
    return [name for field in ("files", "templates") if isinstance(job.get(field), dict) for name in job[field]]
