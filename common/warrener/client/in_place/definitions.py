"""Says which workflows run in place, and gives their definitions the directory on the host."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from pathlib import Path

from warrener.client.remote.locations import find_location
from warrener.config.config_file import load_configuration
from warrener.core.errors import InvalidWorkflowError
from warrener.core.shell_and_paths import is_url
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.definition import WorkflowDefinition


def needs_project_directory(definition: WorkflowDefinition) -> bool:
    """Return whether a workflow runs in place if its server is on another host."""
    fields = definition.definition
    if "directory_inode" not in fields:  # It has no directory, or names one on the host itself.
        return False
    return bool(fields.get("selection", {}).get("touch")) or any(
        task.kind is TaskKind.JOB and task.spec.get("workdir") == "project" for task in definition.task_templates
    )


def is_checked_on_host(definition: WorkflowDefinition) -> bool:
    """Return whether the settings make a workflow run in place, so that only the host knows which inputs exist."""
    if not needs_project_directory(definition):
        return False
    directory = Path(str(definition.directory))
    location = find_location(load_configuration(directory), directory)
    return location is not None and bool(location.host)


def find_relative_directory(directory: str | None, project: str) -> str | None:
    """Return where a directory lies in a project, which is `.` for the project itself, or None if it lies outside."""
    if directory is None or not Path(posixpath.normpath(directory)).is_relative_to(project):
        return None
    return posixpath.relpath(directory, project)


def locate_on_host(definition: WorkflowDefinition, project: Path, remote_project: str) -> str:
    """Return the workflow's directory on the host. Raise `InvalidWorkflowError` if it leaves the project."""
    relative = find_relative_directory(definition.directory, str(project))
    if relative is None:
        problem = f"directory: {definition.directory} is outside {project}, and --on sends only that to the host"
        raise InvalidWorkflowError([f"{problem}; move the workflow's file up, or name an absolute path on the host"])
    publish = definition.definition.get("publish")
    to = str(publish.get("to", "")) if isinstance(publish, dict) else ""
    if not is_url(to) and posixpath.normpath(posixpath.join(relative, to)).partition("/")[0] == "..":
        problem = f"publish: {to} is outside {project}, so the results could not come back from the host"
        raise InvalidWorkflowError([f"{problem}; use a path inside it, or an absolute path on the host"])
    return posixpath.normpath(posixpath.join(remote_project, relative))


def move_to_host(definition: WorkflowDefinition, directory: str, source_paths: Iterable[str]) -> dict[str, Json]:
    """Return the definition to submit, given its directory on the host and the `source_paths` that were found there."""
    fields = {name: value for name, value in definition.definition.items() if name != "directory_inode"}
    sources = [] if fields.get("code") else sorted({*fields.get("source_paths", ()), *source_paths})
    fields |= {"directory": directory, "client_directory": definition.directory}
    return fields | ({"source_paths": sources} if sources else {})
