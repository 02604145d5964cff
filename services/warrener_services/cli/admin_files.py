"""Applying a file of admins, and showing what it changes."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from warrener.api.admin import FileView
from warrener.core.json_utils import Json
from warrener.workflow.targets_config import changes
from warrener_services.cli.formatting.terminal import say, say_json


def apply_file(
    wanted: Mapping[str, Json], present: FileView, apply: Callable[..., FileView] | None, *, as_json: bool
) -> None:
    """Let a checked file follow the present one; without `apply`, only show what would change."""
    lines = changes(present.file, wanted)
    if lines and apply is not None:
        present = apply(wanted, after=present.version)
    if as_json:
        say_json({"changes": lines, "version": present.version, "applied": bool(lines) and apply is not None})
        return
    for line in lines:
        say(line)
    if not lines:
        say("Nothing changes.")
    elif apply is not None:
        say(f"Version {present.version} holds for runs that are planned from now on.")
