"""Describes the entries of a run's audit log, for the CLI and the web UI."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from warrener.formats.control_characters import strip_control_characters
from warrener.formats.json_utils import Json

if TYPE_CHECKING:
    from warrener.api.runs import AuditEntryView

_MAX_CHANGE_CHARS = 200
_OPTION_LABELS = {
    "succeeded": "as succeeded",
    "skip_downstream": "without downstream tasks",
    "fresh_items": "with fresh items",  # Only the entries from database format 1 (version 0.2) have this option.
}


def format_audit_action(entry: AuditEntryView) -> str:
    """Format what a user did as one line, such as `rerun fetch, plot without downstream tasks`."""
    about = [*map(str, entry.detail.get("tasks") or []), *map(_shorten, _format_changes(entry.detail))]
    named = f" {', '.join(about)}" if about else ""
    return f"{entry.action}{named}{_format_options(entry.detail)}"


def _format_options(detail: Mapping[str, Json]) -> str:
    options = "".join(f" {label}" for option, label in _OPTION_LABELS.items() if detail.get(option))
    chosen = [*detail.get("choose", ()), *(f"supplied ${name}" for name in detail.get("variables", ()))]
    return f"{options} ({', '.join(chosen)})" if chosen else options


def _format_changes(detail: Mapping[str, Json]) -> Iterator[str]:
    """Yield a text for each parameter or setting that a user's update to a run changed."""
    yield from (f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in detail.get("params", {}).items())
    yield from (f"{name}={detail[name]}" for name in ("priority", "max_parallel") if name in detail)


def _shorten(text: str) -> str:
    line = " ".join(strip_control_characters(text).split())
    return line if len(line) <= _MAX_CHANGE_CHARS else f"{line[: _MAX_CHANGE_CHARS - 1]}…"
