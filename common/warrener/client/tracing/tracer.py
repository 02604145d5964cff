"""Records the calls of tasks, commands, branches and other workflows that a workflow function makes.

A function call or a command becomes a job. `branch` becomes a switch, on whose cases the tasks inside it depend. Two
things need an additional job, which runs `warrener.sdk.decorators.choose`: the result of a branch, and a parameter with
a class as its type, if the workflow selects a field. These jobs are added only if their results are used.
"""

from __future__ import annotations

import inspect
import re
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from warrener.client.tracing import task_fields
from warrener.client.tracing.blind_spots import ClosureSnapshots
from warrener.client.tracing.errors import ParameterValueNeededError, locate_caller
from warrener.client.tracing.pending import (
    TASK_ADVICE,
    DeclaredFile,
    Pending,
    Reference,
    get_main_type,
    get_reference,
    is_record_type,
    list_alternatives,
)
from warrener.client.tracing.placeholders import Placeholders, UsageError, quote
from warrener.client.tracing.task_fields import drop_empty, iter_leaves, map_leaves
from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import is_url
from warrener.sdk.conversion import get_field_types, get_item_type, get_part_type
from warrener.sdk.decorators import TaskFunction, WorkflowFunction, choose
from warrener.sdk.options import TaskOptions
from warrener.sdk.values import MAX_MAP_ITEMS, ConstantStore, SerializationError, Source, build_argument, build_for_each
from warrener.workflows.spec.software import SOFTWARE_FIELDS
from warrener.workflows.templates import TEMPLATE_OPEN

_MAX_NAME_LENGTH = 120
_INVALID_NAME_PATTERN = re.compile(r"[^A-Za-z0-9._-]+")
_CASES = ("then", "otherwise")
_DEPLOYMENT_NOTE = (
    "; only a single run, such as with `warrener run`, gives the function the real values of its parameters"
)


@dataclass
class TracedTask:
    """A task of the definition that is being built."""

    fields: dict[str, Json]
    location: str
    """The file and line of the call."""
    function: Callable[..., Any] | None = None
    """The function, if this is a function job. The fields that name it are added when the code is packaged."""
    uses: set[str] = field(default_factory=set)
    """The tasks whose results this task uses or waits for."""
    branches: tuple[tuple[str, str], ...] = ()
    """The switch and the case of each branch that contains the task."""
    is_optional: bool = False
    """Whether the task is left out unless its result is used."""


@dataclass
class _Call:
    """One call of a task or a command, while its fields are built."""

    options: TaskOptions
    used: list[Pending] = field(default_factory=list)
    """The pending values that the call uses."""
    in_inputs: range = range(0)
    """The positions in `used` of the values in the option `inputs`, which imply no further inputs."""
    for_each: dict[str, Json] | None = None
    followed: str | None = None
    """The map that the call follows item by item."""
    item: Pending | None = None


class WorkflowTracer:
    """The tasks that one run of a workflow function has added so far.

    Attributes:
        tasks: The tasks by name, in the order of the calls.
        groups: The top-level field `groups`.
        constants: The large constants, which become part of the code package.
        closures: The variables that the called functions had captured at the time of their calls.
        error: The first misuse of a pending value. It fails the trace even if the workflow function has caught it.
    """

    def __init__(self, workflow_file: str, defaults: TaskOptions) -> None:
        self.tasks: dict[str, TracedTask] = {}
        self.groups: dict[str, Json] = {}
        self.constants = ConstantStore()
        self.closures = ClosureSnapshots()
        self.error: InvalidWorkflowError | None = None
        self.is_in_user_code = False
        self._workflow_file, self._defaults, self._prefix = workflow_file, defaults, ""
        self._branches: tuple[tuple[str, str], ...] = ()
        self._name_counts: dict[str, int] = {}
        self._converted_parameters: dict[str, Reference] = {}

    # ── Pending values ──────────────────────────────────────────────────────────────────────────────────────

    def create_parameter(self, name: str, hint: Any) -> Pending:
        """Return the pending value of a parameter."""
        source = Source.for_parameter(name, hint)
        return Pending(Reference(self, source, f"the parameter {name}", hint, is_parameter=True))

    def select(self, reference: Reference, key: object) -> Pending:
        with self._record():
            if type(key) not in (str, int):
                subject = get_reference(key) if isinstance(key, Pending) else reference
                raise self.reject(subject, "used in an index other than a constant string or integer", TASK_ADVICE)
            assert isinstance(key, (str, int))
            if not _may_have_part(reference.hint, key):
                raise self.reject(reference, f"asked for {key!r}", f"check the name, or {TASK_ADVICE}")
            if reference.is_parameter and reference.task is None and _contains_record(reference.hint):
                reference = self._convert_parameter(reference)
            hint = list_alternatives(reference.hint)
            return Pending(
                replace(
                    reference,
                    source=reference.source.select(key),
                    label=reference.label if reference.label.startswith("a part") else f"a part of {reference.label}",
                    hint=(get_part_type(hint[0], key) if len(hint) == 1 else None) or Any,
                    is_map=False,
                    files=_select_files(reference, key),
                )
            )

    def _convert_parameter(self, reference: Reference) -> Reference:
        """Pass a parameter through a job, because defaults and validators can make its fields differ from its JSON."""
        root = reference.source.root
        if root not in self._converted_parameters:
            name = self._add_choice(
                f"parameter-{reference.label.split()[-1]}",
                "value",
                {"value": build_argument(reference.source, self.constants)},
            )
            self._converted_parameters[root] = replace(reference, source=Source.for_result(name), task=name)
        return self._converted_parameters[root]

    def reject(self, reference: Reference, use: str, advice: str, *, is_final: bool = True) -> InvalidWorkflowError:
        message = f"{reference.label} is not known until the workflow runs, so it cannot be {use}; {advice}"
        location = locate_caller(self._workflow_file)
        error = (
            ParameterValueNeededError([f"{location}: {message}{_DEPLOYMENT_NOTE}"])
            if reference.is_parameter
            else InvalidWorkflowError([f"{location}: {message}"])
        )
        if is_final:
            self.error = self.error or error
        return error

    def _use(self, pending: Pending, used: list[Pending]) -> Reference:
        reference = get_reference(pending)
        if reference.owner is not self:
            raise UsageError(
                f"{reference.label} comes from another run of a workflow function; "
                "pass it as an argument, instead of keeping it in a global variable or a closure"
            )
        if reference.branches != self._branches[: len(reference.branches)]:
            raise UsageError(
                f"{reference.label} is used outside its branch, which may be skipped; "
                "return it from the branch's function, and use the result of branch()"
            )
        used.append(pending)
        return reference

    def encode(self, value: Any, used: list[Pending], label: str) -> Json:
        """Return the JSON form of an argument or a return value, and add the pending values in it to `used`."""
        try:
            return build_argument(value, self.constants, lambda item: self._get_source(item, used))
        except SerializationError as error:
            raise UsageError(f"{label}{str(error).removeprefix('value')}") from None

    def _get_source(self, item: Any, used: list[Pending]) -> Source | None:
        if isinstance(item, (TaskFunction, WorkflowFunction)):
            raise UsageError(f"{item.__name__} is passed without being called; write {item.__name__}(…) for its result")
        return self._use(item, used).source if isinstance(item, Pending) else None

    @contextmanager
    def _record(self, subject: str = "") -> Iterator[None]:
        """Run Warrener's own part of a call, and report its errors at the user's line."""
        was_in_user_code, self.is_in_user_code = self.is_in_user_code, False
        try:
            yield
        except (UsageError, SerializationError) as problem:
            error = InvalidWorkflowError([f"{locate_caller(self._workflow_file)}: {subject}{problem}"])
            self.error = self.error or error
            raise error from None
        finally:
            self.is_in_user_code = was_in_user_code

    # ── Calls ───────────────────────────────────────────────────────────────────────────────────────────────

    def call_task(
        self, task: TaskFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], items: tuple[Any] | None
    ) -> Pending:
        items = items and (_list_items(items[0]),)
        with self._record(f"{task.__name__}: "):
            _validate_decorators(task)
            for variable, captured in self.closures.add(task.function).items():
                if any(isinstance(value, Pending) for value in iter_leaves(captured)):
                    advice = f"make {variable} a parameter of {task.__name__}, and pass it"
                    pending = next(value for value in iter_leaves(captured) if isinstance(value, Pending))
                    raise self.reject(get_reference(pending), "used in the closure of a task", advice)
            hints = get_field_types(inspect.unwrap(task.function))
            call = _Call(task_fields.apply_defaults(self._defaults, task.settings))
            if items is not None:
                with _explain_binding(task, kwargs):
                    item_name = task.get_item_parameter(kwargs).name
                self._start_map(call, items[0], kwargs, hints.get(item_name))
                kwargs = {item_name: call.item, **kwargs}
            arguments, values = _bind(task, args, kwargs, is_map=items is not None)
            encoded = {name: self.encode(value, call.used, f"the argument {name}") for name, value in arguments.items()}
            placeholders = self._create_placeholders(call, values)
            inputs = self._format_inputs(call, placeholders)
            outputs = task_fields.format_files(call.options.get("outputs"), placeholders)
            fields, job, implied = self._build_fields(call, placeholders)
            job |= drop_empty({
                "inputs": [*iter_leaves(task_fields.name_files(inputs, implied))],
                "outputs": [*iter_leaves(task_fields.name_files(outputs))],
                "temporary": task_fields.list_temporary(call.options.get("temporary"), outputs, placeholders),
            })  # fmt: skip
            if "outputs" in job:
                fields.setdefault("cache", False)  # A function is cached only on request.
            fields = drop_empty({"description": task_fields.describe(task), **fields}) | {"kwargs": encoded, **job}
            name = self._add(task.__name__, call, fields, task.function)
            return self._create_result(name, call, Source.for_result(name), hints.get("return", Any))

    def call_shell(
        self, command: str, options: TaskOptions, values: dict[str, Any], items: tuple[Any] | None
    ) -> Pending:
        items = items and (_list_items(items[0]),)
        with self._record("shell: "):
            if not isinstance(command, str):
                raise UsageError('the command must be a string; pass values as in shell("echo {x}", x=value)')
            call, given = _Call(task_fields.apply_defaults(self._defaults, options)), [*values]
            if items is not None:
                if "item" in values:
                    raise UsageError("{item} is the current item of the map; choose another name for this value")
                self._start_map(call, items[0], values, None)
                values = {"item": call.item, **values}
            placeholders = self._create_placeholders(call, values)
            inputs = self._format_inputs(call, placeholders)
            outputs = task_fields.format_files(call.options.get("outputs"), placeholders) or None
            script = task_fields.build_script(command, inputs, outputs, placeholders)
            fields, job, implied = self._build_fields(call, placeholders)
            for unused in (name for name in given if name not in placeholders.used_names):
                is_option = unused in TaskOptions.__annotations__
                advice = f"write shell.options({unused}=…)(…) for the option" if is_option else "remove it"
                raise UsageError(f"there is no placeholder {{{unused}}} for the value {unused}; {advice}")
            job |= drop_empty({
                "inputs": task_fields.name_files(inputs, implied),
                "outputs": task_fields.name_files(outputs),
                "temporary": task_fields.list_temporary(call.options.get("temporary"), outputs, placeholders),
                "after": outputs and task_fields.build_result_hook(outputs),
            })  # fmt: skip
            name = self._add(task_fields.get_program_name(command), call, {**fields, "shell": script, **job})
            hint = Any if outputs is None else task_fields.get_result_type(outputs)
            root = Source.for_result(name, is_function=False).root
            source = Source(root, annotation=None if outputs is None else hint if items is None else list[hint])  # type: ignore[valid-type]
            # Further along a chain of maps, the name of the followed map no longer stands for a single item.
            followed = Source.for_result(call.followed).root if call.followed else "\0"
            files = map_leaves(
                outputs, lambda text: DeclaredFile(text.pattern, None if followed in text.template else text.template)
            )
            return self._create_result(name, call, source, hint, files)

    def call_workflow(self, workflow: WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        with self._record(f"{workflow.__name__}: "), _explain_binding(workflow, {}):
            inspect.signature(workflow.function).bind(*args, **kwargs)
        outer = self._prefix, self._defaults
        self._prefix = f"{self._make_name(workflow.name)}."
        self._defaults = task_fields.apply_defaults(self._defaults, workflow.settings.get("defaults") or {})
        try:
            return self._call_inline(lambda: workflow.function(*args, **kwargs), workflow.name)
        finally:
            self._prefix, self._defaults = outer

    def _call_inline(self, function: Callable[[], Any], label: str) -> Any:
        """Call a function that adds tasks. Instead of None, return a value with which `needs=` waits for them all."""
        first = len(self.tasks)
        if (result := function()) is not None:
            return result
        added = [*self.tasks.items()][first:]
        # The job for the result of a branch waits for the tasks inside it, which may be skipped.
        names = tuple(name for name, task in added if task.branches == self._branches)
        reference = Reference(self, Source("none"), f"the result of {label}", waits_for=names, branches=self._branches)
        return Pending(reference) if names else None

    def branch(self, condition: Any, then: Any, otherwise: Any) -> Any:
        with self._record("branch: "):
            if any(isinstance(function, Pending) or not callable(function) for function in (then, otherwise)):
                raise UsageError("each side must be a function without arguments; write lambda: my_task(…)")
            if not isinstance(condition, (Pending, bool)):
                raise UsageError(f"the condition must be True or False, got {condition!r:.60}")
        if type(condition) is bool:
            return self._call_inline(then if condition else otherwise, "the branch")
        with self._record("branch: "):
            call = _Call({})
            expression = self._use(condition, call.used).source.expression
            switch = self._add("branch", call, {"switch": {"cases": {expression: _CASES[0]}, "default": _CASES[1]}})
        outer, first = self._branches, len(self.tasks)
        used, returned, results = list[Pending](), list[Any](), dict[str, Json]()
        for case, function in zip(_CASES, (then, otherwise), strict=True):
            self._branches = (*outer, (switch, case))
            try:
                returned.append(result := function())
                with self._record("branch: "):
                    results[case] = _guard_templates(self.encode(result, used, "the result"), switch, case)
            finally:
                self._branches = outer
        with self._record():
            inside = [name for name, task in [*self.tasks.items()][first:] if not task.is_optional]
            name = self._add_choice(
                f"{switch.removeprefix(self._prefix)}-result", f"{{{{ tasks[{quote(switch)}].output }}}}", results
            )
            self.tasks[name].uses |= _list_tasks(used)
            # Only one side has run. If an enclosing branch was not taken, the switch is skipped too.
            self.tasks[name].fields |= {
                "needs": [switch, *inside],
                "join": "none_failed",
                "when": f"tasks[{quote(switch)}].state == 'succeeded'",
            }
            source, files = Source.for_result(name), None
            if all(isinstance(one, Pending) and _is_one_file(get_reference(one)) for one in returned):
                path = f"{{{{ {source.expression} }}}}"
                files = DeclaredFile(path, path)
            return self._create_result(name, call, source, Any, files)

    # ── Building tasks ──────────────────────────────────────────────────────────────────────────────────────

    def _start_map(self, call: _Call, items: Any, others: Mapping[str, Any], hint: Any) -> None:
        """Make a call a map. `others` are its other arguments, and `hint` is the type of the item's parameter."""
        is_glob = isinstance(items, str) and is_url(items) and "*" in items and "{" not in items
        if not (is_glob or isinstance(items, (Pending, list))):
            raise UsageError(f"map takes a list of items, or an s3:// URL with *, got {items!r:.60}")
        reference = self._use(items, []) if isinstance(items, Pending) else None
        if reference is not None and reference.is_map and not self._uses_task(reference.task, others, call.options):
            annotation = get_item_type(reference.source.annotation)
            source = Source(reference.source.root, is_encoded=reference.source.is_encoded, annotation=annotation)
            call.followed, files = reference.task, reference.files
        elif is_glob:
            call.for_each, source, files = {"over": items, "max_items": MAX_MAP_ITEMS}, Source("item"), None
        else:
            call.for_each, source = build_for_each(
                items, self.constants, lambda item: self._get_source(item, call.used)
            )
            files = None
        hint = (reference and get_item_type(reference.hint)) or hint or Any
        call.item = Pending(Reference(self, source, "the item of the map", hint, files=files))

    def _uses_task(self, name: str | None, values: Mapping[str, Any], options: TaskOptions) -> bool:
        """Return whether the arguments or options of a call use a task's result."""
        used = [value for value in iter_leaves(dict(options)) if isinstance(value, Pending)]
        for label, value in values.items():
            self.encode(value, used, f"the argument {label}")
        return name in _list_tasks(used)

    def _create_placeholders(self, call: _Call, values: Mapping[str, Any]) -> Placeholders:
        item = None if call.item is None else get_reference(call.item)
        return Placeholders(values, lambda pending: self._use(pending, call.used), item)

    def _format_inputs(self, call: _Call, placeholders: Placeholders) -> Any:
        first = len(call.used)
        inputs = task_fields.format_files(call.options.get("inputs"), placeholders)
        call.in_inputs = range(first, len(call.used))
        return inputs

    def _build_fields(
        self, call: _Call, placeholders: Placeholders
    ) -> tuple[dict[str, Json], dict[str, Json], list[str]]:
        """Return the task fields and the job fields for a call's options, and the inputs that the call implies."""
        fields = task_fields.build_task_fields(call.options, placeholders)
        job = task_fields.build_job_fields(call.options, placeholders)
        others = (pending for n, pending in enumerate(call.used) if n not in call.in_inputs)
        implied = [path for pending in others for path in task_fields.list_declared_paths(pending)]
        return fields, job, [*implied, *task_fields.list_awaited_inputs(fields)]

    def _add(self, default_name: str, call: _Call, fields: dict[str, Json], function: Any = None) -> str:
        """Add the task for a call with its dependencies, and return its name."""
        name = self._make_name(task_fields.to_json(call.options.get("name")) or default_name)
        after: list[Pending] = []
        for value in iter_leaves(call.options.get("needs")):
            if not isinstance(value, Pending) or not (self._use(value, after).task or get_reference(value).waits_for):
                raise UsageError(f"needs= takes the results of tasks, as in needs=setup(), got {value!r:.60}")
        needs: list[Json] = [{"task": call.followed, "each": True}] if call.followed else []
        needs += [{"task": switch, "case": case} for switch, case in self._branches[-1:]]
        # No template may refer to these results. The path of a file, for example, can be written out.
        implicit = [one for one in call.used if get_reference(one).files or get_reference(one).waits_for]
        needs += sorted(_list_tasks([*after, *implicit]))
        if call.item is not None and (maximum := task_fields.to_json(call.options.get("max_parallel"))) is not None:
            if call.for_each is None:  # A task that follows another map has no `for_each` of its own.
                fields["group"], self.groups[name] = name, {"max": maximum}
            else:
                call.for_each["max_parallel"] = maximum
        uses = _list_tasks([*call.used, *after])
        fields = drop_empty({"needs": needs, "for_each": call.for_each, **fields})
        self.tasks[name] = TracedTask(fields, locate_caller(self._workflow_file), function, uses, self._branches)
        return name

    def _add_choice(self, preferred_name: str, case: str, results: Mapping[str, Json]) -> str:
        name = self._make_name(preferred_name)
        options: TaskOptions = {key: self._defaults.get(key) for key in (*SOFTWARE_FIELDS, "target")}  # type: ignore[assignment]
        # The job must be able to import the classes in the values, like the other tasks.
        call = _Call(options)
        _, job, _ = self._build_fields(call, self._create_placeholders(call, {}))
        fields = {"kwargs": {"case": case, **results}, **job}
        self.tasks[name] = TracedTask(
            fields, locate_caller(self._workflow_file), choose, set(), self._branches, is_optional=True
        )
        return name

    def _make_name(self, preferred: str) -> str:
        """Return `preferred` for its first use, and then add `-2`, `-3` and so on."""
        base = _INVALID_NAME_PATTERN.sub("-", self._prefix + preferred)[-_MAX_NAME_LENGTH:].strip("._-") or "task"
        name = base
        while name in self._name_counts:
            self._name_counts[base] += 1
            name = f"{base}-{self._name_counts[base]}"
        self._name_counts[name] = 1
        return name

    def _create_result(self, name: str, call: _Call, source: Source, hint: Any, files: Any = None) -> Pending:
        is_map = call.item is not None
        return Pending(
            Reference(
                self,
                source,
                f"the result of {name}",
                list[hint] if is_map else hint,
                task=name,
                is_map=is_map,
                branches=self._branches,
                files=files,
            )
        )

    def list_needed_tasks(self, returned: Iterable[Pending]) -> dict[str, TracedTask]:
        """Return the tasks, without the optional ones that neither another task nor the return value uses."""
        needed = _list_tasks(returned)
        for name, task in reversed(self.tasks.items()):
            if name in needed or not task.is_optional:
                needed |= {name, *task.uses}
        return {name: task for name, task in self.tasks.items() if name in needed}


def _list_tasks(values: Iterable[Pending]) -> set[str]:
    references = map(get_reference, values)
    return {task for reference in references for task in (reference.task, *reference.waits_for) if task is not None}


def _list_items(items: Any) -> Any:
    """Return the items of a map as a list if they are known. This runs the user's code if they are a generator."""
    if type(items) is Pending or isinstance(items, (str, bytes, Mapping)) or not isinstance(items, Iterable):
        return items
    return (
        sorted(items, key=repr)
        if isinstance(items, AbstractSet) and not isinstance(items, typing.MappingView)
        else [*items]
    )


def _is_one_file(reference: Reference) -> bool:
    return isinstance(reference.files, DeclaredFile) and not reference.is_map


def _select_files(reference: Reference, key: str | int) -> Any:
    if reference.is_map:
        return map_leaves(reference.files, lambda file: replace(file, template=None))
    if reference.files is None:
        return None
    try:
        return reference.files[key]
    except (LookupError, TypeError):
        raise UsageError(f"{reference.label} has no output {key!r}") from None


def _may_have_part(hint: Any, key: str | int) -> bool:
    """Return False if the annotated type shows that selecting this part would fail."""
    cls = typing.get_origin(main := get_main_type(hint)) or main
    if is_record_type(cls):
        return isinstance(key, int) or key in get_field_types(cls) or hasattr(cls, key)
    if not isinstance(cls, type) or cls in (Any, object):
        return True
    if issubclass(cls, (list, tuple, str)):
        return isinstance(key, int) and cls is not str
    return hasattr(cls, "__getitem__")


def _contains_record(hint: Any) -> bool:
    return any(
        is_record_type(option) or any(map(_contains_record, typing.get_args(option)))
        for option in list_alternatives(hint)
    )


def _guard_templates(encoded: Json, switch: str, case: str) -> Json:
    """Change the templates in an encoded value so that they are null unless a switch has selected a case."""
    condition = f"tasks[{quote(switch)}].output == {quote(case)}"

    def guard(leaf: Json) -> Json:
        is_template = isinstance(leaf, str) and leaf.startswith(TEMPLATE_OPEN)
        return f"{{{{ ({leaf[2:-2].strip()}) if {condition} else none }}}}" if is_template else leaf

    return map_leaves(encoded, guard)


def _validate_decorators(task: TaskFunction[..., Any]) -> None:
    """Raise `UsageError` if a job would find a task's function by name, but with other decorators."""
    plain = inspect.unwrap(task.function)
    found = plain.__globals__.get(plain.__qualname__)
    if isinstance(found, TaskFunction):
        found = found.function
    if found is not task.function and not isinstance(found, Pending) and inspect.unwrap(found) is plain:
        raise UsageError(
            f"workers import the task by name, but {plain.__name__} has other decorators there; "
            "write all decorators above the function, with @task first"
        )


@contextmanager
def _explain_binding(decorated: Any, kwargs: Mapping[str, Any]) -> Iterator[None]:
    """Convert the `TypeError` of arguments that do not fit a signature."""
    try:
        yield
    except TypeError as error:
        parameters = inspect.signature(decorated.function).parameters
        options = [name for name in kwargs if name in TaskOptions.__annotations__ and name not in parameters]
        advice = f"for an option, write {decorated.__name__}.options({options[0]}=…)(…)" if options else None
        raise UsageError(f"{error}; {advice or 'its parameters are: ' + (', '.join(parameters) or 'none')}") from None


def _bind(
    task: TaskFunction[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], *, is_map: bool
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the given arguments of a call by name, and all arguments including the defaults."""
    signature = inspect.signature(task.function)
    parameters = signature.parameters
    if is_map:  # A map passes all arguments by name.
        signature = signature.replace(
            parameters=[
                one.replace(kind=one.POSITIONAL_OR_KEYWORD) if one.kind is one.POSITIONAL_ONLY else one
                for one in parameters.values()
            ]
        )
    with _explain_binding(task, kwargs):
        arguments = dict(signature.bind(*args, **kwargs).arguments)
    for name in (name for name, one in parameters.items() if one.kind is one.VAR_KEYWORD):
        extra = arguments.pop(name, {})
        if shadowed := extra.keys() & parameters.keys() - {name}:
            raise UsageError(f"the keyword argument {min(shadowed)} has the name of another parameter; rename it")
        arguments |= extra
    defaults = {name: one.default for name, one in parameters.items() if one.default is not one.empty}
    return arguments, defaults | arguments
