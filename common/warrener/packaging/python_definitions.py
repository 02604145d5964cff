"""Builds the definition of a Python workflow from its signature and its decorator, without calling the function.

The definition has a single task, the driver, which executes the function on a worker. See
`warrener.sdk.workflow_function.driver`.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.files.manifest import FUNCTIONS_DIR, VARIABLES_DIR
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    find_non_json,
    format_path,
    format_problems,
    suggest_name,
)
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.fs.project_environment import find_project_python
from warrener.fs.python_projects import find_project_root
from warrener.model.task_queues import LOCAL_TARGET
from warrener.packaging.code_versions import find_changed_modules
from warrener.packaging.function_packages import FunctionPackage
from warrener.packaging.python_parameters import (
    WorkflowParameter,
    list_computed_defaults,
    list_parameters,
)
from warrener.packaging.uploads import Upload
from warrener.packaging.user_code import locate_function
from warrener.sdk.caller.random_streams import draw_seeds
from warrener.sdk.caller.state import Baseline, Caller, ImportValues
from warrener.sdk.conversion import describe_type, get_module_name
from warrener.sdk.decorators import WorkflowFunction
from warrener.sdk.django_sites import list_site_modules
from warrener.sdk.encoding import DEFAULT_PATH, STATE_ARGUMENT, TAG, VALUE, SerializationError, has_pickle
from warrener.sdk.job_protocol import COMMAND_LINE_FILE
from warrener.sdk.storage import ConstantStore, build_reference
from warrener.sdk.values.parameter_types import get_main_type
from warrener.sdk.values.serialization import INLINE_ITEM_BYTES, Encoder
from warrener.sdk.workflow_function.call_names import DRIVER_TASK
from warrener.sdk.workflow_function.task_fields import (
    ENVIRONMENT_OPTIONS,
    FieldBuilder,
    apply_defaults,
    as_list,
    describe,
    drop_empty,
    get_software_key,
    iter_fields,
    quote,
    to_json,
)
from warrener.workflows.loader import inline_software_files
from warrener.workflows.param_layers import as_replacement
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.params import (
    OTHER_FIELDS,
    ParamSpec,
    fill_defaults,
    parse_params,
    resolve_params,
    to_exact_layer,
    validate_layer,
)

_TURN_FIELDS = {
    "cache": False,
    "expected_duration": 0.1,
    "retries": {"count": 3, "delay": 0, "on": ["exit"]},  # Its process may be killed in the middle of a turn.
}
_DRIVER_FIELDS = {"is_workflow_function": True, "target": LOCAL_TARGET, **_TURN_FIELDS}
_PLACEHOLDER_OPTIONS = ("inputs", "outputs", "awaits", "produces", "limits", "cache", "needs")
"""The options that cannot be checked without the arguments of a call."""


class RunState(NamedTuple):
    """What a workflow function gets from the program that starts it.

    Attributes:
        arguments: The hidden arguments of the function.
        modules: The modules that the values in them need.
        identity: What distinguishes them from those of other work. Seeds and timestamps do not.
    """

    arguments: dict[str, Json]
    modules: frozenset[str]
    identity: Json


def capture_run_state(
    workflow: WorkflowFunction[..., Any], constants: ConstantStore, imports_dir: Path | None, key: str
) -> RunState:
    """Capture the state of this process, and add its values and the command line to `constants`.

    Args:
        workflow: The workflow to run.
        constants: The values of its code package.
        imports_dir: A private directory that exists until the run has started, for the values of this import.
        key: Encrypts the values.

    Raises:
        SerializationError: If a variable has changed since the import, but cannot be sent.
    """

    def store(data: bytes) -> Json:
        digest = hashlib.sha256(data).hexdigest()
        constants.files[f"{VARIABLES_DIR}/{digest}".removeprefix(f"{FUNCTIONS_DIR}/")] = data
        return build_reference(digest, "bytes")

    baseline = workflow.baseline or Baseline(str(Path.cwd()), is_complete=False)
    caller = Caller(baseline, store, ImportValues(str(imports_dir)) if imports_dir else None, key)
    hidden = caller.capture(workflow.function)
    state = hidden.setdefault(STATE_ARGUMENT, {})
    state["seeds"] = draw_seeds()
    constants.files[COMMAND_LINE_FILE] = caller.encrypt(sys.argv, "the command line")
    names = (code.__name__ if isinstance(code, ModuleType) else getattr(code, "__module__", "") for code in caller.code)
    modules = {*names, *(name.partition(":")[0] for name in state.get("values", ()))}
    arguments = {name: {TAG: "result", VALUE: value} for name, value in hidden.items()}
    return RunState(arguments, frozenset(map(get_module_name, filter(None, modules))), state.get("values"))


@dataclass(frozen=True)
class PythonDefinition:
    """The definition of a Python workflow, which has not been validated yet."""

    definition: dict[str, Json]
    package: Upload | None
    """Its code, unless a worker has imported that."""
    params: dict[str, Json]
    """The parameter values of the run, including the defaults."""
    work: Json = None
    """If the definition has a program's state, what identifies its work in place of its digest."""
    local_tasks: tuple[str, ...] = ()
    """The lines of the decorators that have `target="local"`."""


class CallerOptions(NamedTuple):
    """How a workflow gets the state of the program that has it. See `warrener.sdk.caller.state`.

    Attributes:
        key: Encrypts the state.
        directory: The directory in which its run works, instead of the project's root.
        imports_dir: A private directory that exists until the run has started, for the values of the program's imports.
    """

    key: str
    directory: Path | None = None
    imports_dir: Path | None = None


class DefinitionBuilder:
    """Builds the definition of one workflow. Every method raises `InvalidWorkflowError` with the user's line.

    A workflow that is a part of the SDK has no file to be packaged, and needs `built_in_directory` to work in.
    """

    def __init__(self, workflow: WorkflowFunction[..., Any], built_in_directory: Path | None = None) -> None:
        self._built_in_directory = built_in_directory
        self._changed_files = find_changed_modules()
        self._workflow = workflow
        self._settings = workflow.settings
        self._location = locate_function(workflow.function)
        self._parameters = list_parameters(workflow.function)
        self._declarations: dict[str, Json] = {}
        self._undeclared: dict[str, ValueError] = {}
        """Why each of the other parameters can be given only from Python."""
        for name, parameter in self._parameters.items():
            try:
                self._declarations[name] = parameter.declare()
            except ValueError as error:
                self._undeclared[name] = error

    @property
    def file(self) -> Path | None:
        """The file that defines the workflow, or None in a notebook or the REPL."""
        namespace = inspect.unwrap(self._workflow.function).__globals__
        file = None if self._built_in_directory else namespace.get("__file__")
        return Path(file).absolute() if file and (file in self._changed_files or Path(file).is_file()) else None

    @property
    def directory(self) -> Path:
        """The workflow's directory."""
        return self._built_in_directory or find_project_root(self.file)

    def declare_params(self, *, has_shapes: bool = False) -> dict[str, ParamSpec]:
        """Return the parameters that the signature declares, optionally with the types of what is inside them."""
        problems: list[ValidationProblem] = []
        declared = parse_params(self._list_declarations(has_shapes=has_shapes), problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems, lambda path: f"{self._location}: {format_path(path)}"))
        return declared

    def _list_declarations(self, *, has_shapes: bool) -> dict[str, Json]:
        return {
            name: fields | (self._parameters[name].declare_shape() if has_shapes else {})
            for name, fields in self._declarations.items()
        }

    def declare_nested_params(self) -> dict[str, ParamSpec]:
        """Return the parameters for reading and listing values, with the `fields` of dataclasses and models."""
        declared = self.declare_params(has_shapes=True)
        for name, spec in declared.items():
            if spec.shape is not None and spec.shape.fields and {*spec.shape.fields} != {OTHER_FIELDS}:
                declared[name] = spec.model_copy(update={"fields": spec.shape.fields})
        return declared

    def check_declared(self, names: Iterable[str]) -> None:
        """Reject the parameters that cannot be read from an option or a file, because nothing would convert them."""
        if problems := [
            f"{self._location}: parameter {name}: cannot be set by an option or a file: {self._undeclared[name]}"
            for name in names
            if name in self._undeclared
        ]:
            raise InvalidWorkflowError(problems)

    def check_fields(self, layer: Mapping[str, Any]) -> None:
        """Reject what is unknown or invalid inside those values that are JSON."""
        for name in (name for name in self._undeclared if isinstance(layer.get(name), dict)):
            parameter = self._parameters[name]
            if isinstance(parameter.default, dict) and not any(find_non_json(layer[name])):
                message = f"cannot be merged with its default: {self._undeclared[name]}, such as dict[int, float]"
                raise InvalidWorkflowError([f"{format_path(('params', name))}: {message}"])
        nested = {name: spec for name, spec in self.declare_params(has_shapes=True).items() if spec.shape}
        values = {name: layer[name] for name in nested if name in layer and not any(find_non_json(layer[name]))}
        if problems := validate_layer(nested, values):
            raise InvalidWorkflowError(format_problems(problems))

    def merge_defaults(self, layer: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments for values that come from files or options, in which a mapping may be partial."""
        self.check_fields(layer)
        mappings = {name: value for name, value in layer.items() if isinstance(value, dict)}
        merged = fill_defaults(self.declare_params(), mappings)
        return {name: merged[name] if name in mappings else value for name, value in layer.items()}

    def to_params(self, values: Mapping[str, Any]) -> dict[str, Json]:
        """Convert Python values to parameter values. Unknown names are kept, and reported by `build`."""
        known = {name: value for name, value in values.items() if name in self._parameters}
        return {**values, **self._convert_each(known, WorkflowParameter.to_json)}

    def to_arguments(self, params: Mapping[str, Json]) -> dict[str, Any]:
        """Convert the parameter values of a run to the arguments of the function."""
        return self._convert_each(resolve_params(self.declare_params(), params), WorkflowParameter.from_json)

    def build(
        self, arguments: Mapping[str, Any] | None, *, is_remote: bool = False, caller: CallerOptions | None = None
    ) -> PythonDefinition:
        """Return the definition, with the parameter values of one run if `arguments` are given.

        `is_remote` says whether the jobs run on another host than the workflow function. With `caller`, the function
        starts with the state of this process.
        """
        constants = ConstantStore()
        fixed = self._encode_constants(arguments or {}, constants, caller.key if caller else "")
        # A call from Python may contradict an annotation, as it could without Warrener.
        declarations = self._list_declarations(has_shapes=caller is None)
        declarations = {name: fields for name, fields in declarations.items() if name not in fixed}
        # A deployed workflow computes such a default in each run, as a script would.
        computed = list_computed_defaults(self._workflow.function) & declarations.keys() if arguments is None else set()
        for name in computed:
            declarations[name] = {**declarations[name], "required": False}
            del declarations[name]["default"]
        declarations |= self._declare_exposed_files(declarations) if arguments is None else {}
        params: dict[str, Json] = {}
        if arguments is not None:
            given = self.to_params({name: value for name, value in arguments.items() if name not in fixed})
            declared = {name: spec for name, spec in self.declare_params().items() if name in declarations}
            # As in any Python call, an argument replaces the whole default.
            values = resolve_params(declared, {name: as_replacement(value) for name, value in given.items()})
            self._convert_each(values, WorkflowParameter.from_json)
            params = to_exact_layer(declared, values)
        kwargs = {
            name: {TAG: "data", VALUE: f"{{{{ params[{quote(name)}] }}}}", **parameter.describe()}
            for name, parameter in self._parameters.items()
            if name in declarations
        }
        for name in computed:
            kwargs[name]["is_computed"] = True
            if path := self._find_default_path(name):
                kwargs[name][DEFAULT_PATH] = path
        with self._locate_errors():
            triggers = drop_empty({"schedule": self._build_schedule(), "on": self._build_dataset_trigger()})
            header = {**self._build_header(), **drop_empty({"params": declarations}), **triggers}
            if self._settings.get("worker"):
                return PythonDefinition(header | {"tasks": self._build_call(kwargs | fixed, constants)}, None, params)
        state = RunState({}, frozenset(), None)
        if caller is not None:
            with self._locate_errors():
                state = capture_run_state(self._workflow, constants, caller.imports_dir, caller.key)
        directory = caller.directory if caller and caller.directory else self.directory
        package = FunctionPackage(
            self._workflow,
            entry=self.file,
            directory=directory,
            imports=state.modules.union(list_site_modules()),
            key=caller.key if caller else "",
        )
        software = self._read_software_files(package)
        self._check_task_options(package, software)
        with self._locate_errors():
            options = self._get_driver_options(is_remote=is_remote)
            if package.requests_gpus() or any(one.get("gpus") is not None for _, one in self._iter_options(package)):
                options["gpus"] = options.get("gpus") or 0  # Each task of the run now gets only what it requests.
            fields = FieldBuilder(options, {}, id).build_job_fields(software)
        upload = package.build(constants, software, python=sys.executable if caller else find_project_python(directory))
        driver = {**fields, **_DRIVER_FIELDS, "function": package.name, "kwargs": kwargs | fixed}
        definition = {**header, "code": upload.code}
        work = [definition, driver, state.identity] if caller is not None else None
        driver = {**driver, "kwargs": driver["kwargs"] | state.arguments}
        local_tasks = (line for line, options in self._iter_options(package) if options.get("target") == LOCAL_TARGET)
        return PythonDefinition(definition | {"tasks": {DRIVER_TASK: driver}}, upload, params, work, (*local_tasks,))

    def _build_call(self, arguments: Mapping[str, Json], constants: ConstantStore) -> dict[str, Json]:
        """Return the only task of a workflow that a worker has imported, or of a task's own schedule."""
        if constants.files or has_pickle(arguments):
            raise ValueError("the arguments of a workflow with a worker must be plain data; pass a key or a path")
        name = self._workflow.__name__
        if (task := self._workflow.scheduled_task) is not None:
            fields = FieldBuilder(task.settings, {}, id).build_call_fields(name)
            fields["call"] |= {"args": arguments, "has_parameters": True}
            return {task.settings.get("name") or name.strip("_"): fields}
        defaults: Mapping[str, Any] = self._settings.get("defaults") or {}
        options = {option: defaults.get(option) for option in ("priority", "task_class")}
        fields = FieldBuilder({**options, "worker": self._settings["worker"], "once": True}, {}, id).build_call_fields(
            name
        )
        fields["call"] |= {"args": arguments, "has_parameters": True, "is_workflow_function": True}
        return {DRIVER_TASK: {**fields, **_TURN_FIELDS}}

    def locate(self, path: JsonPath) -> str:
        """Format a field of the definition as the line of the workflow and the name of its option."""
        match path:
            case ("tasks", _, *rest):
                path = ("driver", *rest)
            case ("workflow", *rest):
                path = ("name", *rest)
        return f"{self._location}: {format_path(path)}" if path else self._location

    def _find_default_path(self, name: str) -> str | None:
        """Return the relative path of the project's file or directory that a parameter's default names at present."""
        default = self._parameters[name].default
        if not isinstance(default, Path) or not (path := self.directory / default).exists():
            return None
        if default.is_absolute() and inspect.unwrap(self._workflow.function).__globals__.get("__package__"):
            return None  # The `__file__` of a package leads to the package's own files.
        return str(path.relative_to(self.directory)) if self.directory in path.parents else None

    def _declare_exposed_files(self, declarations: Mapping[str, Json]) -> dict[str, Json]:
        """Return the paths that an application exposes as parameters of the type `file`, which users must upload."""
        application = self._settings.get("application")
        exposed = as_list(application.get("params")) if isinstance(application, Mapping) else []
        files = {}
        for name in (name for name in declarations if name in exposed):
            hint = self._parameters[name].hint
            if str(describe_type(get_main_type(hint))).startswith("pathlib"):
                files[name] = {**declarations[name], "type": "file"}
            elif "pathlib" in str(describe_type(hint)):
                message = "an application can expose only a single Path; take further files as its attachments"
                raise InvalidWorkflowError([f"{self._location}: parameter {name}: {message}"])
        return files

    def _encode_constants(self, arguments: Mapping[str, Any], constants: ConstantStore, key: str) -> dict[str, Json]:
        """Return the encoded form of those arguments that cannot be parameters."""
        encoder = Encoder(constants, for_definition=True, secret_key=key)
        fixed = dict[str, Json]()
        for name, parameter in self._parameters.items():
            if name not in arguments:
                if name in self._undeclared and parameter.default is inspect.Parameter.empty:
                    raise InvalidWorkflowError([f"{self._location}: parameter {name}: {self._undeclared[name]}"])
                continue
            with suppress(ValueError):
                if name in self._declarations:
                    parameter.to_json(arguments[name])
                    continue
            try:
                fixed[name] = encoder.encode(arguments[name], INLINE_ITEM_BYTES, name=f"parameter {name}")
            except SerializationError as error:
                raise InvalidWorkflowError([f"{self._location}: {error}"]) from None
        return fixed

    def _get_driver_options(self, *, is_remote: bool) -> dict[str, Any]:
        """Return the options of the driver. It has the environment of the tasks if they run in the same place."""
        defaults: Mapping[str, Any] = self._settings.get("defaults") or {}
        has_other_host = is_remote or defaults.get("target") not in (None, LOCAL_TARGET)
        shared = ("env", "secrets", "priority", "task_class", *(() if has_other_host else ENVIRONMENT_OPTIONS))
        options = apply_defaults({name: defaults.get(name) for name in shared}, self._settings.get("driver") or {})
        return options | {"inputs": self._settings.get("inputs")}

    def _read_software_files(self, package: FunctionPackage) -> dict[str, Json]:
        """Return the contents of the requirements files that options name, which a worker may be unable to read."""
        software = dict[str, Json]()
        reader = ConfinedFileReader(self.directory)
        for location, options in [*self._iter_options(package), *(("", one) for one in package.list_keywords())]:
            for name in (name for name in ("pip", "conda") if options.get(name)):
                problems = list[ValidationProblem]()
                value = to_json(options[name])
                inlined = inline_software_files({"defaults": {name: value}}, reader, problems)["defaults"][name]
                if problems and location:
                    raise InvalidWorkflowError([f"{location}: {name}: {problem.message}" for problem in problems])
                if inlined != value and not problems:
                    software[get_software_key(name, value)] = inlined
        return software

    def _iter_options(self, package: FunctionPackage) -> Iterator[tuple[str, Mapping[str, Any]]]:
        """Yield the task options in the decorators of the packaged modules, each after its line."""
        for item in (self._workflow, *package.list_decorated()):
            location = f"{locate_function(item.function)}: {item.__name__}"
            settings = dict[str, Any](item.settings)
            if isinstance(item, WorkflowFunction):
                yield from ((location, settings.get(name) or {}) for name in ("defaults", "driver"))
            else:
                yield location, settings

    def _check_task_options(self, package: FunctionPackage, software: Mapping[str, Json]) -> None:
        """Report an invalid option now, and not only when the run makes the call."""
        checked = set[str]()
        for location, options in self._iter_options(package):
            known = {name: value for name, value in options.items() if name not in _PLACEHOLDER_OPTIONS}
            try:
                fields = FieldBuilder(known, {}, id).build_job_fields(software)
            except ValueError as error:
                raise InvalidWorkflowError([f"{location}: {error}"]) from None
            if fields and (text := json.dumps(fields)) not in checked:
                checked.add(text)
                task = {"function": "module:function", **fields}
                WorkflowDefinition.parse(
                    {"workflow": "w", "tasks": {"t": task}}, locate=partial(_locate_option, location)
                )

    def _build_header(self) -> dict[str, Json]:
        concurrency = self._settings.get("concurrency")
        return drop_empty({
            "workflow": self._workflow.name,
            "description": describe(self._workflow),
            "publish": to_json(self._settings.get("publish")),
            "concurrency": None if concurrency is None else {"key": self._workflow.name, "max": concurrency},
            "max_parallel": self._settings.get("max_parallel"),
            "application": to_json(self._settings.get("application")),
            "notify": to_json(self._settings.get("notify")),
        })  # fmt: skip

    def _build_schedule(self) -> dict[str, Json] | None:
        schedule = self._settings.get("schedule")
        name = self._settings.get("logical_date")
        if schedule is None:
            for option in ("logical_date", "zone"):
                if self._settings.get(option) is not None:
                    raise ValueError(f'{option} requires a schedule, such as schedule="0 2 * * *"')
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
        patterns = []
        all_params = []
        for path in as_list(self._settings.get("on")):
            dataset, *segments = path.split("/")
            params = {}
            for n, segment in enumerate(segments):
                match [*iter_fields(segment)]:
                    case [("", str(name), "")]:
                        convert = {int: " | int", float: " | float"}.get(self._get_type(name, "on"), "")
                        params[name] = f"{{{{ announcement.segments[{n}]{convert} }}}}"
                        segments[n] = "*"
                    case fields if any(name is not None for _, name, _ in fields):
                        raise ValueError('on: a placeholder must be a whole segment, as in "sales/{day}"')
            patterns.append("/".join([dataset, *segments]))
            all_params.append(params)
        if any(params != all_params[0] for params in all_params):
            raise ValueError("on: all data sets must have the same placeholders in the same segments")
        return drop_empty({"datasets": patterns, "params": all_params[0]}) if patterns else None

    def _get_type(self, name: str, option: str) -> Any:
        if name not in self._parameters:
            raise ValueError(f"{option}: the workflow has no parameter {name!r}{suggest_name(name, self._parameters)}")
        return get_main_type(self._parameters[name].hint)

    def _convert_each(
        self, values: Mapping[str, Any], convert: Callable[[WorkflowParameter, Any], Any]
    ) -> dict[str, Any]:
        converted = {}
        problems = []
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
        except ValueError as error:
            raise InvalidWorkflowError([f"{self._location}: {self._workflow.__name__}: {error}"]) from None


def _locate_option(location: str, path: JsonPath) -> str:
    return f"{location}: {format_path(tuple(part for part in path[2:] if part != 'resources'))}"
