"""Stops a command that would give a Python workflow other files than `python FILE` does in the same directory."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from warrener.core.errors import InvalidRequestError

if TYPE_CHECKING:
    from warrener.sdk.decorators import WorkflowFunction


def check_working_directory(
    workflow: WorkflowFunction[..., Any] | None, params: Mapping[str, Any], command: str, file: str
) -> None:
    """Raise `InvalidRequestError` if this is a subdirectory of a workflow's project, and that may matter.

    Args:
        workflow: The workflow, if it is written in Python.
        params: The parameters that the command has got.
        command: The name of the command, such as `run`.
        file: Its argument that names the workflow.
    """
    if workflow is None:
        return
    from warrener.packaging.function_packages import list_local_modules
    from warrener.packaging.python_definitions import DefinitionBuilder

    builder = DefinitionBuilder(workflow)
    here = Path.cwd()
    root = builder.directory.resolve()
    if builder.file is None or root not in here.parents:
        return
    from warrener.packaging.python_parameters import list_parameters
    from warrener_services.cli.relative_paths import find_relative_path

    arguments = dict(params)
    for name, parameter in list_parameters(workflow.function).items():
        with suppress(KeyError, ValueError):  # A sweep sets further parameters. An invalid value has its own error.
            arguments[name] = parameter.from_json(params[name])
    if not (place := find_relative_path(list_local_modules(builder.file), arguments, [here, root])):
        return
    path = builder.file.resolve()
    from_root = os.path.relpath(path, root) + (f":{workflow.__name__}" if ":" in file else "")
    to_work_here = f"call {workflow.__name__}.run() in a program, and start that here with `python`"
    if here in path.parents:
        to_work_here = f"touch warrener.toml && warrener {command} {shlex.quote(file)}\n    or {to_work_here}"
    raise InvalidRequestError(
        f"{place} may use a relative path, and `warrener {command}` works in the project's root, {root}, whereas "
        "`python` works in the current directory. Choose one, and keep your other options:\n"
        f"  To work here: {to_work_here}\n"
        f"  To work in the root: cd {shlex.quote(os.path.relpath(root))} && warrener {command} {shlex.quote(from_root)}"
    )
