"""Loads a workflow from a file, together with everything that a run of it needs."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from warrener.core.errors import InvalidSettingsError, InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import ValidationProblem, format_problems
from warrener.fs.python_projects import is_snakefile
from warrener.packaging.uploads import Upload
from warrener.sdk.decorators import WorkflowFunction
from warrener.workflows.loader import load_workflow, set_directory
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.secret_params import find_driver
from warrener.workflows.sources import find_missing_inputs
from warrener.workflows.spec.params import ParamSpec
from warrener.workflows.spec.value_types import ValueType

if TYPE_CHECKING:
    from warrener.packaging.python_definitions import CallerOptions

PYTHON_SUFFIX = ".py"

ParamsReader = Callable[[Mapping[str, ParamSpec]], Mapping[str, Json]]
"""Returns the parameter values of a run, given the parameters that the workflow declares."""
Selector = Callable[[WorkflowDefinition, Mapping[str, Json]], WorkflowDefinition]
"""Returns the part of a workflow that is to be run with some parameters."""
DefinitionCheck = Callable[[WorkflowDefinition], Iterable[ValidationProblem]]


@dataclass(frozen=True)
class LoadedWorkflow:
    """A validated workflow that is ready to be submitted or deployed."""

    definition: WorkflowDefinition
    package: Upload | None
    """The code that the definition refers to. `Client.upload_workflow` uploads it."""
    directory: Path
    """The absolute path of the workflow's directory."""
    params: Mapping[str, Json]
    """The parameter values to submit with the definition."""
    function: WorkflowFunction[..., Any] | None = None
    """The decorated function of a Python workflow."""
    work: Json = None
    """What identifies the work of the definition, if its digest does not; see `PythonDefinition.work`."""
    project: Path | None = None
    """The root of its project, if that is not to be looked for from `directory`."""
    local_tasks: tuple[str, ...] = ()
    """The lines of a Python workflow's decorators that have `target="local"`."""
    configuration: tuple[Json, ...] = ()
    """The files from which its values have come; see `warrener.workflows.configuration_files`."""
    value_types: frozenset[ValueType] = frozenset()
    """The notes about `params`, which become part of the definition."""
    state_key: str = field(default="", repr=False)
    """The key of the state that its package has, if it has any."""


def load_workflow_file(
    path: Path,
    name: str | None = None,
    *,
    read_params: ParamsReader | None = None,
    check: DefinitionCheck = lambda _: (),
    overrides: Mapping[str, Json] | None = None,
    code: Upload | None = None,
    is_remote: bool = False,
    select: Selector | None = None,
    has_python_values: bool = False,
) -> LoadedWorkflow:
    """Load and validate one workflow from a file.

    Args:
        path: A YAML or Python file.
        name: The name of the workflow. It may be omitted if the file defines only one.
        read_params: Supplies the parameter values if the workflow is loaded for a single run. The run's inputs must
            then exist.
        check: An additional check, which is applied only if the workflow is otherwise valid.
        overrides: Values that replace top-level fields of the workflow.
        code: The upload that `overrides` refers to, whose files can be inputs.
        is_remote: Whether jobs run on another host, where absolute paths may exist that do not exist here.
        select: Reduces a YAML workflow for a run, before its inputs are checked.
        has_python_values: Whether a program gives the parameter values. It may set those that have no form as text.

    Raises:
        InvalidWorkflowError: If the file cannot be read, or the workflow is missing or invalid.
    """
    if path.is_dir():
        raise InvalidWorkflowError([f"{path}: is a directory; specify a workflow file"])
    if is_snakefile(path):
        message = (
            f"{path}: is a Snakemake workflow, which only `warrener run` takes. To deploy or submit it, call "
            "run_snakefile in a Python workflow; see docs/how-to/run-snakemake.md"
        )
        raise InvalidWorkflowError([message])
    if path.suffix == PYTHON_SUFFIX:
        workflow = find_python_workflow(path, name)
        with redirect_stdout(sys.stderr):
            return load_python_workflow(
                workflow, read_params=read_params, check=check, overrides=overrides, is_remote=is_remote,
                has_python_values=has_python_values,
            )  # fmt: skip
    params: dict[str, Json] = {}
    selected: WorkflowDefinition | None = None

    def check_run(definition: WorkflowDefinition) -> list[ValidationProblem]:
        nonlocal selected
        if read_params is None or name not in (None, definition.name):
            return list(check(definition))
        params.update(read_params(definition.params))
        selected = definition if select is None else select(definition, params)
        return [*check(definition), *check_inputs(selected, params, code.paths if code else (), is_remote=is_remote)]

    config_paths: list[str] = []
    definition = load_workflow(path, check=check_run, overrides=overrides, on_config=config_paths.extend)
    if name not in (None, definition.name):
        raise InvalidWorkflowError([f"{path}: there is no workflow {name!r}; the file defines {definition.name}"])
    configuration = ({"paths": config_paths},) if config_paths else ()
    return LoadedWorkflow(selected or definition, None, path.absolute().parent, params, configuration=configuration)


def check_inputs(
    definition: WorkflowDefinition,
    params: Mapping[str, Json] | None,
    uploaded: Collection[str] = (),
    *,
    is_remote: bool,
) -> list[ValidationProblem]:
    """Return the result of `find_missing_inputs` for the server that the settings name."""
    if problems := find_missing_inputs(definition, params, uploaded, is_remote=is_remote):
        from warrener.client.in_place.definitions import is_checked_on_host
        from warrener.client.local_server import is_gateway_configured
        from warrener.config.config_file import load_configuration

        with suppress(InvalidSettingsError):
            if is_checked_on_host(definition):
                return []
            if is_gateway_configured(load_configuration(Path(definition.directory or "."))):
                return find_missing_inputs(definition, params, uploaded, is_remote=is_remote, has_gateway=True)
    return problems


def split_workflow_name(file: Path | str) -> tuple[Path, str | None]:
    """Split `FILE:NAME` into the file and the name of a workflow. The name is None if there is only a file.

    `FILE` can also be the name of a module, such as `shop.flows`.
    """
    path, _, name = str(file).rpartition(":")
    if (
        name
        and all(map(str.isidentifier, path.split(".")))
        and not (path.endswith((PYTHON_SUFFIX, ".yaml", ".yml")) or Path(path).is_file())
    ):
        from warrener.packaging.python_files import find_module_file

        path = str(find_module_file(path) or path)
    has_name = bool(name) and not Path(file).exists() and (path.endswith(PYTHON_SUFFIX) or Path(path).is_file())
    return (Path(path), name) if has_name else (Path(file), None)


def find_python_workflow(path: Path, name: str | None = None) -> WorkflowFunction[..., Any]:
    """Like `find_python_workflows`, but several workflows are an error too."""
    first, *others = find_python_workflows(path, name)
    if others:
        names = ", ".join(workflow.name for workflow in (first, *others))
        raise InvalidWorkflowError([f"{path}: the file defines {names}; choose one, as in {path}:{others[-1].name}"])
    return first


def find_python_workflows(path: Path, name: str | None = None) -> list[WorkflowFunction[..., Any]]:
    """Import a Python file, and return its workflows, or the one with this name.

    Raises:
        InvalidWorkflowError: If the file cannot be imported, or has no such workflow.
    """
    from warrener.packaging.python_files import list_workflows, select_workflows

    with redirect_stdout(sys.stderr):  # What the file prints must not end up in the JSON output of a command.
        return select_workflows(path, list_workflows(path), name)


def load_python_workflow(
    workflow: WorkflowFunction[..., Any],
    *,
    read_params: ParamsReader | None = None,
    check: DefinitionCheck = lambda _: (),
    overrides: Mapping[str, Json] | None = None,
    is_remote: bool = False,
    caller: CallerOptions | None = None,
    has_python_values: bool = False,
) -> LoadedWorkflow:
    """Load and validate a decorated workflow. The keyword arguments are those of `load_workflow_file`.

    With `caller`, the workflow starts with the state of this process, and the values are Python's. A mapping then
    replaces its parameter's default, as in a call. Otherwise the two are merged.

    Raises:
        InvalidWorkflowError: If the workflow or its parameters are invalid. Each problem has its file and line.
    """
    from warrener.packaging.python_definitions import DefinitionBuilder

    builder = DefinitionBuilder(workflow)
    overrides = dict(overrides or {})
    arguments = None if read_params is None else read_params(builder.declare_nested_params())
    if arguments is not None and caller is None:
        if not has_python_values:
            builder.check_declared(arguments)
        arguments = builder.merge_defaults(arguments)
    built = builder.build(arguments, is_remote=is_remote, caller=caller)
    if overrides.pop("code", None) and "directory" not in overrides:
        raise InvalidWorkflowError([f"{builder.locate(())}: the code of tasks is packaged automatically; omit --dir"])
    directory = caller.directory if caller and caller.directory else builder.directory
    has_directory = built.package is not None and "directory" not in overrides
    fields = set_directory(built.definition, directory) if has_directory else built.definition
    definition = WorkflowDefinition.parse({**fields, **overrides}, locate=builder.locate)
    missing = [] if read_params is None else check_inputs(definition, built.params, is_remote=is_remote)
    if problems := [*check(definition), *missing]:
        raise InvalidWorkflowError(format_problems(problems, builder.locate))
    return LoadedWorkflow(
        definition, built.package, directory, built.params, workflow, built.work, builder.directory, built.local_tasks,
        state_key=caller.key if caller else "",
    )  # fmt: skip


def load_built_in_workflow(
    workflow: WorkflowFunction[..., Any],
    directory: Path,
    arguments: Mapping[str, Any],
    overrides: Mapping[str, Json],
    *,
    is_remote: bool,
) -> LoadedWorkflow:
    """Load a workflow of the SDK for a run in a user's directory. `overrides` replace its top-level fields."""
    from warrener.packaging.python_definitions import DefinitionBuilder

    built = DefinitionBuilder(workflow, directory).build(arguments, is_remote=is_remote)
    definition = WorkflowDefinition.parse({**set_directory(built.definition, directory), **overrides})
    return LoadedWorkflow(definition, built.package, directory, built.params, workflow, project=directory)


def has_driver(definition: Mapping[str, Json]) -> bool:
    """Return whether a definition is that of a Python workflow."""
    return find_driver(definition) is not None
