"""Works out from a task's spec which paths it may use."""

from __future__ import annotations

from collections.abc import Mapping

from pydantic import ValidationError

from warrener.core.shell_and_paths import normalize_path
from warrener.files import patterns
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import has_scheme
from warrener.model.task_kinds import TaskKind
from warrener.workflows.job_inputs import list_job_words
from warrener.workflows.spec.task_kinds import JobSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.gateway.dry_run.predictions import ANY_FILE


def may_overlap(first: str, second: str) -> bool:
    """Return whether two paths or patterns may refer to the same file, or one may be inside the other."""
    return ANY_FILE in (first, second) or patterns.may_overlap(first, second)


def list_read_paths(kind: TaskKind, body: Mapping[str, Json]) -> list[str]:
    """Return the paths and patterns that a task may read. `body` is its rendered spec."""
    if kind is not TaskKind.JOB:
        return []
    try:
        job = JobSpec.model_validate(body)
    except ValidationError:
        return [ANY_FILE]
    if not job.inputs and not job.prefers_project_dir:
        return [ANY_FILE]
    named = {normalize_path(word.text) for word in list_job_words(job) if word.use == "read" and not word.is_fragment}
    return [*job.inputs, *sorted(name for name in named.difference(job.outputs) if name.strip("*./"))]


def list_written_paths(kind: TaskKind, template: Mapping[str, Json], body: Mapping[str, Json] | None) -> list[str]:
    """Return the paths and patterns that a task may write. `body` is its rendered spec."""
    if kind is TaskKind.STAGE:
        targets = [ANY_FILE] if body is None else [item["to"] for item in body["items"]]
        return [target.removesuffix("/") for target in targets if not has_scheme(target)]
    if kind is TaskKind.JOB and not any(map(template.get, ("outputs", "function"))):
        return [ANY_FILE]
    outputs = (body or template).get("outputs", ()) if kind is TaskKind.JOB else ()
    return [ANY_FILE if body is None and TEMPLATE_OPEN in path else path for path in outputs]
