"""Traces a workflow function, and builds and validates its whole definition."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from warrener.client.function_packages import build_function_package, find_project_root
from warrener.client.tracing.blind_spots import GlobalsSnapshot, watch_operands
from warrener.client.tracing.errors import convert_user_error, get_code, locate_function
from warrener.client.tracing.parameters import WorkflowParameter, list_parameters
from warrener.client.tracing.pending import Pending, get_main_type
from warrener.client.tracing.placeholders import UsageError, iter_fields
from warrener.client.tracing.task_fields import ARGUMENT_NAMES, as_list, describe, drop_empty, to_json
from warrener.client.tracing.tracer import TracedTask, WorkflowTracer
from warrener.client.uploads import Upload
from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import JsonPath, ValidationProblem, format_path, format_problems, suggest_name
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.sdk.decorators import ACTIVE_TRACER, WorkflowFunction
from warrener.workflows.loader import inline_software_files
from warrener.workflows.spec.params import ParamSpec, parse_params, resolve_params


@dataclass(frozen=True)
class CompiledWorkflow:
    """The definition of a traced workflow, which has not been validated yet."""

    definition: dict[str, Json]
    package: Upload | None
    """The code of its functions. It is None if the workflow has only shell commands."""
    params: dict[str, Json]
    """The parameter values with which it was traced, including the defaults."""
    locate: Callable[[JsonPath], str]
    """Returns the line of the user's code from which a field of the definition comes."""
    functions: dict[str, Callable[..., Any]]
    """The function of each task that has one."""


class WorkflowCompiler:
    """Compiles one workflow function. Every method raises `InvalidWorkflowError` with the line of the problem."""

    def __init__(self, workflow: WorkflowFunction[..., Any]) -> None:
        self._workflow, self._settings = workflow, workflow.settings
        self._location, self._filename = locate_function(workflow.function), get_code(workflow.function).co_filename
        self._parameters = list_parameters(workflow.function)
        self._declarations = self._convert_each(self._parameters, lambda parameter, _: parameter.declare())

    @property
    def file(self) -> Path | None:
        """The file that defines the workflow, or None in a notebook or the REPL."""
        namespace = inspect.unwrap(self._workflow.function).__globals__
        return Path(file).absolute() if (file := namespace.get("__file__")) and Path(file).is_file() else None

    @property
    def directory(self) -> Path:
        """The workflow's directory."""
        return find_project_root(self.file)

    def declare_params(self) -> dict[str, ParamSpec]:
        """Return the parameters that the signature declares."""
        problems: list[ValidationProblem] = []
        declared = parse_params(self._declarations, problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems, lambda path: f"{self._location}: {format_path(path)}"))
        return declared

    def to_params(self, values: Mapping[str, Any]) -> dict[str, Json]:
        """Convert Python values to parameter values. Unknown names are kept, and reported by `compile`."""
        known = {name: value for name, value in values.items() if name in self._parameters}
        return {**values, **self._convert_each(known, WorkflowParameter.to_json)}

    def compile(self, params: Mapping[str, Json] | None) -> CompiledWorkflow:
        """Trace the workflow for one run with these parameter values, or for any run if `params` is None."""
        tracer = WorkflowTracer(self._filename, self._settings.get("defaults") or {})
        with self._locate_errors():
            header = self._build_header()
            triggers = drop_empty({"schedule": self._build_schedule(), "on": self._build_dataset_trigger()})
        if params is None:
            values = {}
            arguments = {name: tracer.create_parameter(name, one.hint) for name, one in self._parameters.items()}
            header |= drop_empty({"params": self._declarations, **triggers})
        else:
            values = resolve_params(self.declare_params(), self.to_params(params))
            arguments = self._convert_each(values, WorkflowParameter.from_json)
            # The tasks contain these values, so the definition must reject others, such as those of a later update.
            header |= drop_empty({"params": {name: {"choices": [value]} for name, value in values.items()}})
        tasks, returns = self._trace(tracer, arguments)
        package = self._add_code(tasks, tracer)
        definition = {
            **header,
            **drop_empty({"code": package and package.code, "groups": tracer.groups}),
            "tasks": {name: task.fields for name, task in tasks.items()},
            **({} if returns is None else {"returns": returns}),
        }
        problems, directory = list[ValidationProblem](), self.directory
        definition = inline_software_files(definition, ConfinedFileReader(directory), problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems, lambda path: self._locate(tasks, path)))
        functions = {name: task.function for name, task in tasks.items() if task.function is not None}
        return CompiledWorkflow(definition, package, values, lambda path: self._locate(tasks, path), functions)

    def _trace(self, tracer: WorkflowTracer, arguments: dict[str, Any]) -> tuple[dict[str, TracedTask], Json]:
        """Run the workflow function, and return its tasks and its encoded return value."""
        function = self._workflow.function
        call = inspect.signature(function).bind_partial()
        call.arguments.update(arguments)
        snapshot = GlobalsSnapshot(inspect.unwrap(function).__globals__)
        token = ACTIVE_TRACER.set(tracer)
        try:
            with watch_operands(self._filename):
                tracer.is_in_user_code = True
                try:
                    result = function(*call.args, **call.kwargs)
                finally:
                    tracer.is_in_user_code = False
        except InvalidWorkflowError as error:
            raise (tracer.error or error).with_traceback(None) from None
        except Exception as error:  # noqa: BLE001 - the user's code can raise anything
            raise (tracer.error or convert_user_error(error, self._filename)).with_traceback(None) from None
        finally:
            ACTIVE_TRACER.reset(token)
        if tracer.error is not None:
            raise tracer.error.with_traceback(None)
        with self._locate_errors():
            returned: list[Pending] = []
            returns = tracer.encode(result, returned, "the return value")
            if not (tasks := tracer.list_needed_tasks(returned)):
                raise UsageError("the workflow calls no task; decorate the functions that do the work with @task")
            if changed := snapshot.find_changed(_list_functions(tasks)) or tracer.closures.find_changed():
                raise UsageError(
                    f"the workflow changes the variable {changed[1]}, but the task {changed[0].__name__} runs in "
                    "another process and would not see the same value; pass the value as an argument"
                )
        return tasks, returns

    def _add_code(self, tasks: Mapping[str, TracedTask], tracer: WorkflowTracer) -> Upload | None:
        functions = _list_functions(tasks)
        if not functions and not tracer.constants.files:
            return None
        packaged = build_function_package(functions, tracer.constants, entry=self.file, directory=self.directory)
        job_fields = {function: packaged.get_job_fields(function) for function in functions}
        for task in tasks.values():
            if task.function is not None:
                task.fields.update(job_fields[task.function] | task.fields)
        return packaged.package

    def _build_header(self) -> dict[str, Json]:
        concurrency = self._settings.get("concurrency")
        return drop_empty({
            "workflow": self._workflow.name,
            "description": describe(self._workflow),
            "publish": to_json(self._settings.get("publish")),
            "concurrency": None if concurrency is None else {"key": self._workflow.name, "max": concurrency},
            "max_parallel": self._settings.get("max_parallel"),
            "notify": to_json(self._settings.get("notify")),
            "on_failure": self._settings.get("on_failure"),
        })  # fmt: skip

    def _build_schedule(self) -> dict[str, Json] | None:
        schedule, name = self._settings.get("schedule"), self._settings.get("logical_date")
        if schedule is None:
            for option in ("logical_date", "zone"):
                if self._settings.get(option) is not None:
                    raise UsageError(f'{option} requires a schedule, such as schedule="0 2 * * *"')
            return None
        kind = "every" if isinstance(schedule, timedelta) else "cron"
        fields: dict[str, Json] = to_json(schedule if isinstance(schedule, Mapping) else {kind: schedule})
        if name is not None:
            is_time = self._get_type(name, "logical_date") is datetime
            fields["params"] = {
                **fields.get("params", {}),
                name: "{{ logical }}" if is_time else "{{ logical | date }}",
            }
        return fields | drop_empty({"zone": self._settings.get("zone")})

    def _build_dataset_trigger(self) -> dict[str, Json] | None:
        patterns, all_params = [], []
        for path in as_list(self._settings.get("on")):
            dataset, *segments = path.split("/")
            params = {}
            for n, segment in enumerate(segments):
                match [*iter_fields(segment)]:
                    case [("", str(name), "")]:
                        convert = {int: " | int", float: " | float"}.get(self._get_type(name, "on"), "")
                        params[name], segments[n] = f"{{{{ announcement.segments[{n}]{convert} }}}}", "*"
                    case fields if any(name is not None for _, name, _ in fields):
                        raise UsageError('on: a placeholder must be a whole segment, as in "sales/{day}"')
            patterns.append("/".join([dataset, *segments]))
            all_params.append(params)
        if any(params != all_params[0] for params in all_params):
            raise UsageError("on: all data sets must have the same placeholders in the same segments")
        return drop_empty({"datasets": patterns, "params": all_params[0]}) if patterns else None

    def _get_type(self, name: str, option: str) -> Any:
        if name not in self._parameters:
            raise UsageError(f"{option}: the workflow has no parameter {name!r}{suggest_name(name, self._parameters)}")
        return get_main_type(self._parameters[name].hint)

    def _convert_each(
        self, values: Mapping[str, Any], convert: Callable[[WorkflowParameter, Any], Any]
    ) -> dict[str, Any]:
        converted, problems = {}, []
        for name, value in values.items():
            try:
                converted[name] = convert(self._parameters[name], value)
            except ValueError as error:
                problems.append(f"{self._location}: parameter {name}: {error}")
        if problems:
            raise InvalidWorkflowError(problems)
        return converted

    @contextmanager
    def _locate_errors(self) -> Iterator[None]:
        try:
            yield
        except UsageError as error:
            raise InvalidWorkflowError([f"{self._location}: {self._workflow.__name__}: {error}"]) from None

    def _locate(self, tasks: Mapping[str, TracedTask], path: JsonPath) -> str:
        """Format a field of the definition as the line of its call and the name of its option."""
        match path:
            case ("tasks", str(name), *rest) if name in tasks:
                field = next((str(part) for part in rest if part != "resources"), "")
                option = ARGUMENT_NAMES.get(field, field)
                return ": ".join(filter(None, (tasks[name].location, name, option)))
            case (str(name), *rest):
                return f"{self._location}: {format_path(('name' if name == 'workflow' else name, *rest))}"
        return self._location


def _list_functions(tasks: Mapping[str, TracedTask]) -> list[Callable[..., Any]]:
    return [*dict.fromkeys(task.function for task in tasks.values() if task.function is not None)]
