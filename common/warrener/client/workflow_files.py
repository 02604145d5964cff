"""Loads a workflow from a file, together with everything that a run of it needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import ValidationProblem
from warrener.fs.code_package import CodePackage
from warrener.workflow.loader import load_workflow
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.sources import find_missing_inputs
from warrener.workflow.spec.params import ParamSpec

ParamsReader = Callable[[Mapping[str, ParamSpec]], Mapping[str, Json]]
"""Returns the parameter values of a run, given the parameters that the workflow declares."""
DefinitionCheck = Callable[[WorkflowDefinition], Iterable[ValidationProblem]]


@dataclass(frozen=True)
class LoadedWorkflow:
    """A validated workflow that is ready to be submitted or deployed."""

    definition: WorkflowDefinition
    package: CodePackage | None
    """The code that the definition refers to. It must be uploaded before the workflow is submitted."""
    directory: Path
    """The absolute path of the workflow's directory."""
    params: Mapping[str, Json]
    """The parameter values to submit with the definition."""


def load_workflow_file(
    path: Path,
    name: str | None = None,
    *,
    read_params: ParamsReader | None = None,
    check: DefinitionCheck = lambda _: (),
    overrides: Mapping[str, Json] | None = None,
    code: CodePackage | None = None,
) -> LoadedWorkflow:
    """Load and validate one workflow from a file.

    Args:
        path: The workflow file.
        name: The name of the workflow. It may be omitted if the file defines only one.
        read_params: Supplies the parameter values if the workflow is loaded for a single run. The tasks of a Python
            workflow can depend on these values, so they are read while it is loaded. The run's inputs must then exist.
        check: An additional check, which is applied only if the workflow is otherwise valid.
        overrides: Values that replace top-level fields of the workflow.
        code: The code package that `overrides` refers to, whose files can be inputs.

    Raises:
        InvalidWorkflowError: If the file cannot be read, or the workflow is missing or invalid.
    """
    if path.is_dir():
        raise InvalidWorkflowError([f"{path}: is a directory; specify a workflow file"])
    params: dict[str, Json] = {}

    def check_run(definition: WorkflowDefinition) -> list[ValidationProblem]:
        if read_params is None or name not in (None, definition.name):
            return list(check(definition))
        params.update(read_params(definition.params))
        return [*check(definition), *find_missing_inputs(definition, params, code)]

    definition = load_workflow(path, check=check_run, overrides=overrides)
    if name not in (None, definition.name):
        raise InvalidWorkflowError([f"{path}: there is no workflow {name!r}; the file defines {definition.name}"])
    return LoadedWorkflow(definition, None, path.absolute().parent, params)
