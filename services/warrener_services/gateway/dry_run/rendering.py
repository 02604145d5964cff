"""Renders as much of a task's spec as the known results allow."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from warrener.formats.json_utils import Json
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.planning.unresolved_spec import TaskResults, build_context, render_spec
from warrener_services.control_plane.cache.cache_keys import render_cached_spec
from warrener_services.gateway.dry_run.predictions import Prediction


def get_spec(task: TaskPlan) -> Mapping[str, Any]:
    """Return the spec of a task in the unresolved form, even if it has no templates."""
    return task.spec if task.is_unresolved else {"task_numbers": {}, "template": task.spec}


def render_task(
    task: TaskPlan, spec: Mapping[str, Any], results: TaskResults, pending: Mapping[str, Prediction]
) -> dict[str, Json] | Prediction:
    """Return the rendered spec of a task, or the prediction for something that its templates would have to wait for."""
    if not task.is_unresolved:
        return task.spec
    if "awaits" in {**task.spec.get("data", {}), **task.spec.get("item_data", {})}:
        return Prediction("its `awaits` conditions", "unknown")
    if "run_status" in spec:
        return Prediction("the outcome of the run", "unknown")
    # An item always gets the result of the item that it follows, even if no template uses it.
    text = json.dumps([spec["template"], spec.get("data", {}).get("cache")]) if pending else ""
    used = (item for need, item in pending.items() if need in spec["task_numbers"] or mentions_task(text, need))
    return next(used, None) or render_cached_spec(spec, results)


def render_known_parts(task: TaskPlan, spec: Mapping[str, Any], results: TaskResults) -> dict[str, Json]:
    """Return the spec of a task without its environment, in which the templates that need other tasks remain."""
    template = {name: value for name, value in spec["template"].items() if name != "environment"}
    return render_spec(task.kind, template, build_context(spec, results), (), [], keep_deferred=True)


def mentions_task(text: str, name: str) -> bool:
    """Return whether the templates in a text may use the result of a task."""
    return any(f"tasks{form}" in text for form in (f".{name}", "["))
