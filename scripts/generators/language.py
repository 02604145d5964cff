"""Writes the fields that are not built yet, in docs/workflows.md."""

from __future__ import annotations

from generators.base import replace_section
from warrener.workflow.spec.base import UNSUPPORTED_FIELDS

FILE = "workflows.md"
_PLACES = {"workflow": "at the top", "task": "in a task or in `defaults`"}


def render_unimplemented_fields() -> str:
    """Return a line for each place of the language."""
    return "\n".join(
        f"- {_PLACES.get(place, f'in `{place}`')}: {', '.join(f'`{name}`' for name in fields)}"
        for place, fields in UNSUPPORTED_FIELDS.items()
        if fields
    )


def render_page(current: str) -> str:
    """Return the page with its generated section updated."""
    return replace_section(current, "not built", render_unimplemented_fields())
