"""Convert the outputs of tasks from their tagged JSON (see `warrener.sdk.encoding`) into what pages display."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from pydantic_core import from_json

from warrener.api.tasks import OutputPreviewView
from warrener.core.json_utils import Json
from warrener.sdk.encoding import TAG, VALUE, get_tag, to_plain, to_readable
from warrener_services.gateway.web.formatting import format_json


class ReadableOutput(NamedTuple):
    """An output as pages display it.

    Attributes:
        text: JSON without tags, in which a file appears as its name. It is empty if the output is only a file.
        files: The name of each file or directory in the output, by its path in the run directory.
    """

    text: str
    files: Mapping[str, str]


def format_output(output: Json, indent: int | None = None) -> ReadableOutput:
    """Format the whole output of a task."""
    files: dict[str, str] = {}
    value = to_readable(_replace_files(output, files))
    return ReadableOutput("" if files and get_tag(output) == "file" else format_json(value, indent), files)


def format_output_preview(preview: OutputPreviewView) -> ReadableOutput:
    """Format the beginning of an output, which may end in the middle of a tagged value."""
    if TAG not in preview.text:
        return ReadableOutput(preview.text, {})
    try:
        output = from_json(preview.text, allow_partial="trailing-strings")
    except ValueError:
        return ReadableOutput("<a value without a preview>", {})
    if len(preview.text) >= preview.length:
        return format_output(output)
    text, files = format_output(_drop_incomplete_end(output))
    return ReadableOutput(f"{text} …", files)


def _replace_files(node: Json, files: dict[str, str]) -> Json:
    """Return a value with the names of its files in their place, and add those files to `files`."""
    if get_tag(node) == "file":
        with suppress(ValueError, TypeError, LookupError):  # Any job can write an output that looks like a tag.
            path = to_plain(node)
            return files.setdefault(path, path.rpartition("/")[2])
    if isinstance(node, list):
        return [_replace_files(item, files) for item in node]
    if isinstance(node, dict) and get_tag(node) != "data":
        return {key: _replace_files(item, files) for key, item in node.items()}
    return node


def _drop_incomplete_end(node: Json) -> Json:
    """Remove the last part of a value whose JSON was cut off."""
    if isinstance(node, list):
        return node[:-1] if len(node) > 1 else [_drop_incomplete_end(item) for item in node]
    if not isinstance(node, dict) or not node or get_tag(node) == "file" or (TAG in node and VALUE not in node):
        return "…"
    last = next(reversed(node))
    return node | {last: _drop_incomplete_end(node[last])}
