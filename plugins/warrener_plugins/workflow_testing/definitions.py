"""Adapts a definition to a test: it must not wait, notify or publish to the project, and stubs must be able to run.

Stubbed jobs and stage tasks keep their kind and their files, so that the same dependencies are inferred. Every task
that would need somebody else, such as a user's worker or an external system, becomes a call to the app `STUB_APP`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from warrener.formats.json_utils import dump_json
from warrener.formats.yaml_shorthands import ensure_list
from warrener.sdk.workflow_function.task_fields import map_leaves
from warrener.workflows.spec.software import SOFTWARE_FIELDS
from warrener.workflows.spec.task_kinds import is_job

STUB_APP = "test-stubs"
_INSTALLATION_FIELDS = frozenset({"site", "task_class", "limits", "requires", "prefer", "spread", "together"})
"""These fields refer to the hosts and the configuration of a real installation."""
_DEPLOYMENT_FIELDS = frozenset({"notify", "site", "task_class"})
_TEMPLATE_PATTERN = re.compile(r"\{\{[^{}]*\}\}")

Fields = dict[str, Any]


def adapt_definition(definition: Mapping[str, Any], stubbed: Collection[str], published: Path) -> Fields:
    """Return the definition that a test submits.

    Args:
        definition: A valid definition.
        stubbed: The tasks that are stubbed as a whole.
        published: The directory to publish to.
    """
    fields = _without(definition, _DEPLOYMENT_FIELDS)
    # A workflow function needs no environment of its own, because the test has been able to import it.
    tasks = {
        name: adapt_task(task, is_stubbed=name in stubbed or "is_workflow_function" in task)
        for name, task in definition["tasks"].items()
    }
    if stubbed and (awaits := fields.pop("awaits", None)):
        for name, task in tasks.items():
            if not (name in stubbed or name in definition.get("finally", ()) or task.get("needs")):
                task["awaits"] = [*ensure_list(task.get("awaits") or []), *ensure_list(awaits)]
    defaults = _without(definition.get("defaults", {}), _INSTALLATION_FIELDS)
    fields |= {
        "tasks": tasks,
        "defaults": {**defaults, "retries": _adapt_retry(defaults.get("retries")), "cache": False},
    }
    if (publish := definition.get("publish")) is not None:
        fields["publish"] = {**(publish if isinstance(publish, dict) else {"files": publish}), "to": str(published)}
    return fields


def adapt_task(original: Fields, *, is_stubbed: bool) -> Fields:
    """Return the fields that a task, or a call of a Python workflow, has in a test."""
    task = _without(original, {*_INSTALLATION_FIELDS, "delay", "target", "target_options"})
    if "retries" in task:
        task["retries"] = _adapt_retry(task["retries"])
    if "external" in task:
        task = convert_to_call(_without(task, {"external", "defer"}), task["external"].get("args"))
    elif "reference" in task.get("call", ()):
        task = _adapt_worker_call(task, is_stubbed=is_stubbed)
    elif "call" in task:
        task = convert_to_call(task, task["call"].get("args"))
    return _adapt_stubbed_task(task) if is_stubbed else task


def _adapt_worker_call(task: Fields, *, is_stubbed: bool) -> Fields:
    """Return a workflow function's call to a worker as a job that a stub replaces, or as a call to `STUB_APP`."""
    call = task["call"]
    if is_stubbed:
        return {
            **_without(task, {"call"}),
            "function": call["reference"],
            "kwargs": call["args"],
            "gets_upstream": True,
        }
    return {**task, "call": {**call, "function": f"{STUB_APP}._{call['function'].replace('-', '_')}"}}


def _adapt_stubbed_task(original: Fields) -> Fields:
    task = _without(original, {"awaits", "approve", "cache"})
    if "awaits" in original:
        task = map_leaves(task, _remove_awaited)
    if is_job(task):
        task |= dict.fromkeys(SOFTWARE_FIELDS, False)
        if "program" in task:
            task["argv"] = [task.pop("program"), *ensure_list(task.pop("args", []))]
        if "resources." not in dump_json(task):  # No worker here may have the GPUs or the nodes.
            task.pop("resources", None)
        return task
    return task if task.keys() & {"stage", "call"} else convert_to_call(task, None)


def _remove_awaited(value: Any) -> Any:
    """Replace the templates that use the values of a task's wait conditions with a fixed word."""
    if not isinstance(value, str):
        return value
    return _TEMPLATE_PATTERN.sub(lambda found: "awaited" if re.search(r"\bawaited\b", found[0]) else found[0], value)


def convert_to_call(task: Fields, args: Any) -> Fields:
    """Return a task as a call that `StubCallExecutor` gets."""
    return {**task, "call": {"function": f"{STUB_APP}.stub", "args": args or {}}}


def _adapt_retry(retry: Any) -> Fields:
    return {**(retry if isinstance(retry, dict) else {"count": retry or 0}), "delay": 0, "max_delay": 0}


def _without(fields: Mapping[str, Any], names: Collection[str]) -> Fields:
    return {name: value for name, value in fields.items() if name not in names}
