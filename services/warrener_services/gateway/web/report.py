"""Render the report of a run: one HTML file that loads nothing, and runs scripts only in the sandbox of a result."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from importlib.metadata import version
from typing import Any, TypeVar

from markupsafe import Markup

from warrener.api.base import ResponseModel
from warrener.api.run_graphs import RunGraphView, RunResourcesView, RunTimelineView
from warrener.api.runs import RunDetailView
from warrener.api.tasks import AttemptView, TaskView
from warrener.formats.control_characters import strip_control_characters
from warrener.formats.json_utils import Json, dump_json_unicode
from warrener.formats.redaction import redact_for_sharing, redact_param
from warrener.model.task_states import TaskState
from warrener_services.gateway.web.charts.graph import render_graph
from warrener_services.gateway.web.charts.resources import render_resources
from warrener_services.gateway.web.charts.timeline import render_timeline
from warrener_services.gateway.web.embedded_results import EmbeddedFile
from warrener_services.gateway.web.internal_tasks import hide_in_graph, hide_in_timeline
from warrener_services.gateway.web.previews import Preview
from warrener_services.gateway.web.rendering import render_template
from warrener_services.gateway.web.static_files import load_static_files

V = TypeVar("V", bound=ResponseModel)

_MAX_TEXT_CHARS = 2_000
_RESUME_TAG = re.compile(r"(dir|work):[0-9a-f]{16}|warrener:\d[\w.+]*")
"""The tags by which `warrener run` finds a run again. They mean nothing to a reader."""


@dataclass(frozen=True, slots=True)
class ReportedFailure:
    """A failed task."""

    task: TaskView
    log_tail: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class RunReport:
    """The content of a report.

    `failures` has only the first few failed tasks. `earlier_failures` has the last failed attempt of the first few
    tasks that were retried, or that have failed in an earlier run of the chain, by task name. `values` are the
    previews of what its function has returned, and `files` are its other results.
    """

    run: RunDetailView
    graph: RunGraphView
    timeline: RunTimelineView
    resources: RunResourcesView
    failures: Sequence[ReportedFailure]
    created_at: datetime
    earlier_failures: Mapping[str, AttemptView] = field(default_factory=dict)
    values: Sequence[Preview] = ()
    files: Sequence[EmbeddedFile] = ()


def render_report(report: RunReport) -> str:
    """Return the HTML document for a report."""
    report = replace(
        report, graph=hide_in_graph(report.graph), timeline=hide_in_timeline(report.timeline, report.graph)
    )
    files = load_static_files()
    style = "\n".join(files[name].decode() for name in ("app.css", "charts.css", "report.css"))
    failed = sum(report.graph.counts.get(state, 0) for state in (TaskState.FAILED, TaskState.EXPIRED))
    context = {
        "report": report,
        "run": report.run,
        "tags": [tag for tag in report.run.tags if not _RESUME_TAG.fullmatch(tag)],
        "params": {name: _format_param(name, value) for name, value in report.run.params.items()},
        "style": Markup(style),  # noqa: S704 - our own files
        "policy": _build_policy(style, has_frames=any(one.frame for one in report.files)),
        "icons": Markup(files["icons.svg"].decode()),  # noqa: S704
        "graph": render_graph(_redact_view(report.graph), None),
        "timeline": render_timeline(_redact_view(report.timeline), None),
        "resources": render_resources(_redact_view(report.resources), None),
        "omitted_failures": max(0, failed - len(report.failures)),
        "version": version("warrener"),
        "shareable": _make_shareable,
        "shareable_log": _make_log_shareable,
    }
    return render_template("report.html", context, inline_icons=True)


def _build_policy(style: str, *, has_frames: bool) -> str:
    """Return the content security policy. It never allows a request, a form, or the navigation of a frame."""
    if has_frames:  # A frame inherits this policy, so it must allow the scripts and styles of the results.
        inline = "data: blob: 'unsafe-inline' 'unsafe-eval'"
        return f"default-src {inline}; frame-src 'none'; object-src 'none'; form-action 'none'"
    digest = base64.b64encode(hashlib.sha256(style.encode()).digest()).decode()
    return f"default-src 'none'; img-src data:; style-src 'sha256-{digest}'"


def _redact_view(view: V) -> V:
    """Redact every string in a view. The name of a map item can contain a URL, for example."""

    def redact(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: redact(item) for key, item in value.items()}
        if isinstance(value, list):
            return [redact(item) for item in value]
        return redact_for_sharing(value) if isinstance(value, str) else value

    return view.model_validate(redact(view.model_dump(mode="json")))


def _format_param(name: str, value: Json) -> str:
    text = value if isinstance(value, str) else dump_json_unicode(value)
    return _truncate(redact_param(name, strip_control_characters(text)))


def _make_shareable(text: str) -> str:
    """Return a text of bounded length, without control characters or what looks like a secret."""
    return _truncate(redact_for_sharing(strip_control_characters(text)))


def _make_log_shareable(lines: Sequence[str]) -> str:
    """Like `_make_shareable`, for the lines of a log. They are redacted together, because a key has several lines."""
    text = redact_for_sharing(strip_control_characters("\n".join(lines)))
    return "\n".join(map(_truncate, text.split("\n")))


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_TEXT_CHARS else f"{text[:_MAX_TEXT_CHARS]}… ({len(text):,} characters)"
