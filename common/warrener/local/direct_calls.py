"""Runs a command or a wait in this process, for `warrener.sdk.futures.DirectRunner`."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from warrener.files.patterns import match_source_paths
from warrener.formats.durations import parse_duration
from warrener.formats.json_utils import Json
from warrener.local.prompts import ask_for_values
from warrener.model.ids import RunId
from warrener.sdk.futures import Request
from warrener.sdk.workflow_function.task_fields import FieldBuilder, expand_patterns, iter_leaves, map_leaves, to_json
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.spec.params import parse_params

_POLL_INTERVAL_S = 1.0


def run(request: Request) -> Any:
    """Return the value of a call of `shell`, or of a function such as `sleep`. The futures in it must be resolved."""
    builder = FieldBuilder(request.options, request.kwargs, lambda future: future.result())
    if request.kind == "shell":
        return _run_command(request.subject, builder)
    fields = to_json(request.subject)
    time.sleep(_to_seconds(fields.get("delay", 0)))
    if "approve" in fields and not input(f"{fields['wait']['question']} [y/N] ").strip().lower().startswith("y"):
        return None
    if declarations := fields["wait"].get("fields"):
        return ask_for_values(parse_params(declarations, []))
    awaited = [*map(_wait_for_file, builder.build_task_fields().get("awaits", ()))]
    return {"time": datetime.now(UTC), "awaited": awaited}


def _run_command(command: str, builder: FieldBuilder) -> Any:
    fields = {
        name: value
        for name, value in builder.build_job_fields({}).items()
        if name in ("inputs", "outputs", "env", "resources")
    }
    task = {**fields, "shell": builder.build_script(command), "cache": False}
    definition = WorkflowDefinition.parse({"workflow": "shell", "tasks": {"shell": task}})
    plan = definition.plan({}, run=RunAttributes(RunId("0" * 16), "local")).tasks[0]
    spec = resolve_spec(plan.spec, {}) if plan.is_unresolved else plan.spec
    outputs = builder.get_files("outputs") or None
    for path in iter_leaves(outputs):
        Path(os.path.dirname(path.partition("*")[0])).mkdir(parents=True, exist_ok=True)  # noqa: PTH120
    with tempfile.TemporaryDirectory() as directory:
        result = Path(directory, "output.json")
        env = {**os.environ, **spec.get("env", {}), "WARRENER_OUTPUT": str(result)}
        if code := subprocess.run(spec["argv"], env=env, check=False).returncode:  # noqa: S603 - the user's own command
            raise subprocess.CalledProcessError(code, command)
        if outputs is not None:
            return map_leaves(expand_patterns(outputs, _match_files), Path)
        return json.loads(result.read_bytes()) if result.exists() else {"exit_code": 0}


def _match_files(pattern: str) -> list[str]:
    return match_source_paths(Path(), pattern)


def _wait_for_file(condition: Mapping[str, Json]) -> Json:
    if "file" not in condition:
        raise ValueError("outside a run, a workflow can wait only for a File")
    until_s = time.monotonic() + _to_seconds(condition.get("timeout", float("inf")))
    while not (files := sorted(_match_files(condition["file"]))):
        if time.monotonic() > until_s:
            raise TimeoutError(f"{condition['file']} has not appeared")
        time.sleep(_POLL_INTERVAL_S)
    return {"files": files}


def _to_seconds(duration: str | float) -> float:
    return parse_duration(duration).total_seconds() if isinstance(duration, str) else duration
