"""What all charts share: measuring and shortening text, formatting times, building links and rendering."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlencode

from markupsafe import Markup

from warrener.api.links import build_run_path, build_task_path
from warrener.formats.durations import format_duration
from warrener.formats.redaction import redact_urls
from warrener_services.gateway.web.rendering import render_template

_NARROW = frozenset("fijlrtI1 .,:-()[]")
_WIDE = frozenset("mwMW…")


def estimate_width(text: str, font_px: float) -> float:
    """Return the approximate width of a text in pixels. It errs on the high side for common sans-serif fonts."""
    ems = (0.38 if char in _NARROW else 0.95 if char in _WIDE else 0.72 if char.isupper() else 0.62 for char in text)
    return sum(ems) * font_px


def shorten(text: str, width_px: float, font_px: float) -> str:
    """Replace the middle of a text by an ellipsis if that is needed to make it fit."""
    text = redact_urls(text)  # A URL without its middle would no longer be recognized.
    shortened = text
    length = min(len(text), int(width_px / font_px * 3))
    while length > 0 and estimate_width(shortened, font_px) > width_px:
        length -= 1
        tail = length // 3
        shortened = f"{text[: length - tail]}…{text[len(text) - tail :]}"
    return shortened


def format_time(seconds: float) -> str:
    """Format a duration like `format_duration`, but with milliseconds below one second."""
    return f"{seconds * 1000:.0f} ms" if 0 < seconds < 0.9995 else format_duration(seconds)  # noqa: PLR2004


def build_tasks_path(run: str, group: str, task: str | None) -> str:
    """Return the path of a task's page or, without a task, of the table of a group's tasks."""
    if task is not None:
        return build_task_path(run, task)
    return f"{build_run_path(run)}?{urlencode({'view': 'tasks', 'group': group})}"


def render_chart(template: str, base_path: str | None, **context: Any) -> Markup:
    """Render a template in `templates/charts/`. Its variable `has_links` is false if `base_path` is `None`."""
    variables = {"has_links": base_path is not None, "format_time": format_time, **context}
    html = render_template(f"charts/{template}", variables, base_path=base_path or "", inline_icons=base_path is None)
    return Markup(html)  # noqa: S704 - the template escapes its values
