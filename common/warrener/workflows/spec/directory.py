"""The fields that connect a workflow to its directory: `directory`, `source_paths` and `publish`.

A worker that cannot use the directory cannot tell whether `python plot.py` names a file in it. The client therefore
lists, in `source_paths`, the paths that the jobs mention and that exist. A job that mentions one of them needs the
directory, and is rejected without it. Every other job runs anywhere.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Final
from urllib.parse import unquote

from pydantic import AfterValidator, Field

from warrener.core.shell_and_paths import normalize_path
from warrener.formats.json_utils import Json
from warrener.workflows.command_words import CommandWord, list_argument_words, list_command_words, list_script_words
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.spec.job_files import list_paths

WORKFLOW_DIRECTORY_FIELDS: Final = ("directory", "directory_inode", "source_paths")
"""The top-level fields that describe the workflow's directory."""
_TEMPLATE_PATTERN = re.compile(r"\{\{(?:(?!\}\}|\{\{).)*\}\}", re.DOTALL)


def _validate_directory(path: str) -> str:
    if not path.startswith("/") or ".." in path.split("/") or "\0" in path:
        raise ValueError(f"{path[:80]!r} must be an absolute path without '..'")
    return normalize_path(path)


DirectoryPath = Annotated[str, Field(max_length=4096), AfterValidator(_validate_directory)]


def to_wildcards(text: str) -> str:
    """Replace each template in a text with `*`. Neighbouring ones do not become `**`."""
    marked = _TEMPLATE_PATTERN.sub("\0", text)
    return text if marked == text else re.sub(r"\*?\0[*\0]*", "*", marked)


def get_glob_path(glob: str) -> str:
    """Return how `source_paths` lists the glob of a `for_each`."""
    return normalize_path(to_wildcards(to_star_pattern(glob)))


def get_relative_file_path(url: str) -> str | None:
    """Return the path of a `file:` URL that is relative to the workflow's directory, or None for any other location."""
    return unquote(url.removeprefix("file:")) if url.startswith("file:") and not url.startswith("file:/") else None


def iter_mentioned_paths(job: Mapping[str, Json]) -> Iterator[CommandWord]:
    """Yield the relative paths that an unrendered job declares as inputs or may name, with `*` for each template.

    Args:
        job: The job's fields, as written or parsed. They need not be valid.
    """
    words = [*map(CommandWord, _list_texts([*list_paths(job.get("inputs")), job.get("script")]))]
    for command in (job, job.get("before"), job.get("after")):
        if isinstance(command, Mapping):
            words += (word for script in _list_texts([command.get("shell")]) for word in list_script_words(script, {}))
            words += list_command_words(_list_texts(command.get("argv")), {})
    words += list_argument_words(_list_texts(job.get("args")))
    for word in words:
        path = normalize_path(word.text)
        is_relative = path.strip("*./") and not path.startswith("/")
        if is_relative and word.use == "read" and "\0" not in path:
            yield word._replace(text=path)


def _list_texts(values: Json) -> list[str]:
    items: Iterable[Json] = values if isinstance(values, (list, tuple)) else ()
    return [to_wildcards(item) for item in items if isinstance(item, str)]
