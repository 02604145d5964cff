"""Generate the list of workflow fields that are not implemented yet, in docs/reference/workflows.md."""

from __future__ import annotations

from generators.base import replace_section
from warrener.workflows.spec.base import UNSUPPORTED_FIELDS

FILE = "reference/workflows.md"
_PLACES = {"workflow": "at the top", "task": "in a task or in `defaults`"}


def render_unimplemented_fields() -> str:
    """Return one list item for each section of a workflow file that has unimplemented fields."""
    return "\n".join(
        f"- {_PLACES.get(place, f'in `{place}`')}: {', '.join(f'`{name}`' for name in fields)}"
        for place, fields in UNSUPPORTED_FIELDS.items()
        if fields
    )


def render_page(current: str) -> str:
    """Return the page with its generated section updated."""
    return replace_section(current, "not built", render_unimplemented_fields())
