"""Decides which jobs of a run get the environment of the project's lock file, and adds it to the definition.

A job that can see the user's own environment uses that. Every other job that names no software gets the lock file.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.validation_messages import format_path
from warrener.fs.confined_reader import UnreadableFileError
from warrener.fs.project_environment import UV_LOCK, find_environment_root, find_local_environment
from warrener.model.package_changes import describe_package_change
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.software import ENVIRONMENT_FIELDS, PROJECT_ENVIRONMENT_FIELD

if TYPE_CHECKING:
    from warrener.client.local_server import LocalServerSession
    from warrener.client.workflow_files import LoadedWorkflow


def add_project_environment(
    workflow: LoadedWorkflow, find_session: Callable[[], LocalServerSession | None], target: str | None
) -> LoadedWorkflow:
    """Return a workflow with the environment of its project's lock file, if one of its jobs may need that.

    Args:
        workflow: The workflow.
        find_session: Returns the session with the user's own server, or None for a shared one.
        target: The name of the run's target, unless that is the server's default.

    Raises:
        InvalidWorkflowError: If the lock file is invalid or out of date.
    """
    fields = workflow.definition.definition
    root = find_environment_root(workflow.directory)
    if root is None or not fields.get("defaults", {}).keys().isdisjoint(ENVIRONMENT_FIELDS):
        return workflow
    from warrener.workflows.lock_files import find_lock_file, is_venv_synchronized, read_lock_file

    if (lock_file := find_lock_file(root)) is None:
        return workflow
    session = find_session()
    own = ""
    if session is not None:
        is_called = workflow.work is not None  # Its functions then use the Python of the calling program.
        own = find_local_environment(workflow.directory) or (sys.prefix if is_called else "")
    try:
        has_venv = lock_file.name == UV_LOCK and own and Path(own).parent == root
        if has_venv and not is_venv_synchronized(root, workflow.directory):
            warnings.warn(f"{own} does not have the packages of {UV_LOCK}; to get them, run `uv sync`", stacklevel=1)
        if own and session is not None and not session.get_target_address(target).has_own_files:
            return workflow
        locked = read_lock_file(lock_file, workflow.directory, builds_local=workflow.function is None)
    except UnreadableFileError as error:
        raise InvalidWorkflowError([str(error)]) from None
    environment = {**locked.fields, "locked_versions": locked.versions, "includes_local": not own}
    definition = WorkflowDefinition.parse(
        {**fields, PROJECT_ENVIRONMENT_FIELD: environment}, locate=lambda path: f"{lock_file}: {format_path(path)}"
    )
    return replace(workflow, definition=definition)


def describe_lock_change(earlier: Mapping[str, str], directory: Path) -> str:
    """Say which packages of a run's lock file have been changed or removed since its submission, if any.

    Args:
        earlier: The `locked_versions` of the run's definition.
        directory: The workflow's directory.

    Raises:
        InvalidWorkflowError: If the lock file is invalid or out of date.
    """
    if not earlier or (root := find_environment_root(directory)) is None:
        return ""
    from warrener.workflows.lock_files import find_lock_file, read_lock_file

    if (lock_file := find_lock_file(root)) is None:
        return ""
    try:
        versions = read_lock_file(lock_file, directory, builds_local=False).versions
        if not earlier.keys() <= versions.keys():  # The run may have got the project's own packages too.
            versions = read_lock_file(lock_file, directory, builds_local=True).versions
    except UnreadableFileError as error:
        raise InvalidWorkflowError([str(error)]) from None
    return describe_package_change(earlier, versions)
