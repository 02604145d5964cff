"""The validated definition of a workflow, which is parsed once and then planned for each run.

`WorkflowDefinition.parse` reports all problems of a definition together. `WorkflowDefinition.plan` fills in the
parameters of a run, and renders the templates whose values are known at submission. The result of parsing is
stored with the definition (see `stored_plan.py`), and `WorkflowDefinition.load_stored` reads it back.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC
from functools import cached_property
from typing import Any, TypeVar

from warrener.core.caches import TextCache, cache_by_text
from warrener.core.errors import InvalidWorkflowError
from warrener.files.patterns import DEFAULT_RESULTS_DIR
from warrener.formats.json_utils import Json, dump_json, dump_json_unicode
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_location,
    format_problems,
    sort_problems,
)
from warrener.model.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.scheduling.joins import ON_EACH
from warrener.scheduling.limits import LimitUse
from warrener.workflows.planning.default_cache import apply_default_cache
from warrener.workflows.planning.file_conflicts import find_file_conflicts
from warrener.workflows.planning.file_dependencies import (
    FileDependencies,
    TaskFileDependencies,
    infer_file_dependencies,
)
from warrener.workflows.planning.graph import (
    TaskEdges,
    TaskTemplateReferences,
    add_waiting_edges,
    build_edges,
    collect_references,
    compute_reachability,
    find_cycle_problems,
    list_free_names,
    list_inserted_names,
    list_spec_templates,
    validate_finally_tasks,
)
from warrener.workflows.planning.item_paths import list_variables
from warrener.workflows.planning.item_rules import infer_item_rules
from warrener.workflows.planning.job_templates import reads_input_size
from warrener.workflows.planning.map_items import ItemSourceSpec, group_alternatives
from warrener.workflows.planning.plan import (
    ParsedForEach,
    ParsedTask,
    RunAttributes,
    RunPlan,
    TaskPlan,
    add_to_run_group,
    plan_tasks,
    render_concurrency_key,
    resolve_limits,
    serialize_spec,
    validate_constant_conditions,
    validate_constant_templates,
)
from warrener.workflows.planning.rendered_files import check_rendered_files
from warrener.workflows.planning.shared_directories import find_replaced_directories
from warrener.workflows.planning.stored_plan import decode_plan, dump_tasks, encode_plan, load_tasks
from warrener.workflows.planning.temporary_outputs import find_temporary_problems, list_temporary_needs
from warrener.workflows.planning.unquoted_values import mark_unquoted_values
from warrener.workflows.planning.unresolved_spec import validate_spec
from warrener.workflows.spec import workflow as fields
from warrener.workflows.spec.base import get_size_error
from warrener.workflows.spec.control_flow import TABLES
from warrener.workflows.spec.data_fields import split_map_data
from warrener.workflows.spec.declared_paths import group_listed_inputs, list_declared_paths
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS, get_glob_path
from warrener.workflows.spec.params import ParamSpec, get_project_paths, resolve_params
from warrener.workflows.spec.schedule import parse_schedule, validate_schedule_params, validate_templated_params
from warrener.workflows.spec.secrets import extract_secrets
from warrener.workflows.spec.task import TaskSpec, get_limit_family
from warrener.workflows.spec.task_parser import find_unretried_defaults
from warrener.workflows.spec.template_checks import (
    describe_names_in_files,
    find_constant_date_formats,
    find_unrendered_templates,
)
from warrener.workflows.spec.triggers import find_self_loops, parse_trigger
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import NO_REFERENCES, RUN_FIELDS, compile_expression
from warrener.workflows.templates.filters import TemplateError, check_cpu_limit

T = TypeVar("T")


_MAX_CACHED_LENGTH = 512 * 1024
"""The maximum length, in JSON characters, of a definition that is cached in parsed form.

The cache pays off because submissions usually repeat the same workflow.
"""
_MAX_STORED_PLAN_LENGTH = 16 * 1024 * 1024
_FOLLOWER_FIELDS = ("as", "columns", "max_items", "max_parallel", "tolerate", "on_failure")
"""The `for_each` fields that still apply to a map that takes its items from another map."""
_INFERRED_FIELDS = (
    "produced",
    "upstream_outputs",
    "companion_outputs",
    "index_hint",
    "may_be_empty",
    "required_results",
)
"""The fields of `TaskFileDependencies` that become a part of the task's spec."""
_NO_FILES = TaskFileDependencies()
_CACHE_CAPACITY_CHARS = 4 * 1024 * 1024
"""The capacity of each definition cache, in JSON characters. The parsed form takes 10 to 20 times as much memory."""


@contextmanager
def _wrap_template_errors() -> Iterator[None]:
    """Convert a `TemplateError` to `InvalidWorkflowError`.

    An exceeded CPU limit is raised as a `TemplateError`, and can interrupt parsing and planning anywhere.
    """
    try:
        yield
    except TemplateError as problem:
        raise InvalidWorkflowError([f"workflow: {problem}"]) from problem


@dataclass(frozen=True, eq=False)
class WorkflowDefinition:
    """A validated workflow. Treat it as read-only, because parsing the same definition may return a cached object."""

    name: str
    version: str
    digest: str
    definition: dict[str, Json]
    params: Mapping[str, ParamSpec]
    finally_count: int | None
    """The number of `finally` tasks, or None if there are none."""
    on_failure: str | None
    groups: Mapping[str, int]
    """The values of `max_parallel`, under the key "" for the workflow and `m[]` for a map `m`."""
    limits: frozenset[LimitUse]
    """The named concurrency limits that its tasks use.

    A name with a template is given as its fixed prefix followed by `*`, such as `writer:*`.
    """
    classes: frozenset[str]
    """The task classes that its tasks use."""
    concurrency: fields.RunConcurrencySpec | None
    _tasks: tuple[ParsedTask, ...] = field(repr=False)
    _graph: _DeclaredGraph | None = field(repr=False)
    """What is needed to infer the dependencies from files again, if they can depend on the parameters of a run."""

    @classmethod
    def parse(
        cls,
        definition: Mapping[str, Json],
        *,
        locate: Callable[[JsonPath], str] = format_location,
        is_generated: bool = False,
    ) -> WorkflowDefinition:
        """Validate a definition of at most `MAX_WORKFLOW_BYTES`.

        Args:
            definition: The workflow, with the same structure as the YAML file.
            locate: Formats the location of a problem. The default format is `tasks.plot.argv[2]`.
            is_generated: Whether a workflow function has built it. Its texts may then be data, and are always quoted.

        Raises:
            InvalidWorkflowError: If the definition is invalid. The error lists all problems.
        """
        if not isinstance(definition, Mapping):
            raise InvalidWorkflowError(
                [f"a workflow must be a mapping with workflow: and tasks:, not {describe_value(definition)}"]
            )
        problems = list(find_non_json(dict(definition)))
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))
        text = dump_json_unicode(dict(definition))
        if message := get_size_error(text):
            raise InvalidWorkflowError([f"{locate(())}: {message}"])
        if locate is format_location and not is_generated and len(text) <= _MAX_CACHED_LENGTH:
            return _parse_cached(text)
        return _parse_definition(json.loads(text), locate, is_generated=is_generated)

    @classmethod
    def parse_json(cls, text: str) -> WorkflowDefinition:
        """Validate a definition given as JSON text. Raise `InvalidWorkflowError` with all its problems."""
        return _parse_json_cached(text) if len(text) <= _MAX_CACHED_LENGTH else cls.parse(json.loads(text))

    @classmethod
    def load_stored(cls, text: str, read_plan: Callable[[], str | None] = lambda: None) -> WorkflowDefinition:
        """Load a stored definition from this process's cache, or else from its stored plan.

        A definition without a usable plan is parsed, without the expensive checks that it passed at submission.

        Args:
            text: The definition as JSON.
            read_plan: Returns the stored plan. It is called only if the definition is not cached.

        Raises:
            InvalidWorkflowError: If the definition has to be parsed, and is invalid in this version of Warrener.
        """
        if (loaded := _loaded.get(text)) is None:
            definition = json.loads(text)
            if (plan := decode_plan(text, read_plan())) is not None:
                loaded = _load_fields(definition, plan)
            else:
                loaded = _parse_definition(definition, format_location, accepted=True)
            if len(text) <= _MAX_CACHED_LENGTH:
                _loaded.put(text, loaded)
        return loaded

    def compute_written_digest(self) -> str:
        """Return the digest that the definition would have if none of the files that it mentions existed."""
        written = {name: value for name, value in self.definition.items() if name != "source_paths"}
        return _compute_digest(written) if "source_paths" in self.definition else self.digest

    def with_digest(self, digest: str) -> WorkflowDefinition:
        """Return the definition with the digest of its row, which a migration keeps when it rewrites the text."""
        return self if digest == self.digest else replace(self, digest=digest)

    @cached_property
    def text(self) -> str:
        """The definition as JSON, in the form in which it is stored. The order of its tasks is preserved."""
        return dump_json(self.definition)

    @cached_property
    def stored_plan(self) -> str | None:
        """The plan to store with the definition, or None if it is too large or its graph differs between runs."""
        if self._graph is not None:
            return None
        stored = {
            **{name: getattr(self, name) for name in _JSON_FIELDS},
            "classes": sorted(self.classes),
            "limits": sorted(self.limits),
            "params": {name: spec.model_dump(exclude_unset=True) for name, spec in self.params.items()},
            "concurrency": self.concurrency and self.concurrency.model_dump(exclude_unset=True),
            "tasks": dump_tasks(self._tasks),
        }
        plan = encode_plan(self.text, stored)
        return plan if len(plan) <= _MAX_STORED_PLAN_LENGTH else None

    @property
    def task_names(self) -> tuple[str, ...]:
        return tuple(task.plan.name for task in self._tasks)

    @property
    def task_templates(self) -> Sequence[TaskPlan]:
        """The task plans before the parameters of a run are applied."""
        return [task.plan for task in self._tasks]

    @property
    def has_maps(self) -> bool:
        """Whether any task has items."""
        return any(task.for_each is not None for task in self._tasks)

    @cached_property
    def requests_gpus(self) -> bool:
        """Whether any task says how many GPUs it needs, even if that is none."""
        resources = (task.plan.spec.get("resources") for task in self._tasks) if "gpus" in self.text else ()
        return any(isinstance(one, str) or "gpus" in (one or ()) for one in resources)

    @property
    def directory(self) -> str | None:
        """The absolute path of the workflow's directory, if it has one."""
        directory: str | None = self.definition.get("directory")
        return directory

    def resolve_params(self, params: Mapping[str, Json]) -> dict[str, Json]:
        """Return the values of all parameters for a run. Raise `InvalidWorkflowError` if `params` is invalid."""
        uploaded = (self.definition.get("code") or {}).get("directory")
        values = resolve_params(self.params, params, directory=uploaded or self.directory)
        if original := self.definition.get("client_directory"):  # Its files stand for their copies.
            values |= get_project_paths(self.params, values, original)
            values = resolve_params(self.params, values, directory=self.directory)
        return values | get_project_paths(self.params, values, uploaded) if uploaded else values

    @property
    def is_single_call(self) -> bool:
        """Whether its only task is the call of a worker's function, as in a run of `Client.call`."""
        return len(self.task_templates) == 1 and self.task_templates[0].kind is TaskKind.CALL

    def plan(
        self,
        params: Mapping[str, Json],
        *,
        run: RunAttributes,
        problems: list[ValidationProblem] | None = None,
    ) -> RunPlan:
        """Build the plan of a run.

        The errors in tasks are also added to `problems`, an empty list, so that a caller can find their lines.

        Raises:
            InvalidWorkflowError: If the parameters are invalid or cause template errors. The error lists all problems.
        """
        filled = self.resolve_params(params)
        context: dict[str, dict[str, Json]] = {"params": filled, "run": self._get_run_fields(run)}
        with _wrap_template_errors():
            problems = [] if problems is None else problems
            parsed = self._get_tasks(context, problems)
            relative = get_project_paths(self.params, filled, self.directory)
            tasks, size = plan_tasks(parsed, context, run, problems, command_params=relative)
        if any(use.name.endswith("*") for use in self.limits):
            tasks = resolve_limits(tasks, context)
        if run.is_throttled and "" not in self.groups:
            tasks = add_to_run_group(tasks)
        return RunPlan(self.name, self.version, self.digest, filled, tasks, size, run, self.classes)

    def _get_tasks(self, known: Mapping[str, Json], problems: list[ValidationProblem]) -> Sequence[ParsedTask]:
        """Return the tasks with the dependencies that their files have for these values of `params` and `run`."""
        if self._graph is None:
            return self._tasks
        files = self._graph.infer_files(known, problems)
        is_same = problems or files.by_task == self._graph.files.by_task
        tasks = self._tasks if is_same else _link_tasks(replace(self._graph, files=files), problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems))
        return tasks

    def get_concurrency_key(self, params: Mapping[str, Json], run: RunAttributes) -> str:
        """Render the `concurrency` key for a run that has no ID yet. Raise `InvalidWorkflowError` on failure."""
        assert self.concurrency is not None
        run_fields = {name: value for name, value in self._get_run_fields(run).items() if name != "id"}
        return render_concurrency_key(self.concurrency.key, {"params": self.resolve_params(params), "run": run_fields})

    def find_static_problems(self) -> list[ValidationProblem]:
        """Return the errors in `when` conditions and `for_each` lists that do not depend on a run's parameters."""
        return validate_constant_conditions(self._tasks)

    def _get_run_fields(self, run: RunAttributes) -> dict[str, Json]:
        timestamp = run.logical_time.astimezone(UTC).isoformat() if run.logical_time else None
        return dict(zip(RUN_FIELDS, (run.id, timestamp, run.owner, self.name), strict=True))


_JSON_FIELDS = ("name", "version", "digest", "finally_count", "on_failure", "groups")


def _load_fields(definition: dict[str, Json], stored: Mapping[str, Json]) -> WorkflowDefinition:
    """Build a definition from its stored plan."""
    return WorkflowDefinition(
        definition=definition,
        params={name: ParamSpec.model_validate(spec) for name, spec in stored["params"].items()},
        concurrency=stored["concurrency"] and fields.RunConcurrencySpec.model_construct(**stored["concurrency"]),
        classes=frozenset(stored["classes"]),
        limits=frozenset(map(LimitUse._make, stored["limits"])),
        _tasks=tuple(load_tasks(stored["tasks"])),
        _graph=None,
        **{name: stored[name] for name in _JSON_FIELDS},
    )


def _parse_text(text: str) -> WorkflowDefinition:
    parsed = _parse_definition(json.loads(text), format_location)
    _loaded.put(parsed.text, parsed)  # A scheduler in the same process is about to need it.
    return parsed


_loaded = TextCache[WorkflowDefinition](_CACHE_CAPACITY_CHARS)
_parse_cached = cache_by_text(_parse_text, capacity_chars=_CACHE_CAPACITY_CHARS)
_parse_json_cached = cache_by_text(
    lambda text: WorkflowDefinition.parse(json.loads(text)), capacity_chars=_CACHE_CAPACITY_CHARS
)


@_wrap_template_errors()
def _parse_definition(
    definition: dict[str, Any],
    locate: Callable[[JsonPath], str],
    *,
    accepted: bool = False,
    is_generated: bool = False,
) -> WorkflowDefinition:
    """Validate a definition, and build the `WorkflowDefinition` without copying it.

    Args:
        definition: The workflow as JSON.
        locate: Formats the location of a problem.
        accepted: Whether to skip the checks that the definition has already passed at submission.
        is_generated: See `WorkflowDefinition.parse`.
    """
    problems: list[ValidationProblem] = []
    workflow = fields.parse_workflow_spec(definition, problems)
    graph = None
    if workflow is not None:
        with_rules = infer_item_rules(workflow.tasks, problems)
        workflow = replace(workflow, tasks=mark_unquoted_values(with_rules, workflow.params, is_generated=is_generated))
        problems.extend(
            problem for task in with_rules if "templates" in task.spec for problem in check_rendered_files(task)
        )
        if workflow.application is not None:
            from warrener.workflows.planning.user_data import restrict_user_data

            workflow = replace(workflow, tasks=restrict_user_data(workflow, problems))
        graph = _build_graph(workflow, definition, problems)
    tasks = () if graph is None else _link_tasks(graph, problems)
    if not accepted:
        if graph is not None and not problems:
            problems.extend(find_replaced_directories(graph.workflow.tasks, graph.list_all_edges()))
        problems.extend(find_constant_date_formats(definition))
        if workflow is not None and not problems:
            variables = {task.name: task.item_rule.names for task in workflow.tasks if task.item_rule.variables}
            problems.extend(find_unrendered_templates(definition, variables))
            for task in workflow.tasks:
                problems.extend(find_unretried_defaults(task))
        validate_constant_templates(tasks, problems)
        _validate_schedule_and_trigger(definition, workflow, problems)
    check_cpu_limit()  # Some steps tolerate templates that fail. Their result is incomplete if they were interrupted.
    if problems or workflow is None:
        raise InvalidWorkflowError(format_problems(sort_problems(problems, definition), locate))
    policies = [task.plan.policy for task in tasks]
    return WorkflowDefinition(
        name=workflow.name,
        version=workflow.version,
        digest=_compute_digest(definition),
        definition=definition,
        params=workflow.params,
        finally_count=sum(policy.is_finally for policy in policies) or None,
        on_failure=workflow.on_failure,
        groups=workflow.groups,
        limits=_collect_limits(tasks),
        classes=frozenset(policy.task_class for policy in policies if policy.task_class),
        concurrency=workflow.concurrency,
        _tasks=tasks,
        _graph=graph if graph is not None and graph.files.needs_params else None,
    )


def _validate_schedule_and_trigger(
    definition: Mapping[str, Json], workflow: fields.WorkflowSpec | None, problems: list[ValidationProblem]
) -> None:
    """Validate the schedule and the event trigger of a workflow."""
    if (schedule := parse_schedule(definition, problems)) is not None and workflow is not None:
        problems.extend(validate_schedule_params(schedule, workflow.params))
    if (trigger := parse_trigger(definition, problems)) and workflow is not None:
        problems.extend(validate_templated_params(trigger["params"], workflow.params, ("on", "params")))
    if workflow is not None and not problems:
        problems.extend(find_self_loops(definition, trigger))


def _collect_limits(tasks: Sequence[ParsedTask]) -> frozenset[LimitUse]:
    own = {use for key in {task.plan.scheduling_key for task in tasks} for use in key.limits}
    own.update(use._replace(name=get_limit_family(use.name)) for task in tasks for use in task.plan.templated_limits)
    return frozenset(own)


def _compute_digest(definition: dict[str, Any]) -> str:
    """Return the digest that identifies a definition: a hash of its content and task order, ignoring formatting."""
    content: list[Any] = [definition, list(definition["tasks"])]
    if cases := _get_case_order(definition["tasks"]):
        content.append(cases)
    canonical = json.dumps(content, sort_keys=True, ensure_ascii=False, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).hexdigest()


def _get_case_order(tasks: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the conditions of each switch task without `on`, in order, by task name.

    The order matters for these switches, because they select the first condition that is true.
    """
    switches = {name: task["switch"] for name, task in tasks.items() if "switch" in task}
    return {name: list(switch["cases"]) for name, switch in switches.items() if "on" not in switch}


# ── Parsing: the work that is shared by all runs ────────────────────────────────────────────────────────────


@dataclass(frozen=True, slots=True)
class _DeclaredGraph:
    """The valid tasks of a workflow with the edges that its author declared, and with what follows from their files."""

    workflow: fields.WorkflowSpec
    numbers: Mapping[str, int]
    references: Sequence[TaskTemplateReferences]
    edges: Sequence[TaskEdges]
    directory_fields: Mapping[str, Json]
    written: Mapping[str, Json]
    """The tasks as they are written."""
    files: FileDependencies = field(default_factory=lambda: FileDependencies({}, needs_params=False))

    def infer_files(self, known: Mapping[str, Json] | None, problems: list[ValidationProblem]) -> FileDependencies:
        return infer_file_dependencies(self.workflow.tasks, self.references, self.edges, known, problems)

    def list_all_edges(self) -> list[TaskEdges]:
        """Return the declared and the inferred edges of each task."""
        edges = [*self.edges]
        for n, inferred in self.files.by_task.items():
            edges[n] = dict(sorted({**edges[n], **inferred.edges}.items()))
        return edges


def _build_graph(
    workflow: fields.WorkflowSpec, definition: Mapping[str, Json], problems: list[ValidationProblem]
) -> _DeclaredGraph | None:
    """Validate the tasks of a workflow and find their dependencies. Return None if there are problems."""
    numbers = {task.name: n for n, task in enumerate(workflow.tasks)}
    all_refs = _map_by_spec(
        workflow.tasks, lambda n: collect_references(workflow.tasks[n], workflow, numbers, problems), problems
    )
    edges = [
        build_edges(task, task_refs.task | task_refs.items, workflow, numbers, problems)
        for task, task_refs in zip(workflow.tasks, all_refs, strict=True)
    ]
    problems.extend(find_cycle_problems(workflow.tasks, edges))
    for task in workflow.tasks:
        if task.kind is TaskKind.JOB:
            problems.extend(extract_secrets(task.spec, workflow.params, task.spec_path))
    if problems:
        return None
    problems.extend(validate_finally_tasks(workflow.tasks, workflow.finally_tasks, edges))
    if problems:
        return None
    directory_fields = {name: definition[name] for name in WORKFLOW_DIRECTORY_FIELDS if name in definition}
    if (code := definition.get("code")) and fields.UploadSpec.model_validate(code).has_sources:
        directory_fields["code"] = code["digest"]
    graph = _DeclaredGraph(workflow, numbers, all_refs, edges, directory_fields, definition["tasks"])
    files = graph.infer_files(None, problems)
    return None if problems else replace(graph, files=files)


def _link_tasks(graph: _DeclaredGraph, problems: list[ValidationProblem]) -> tuple[ParsedTask, ...]:
    """Combine the declared and inferred edges, check the complete graph, and return its tasks."""
    tasks = _add_produced(graph)
    files = graph.files.by_task
    edges = graph.list_all_edges()
    reachability = compute_reachability(tasks, edges, problems)
    if not problems:
        problems.extend(find_file_conflicts(tasks, edges, reachability, graph.workflow.groups))
        problems.extend(find_temporary_problems(tasks, edges))
    if problems:
        return ()
    certain = {n: inferred.certain_writers for n, inferred in files.items()}
    tasks = apply_default_cache(replace(graph.workflow, tasks=tuple(tasks)), edges, graph.references, certain)
    waits = {n: inferred.earlier_writers for n, inferred in files.items()}
    tasks, all_edges = add_waiting_edges(tasks, edges, graph.numbers, waits)
    parsed = _map_by_spec(
        tasks, lambda n: _parse_task(n, tasks[n], graph, _parse_for_each(n, graph), problems), problems
    )
    bound = tuple(_bind_task(shared, n, tasks[n], graph, all_edges[n]) for n, shared in enumerate(parsed))
    if not any("temporary" in task.spec for task in tasks):
        return bound
    return tuple(
        _add_temporary_needs(task, list_temporary_needs(n, tasks, edges, files)) for n, task in enumerate(bound)
    )


def _add_temporary_needs(task: ParsedTask, needs: Mapping[str, bool]) -> ParsedTask:
    flags = {"has_temporary_outputs": "temporary" in task.plan.spec, "reads_temporary_files": bool(needs)}
    if not any(flags.values()):
        return task
    return replace(
        task, plan=replace(task.plan, temporary_needs=needs, policy=task.plan.policy.model_copy(update=flags))
    )


def _add_produced(graph: _DeclaredGraph) -> Sequence[TaskSpec]:
    """Return the tasks with `produced` in their specs. Tasks share a spec only if `_parse_task` treats them alike."""
    tasks = [*graph.workflow.tasks]
    specs = dict[object, dict[str, Json]]()
    for n, task in enumerate(tasks):
        files = graph.files.by_task.get(n, _NO_FILES)
        fields = {name: getattr(files, name) for name in _INFERRED_FIELDS}
        if graph.workflow.selection is not None:
            fields["companion_outputs"] = tuple(graph.workflow.selection.companion_outputs.get(task.name, ()))
        if files.links or files.wildcard_readers:
            key: object = n
        elif any(fields.values()):
            key = (id(task.spec), *fields.values())
        else:
            continue
        added = {name: [*value] if isinstance(value, tuple) else value for name, value in fields.items() if value}
        tasks[n] = replace(task, spec=specs.setdefault(key, task.spec | added))
    return tasks


def _map_by_spec(tasks: Sequence[TaskSpec], build: Callable[[int], T], problems: list[ValidationProblem]) -> list[T]:
    """Return `build(n)` for the number `n` of each task.

    Tasks that have the same spec object reuse the first result, unless building it added problems.
    """
    cache: dict[int, T] = {}
    found: list[T] = []
    for n, task in enumerate(tasks):
        check_cpu_limit()
        spec_id = id(task.spec)
        problem_count = len(problems)
        value = cache[spec_id] if spec_id in cache else build(n)
        if len(problems) == problem_count:
            cache[spec_id] = value
        found.append(value)
    return found


def _bind_task(shared: ParsedTask, n: int, task: TaskSpec, graph: _DeclaredGraph, edges: TaskEdges) -> ParsedTask:
    """Return a copy of a parsed task with its own number, name and dependencies. The spec remains shared."""
    conditions = {need: condition for need, condition in edges.items() if condition is not None}
    plan = replace(
        shared.plan,
        n=n,
        name=task.name,
        needs=tuple(edges),
        conditions=conditions,
        uncached_reason=task.uncached_reason,
    )
    if (files := graph.files.by_task.get(n)) is not None:
        inferred = frozenset({*files.edges, *files.earlier_writers} - graph.edges[n].keys())
        plan = replace(plan, file_needs=frozenset(files.writers), inferred_needs=inferred)
    return replace(shared, plan=plan)


def _parse_task(
    n: int, task: TaskSpec, graph: _DeclaredGraph, for_each: ParsedForEach | None, problems: list[ValidationProblem]
) -> ParsedTask:
    task_refs = graph.references[n]
    numbers = graph.numbers
    spec = task.spec
    references = task_refs.task
    is_workerless = task.kind in WORKERLESS_KINDS
    gather = _build_item_fields(n, graph) if for_each is None and graph.files.by_task.get(n, _NO_FILES).links else None
    is_plain = not gather and task.when is None and task.for_each is None and not task.data
    is_constant = is_plain and references == NO_REFERENCES and not is_workerless and not task.environment
    is_constant = is_constant and not any(TEMPLATE_OPEN in text for _, text in list_spec_templates(task.kind, spec, ()))
    is_constant = is_constant and spec.keys().isdisjoint(("script", "templates"))  # Rendering adds fields for these.
    # A job's resources are known only when the settings of its target have been applied.
    is_rendered_late = references.is_deferred or references.attempt or "resources" in references.names
    is_rendered_late = is_rendered_late or (task.kind is TaskKind.JOB and reads_input_size(spec))
    if is_constant:
        spec = validate_spec(task.kind, spec, task.spec_path, problems)
    plan = TaskPlan(
        n=n,
        name=task.name,
        kind=task.kind,
        scheduling_key=task.scheduling_key,
        needs=(),
        spec=spec,
        is_unresolved=is_rendered_late or bool(gather) or is_workerless or _varies_by_attempt(task),
        priority=task.priority,
        slots=task.slots,
        policy=task.policy,
        spec_json=serialize_spec(spec, task.spec_path, problems),
        explicit_fields=task.explicit_fields,
        templated_limits=task.templated_limits,
        role=task.role,
        builder=task.environment,
    )
    # Each item of a chained map reads the result of its own upstream item, and not that of the whole upstream map.
    followed = {graph.workflow.tasks[upstream].name for upstream in graph.files.by_task.get(n, _NO_FILES).followed}
    task_numbers = {name: numbers[name] for name in sorted((references.tasks | task_refs.items.tasks) - followed)}
    task_numbers |= {task.environment: numbers[task.environment]} if task.environment else {}
    data = split_map_data(task.data, () if task.for_each is None else task.item_rule.names, followed)
    data |= {"gather": gather} if gather else {}
    if graph.workflow.selection and task.name in graph.workflow.selection.forced and "cache" in task.data:
        data["is_forced"] = True
    touch = graph.workflow.selection and graph.workflow.selection.touch
    if touch and "cache" in task.data and task.kind is TaskKind.JOB:
        data["touch"] = {
            "is_named": task.name in touch.tasks,
            "results_dir": touch.results_dir,
            "published": [*touch.published],
            "rewritten": touch.rewritten.get(task.name, []),
        }
    return ParsedTask(plan, references, is_constant, task.when, task_numbers, for_each, data)


def _build_item_fields(n: int, graph: _DeclaredGraph) -> dict[str, Json]:
    """Return what `build_items` and `select_inputs` need to know about a task, besides its `for_each`.

    `uses` has all item variables of its templates, and `labels` those outside of `inputs`. `lists` has the inputs that
    are written together in one list, and `patterns` those with `*` and a variable that no link restricts to the item's
    own files. `unrendered` has the error for each name that must not be a column, and `inserted` the variables that
    reach the task as they are. The other entries are those of `ItemRule` and `TaskFileDependencies`.
    """
    task = graph.workflow.tasks[n]
    files = graph.files.by_task.get(n, _NO_FILES)
    rule = task.item_rule
    inputs = list_declared_paths(task, "inputs")
    selection = graph.workflow.selection
    has_tables = any(variable.source == TABLES for variable in rule.variables)
    found: dict[str, Json] = {"outputs": task.for_each and [path.text for path in list_declared_paths(task, "outputs")]}
    by_item = {text for link in files.links for text in (*link.inputs, *link.followed_inputs)}
    patterns = [path.text for path in inputs if "*" in path.text and path.text not in by_item]
    found["patterns"] = task.for_each and [text for text in patterns if list_variables(text)]
    found["wildcard_readers"] = [*map(list, files.wildcard_readers)]
    if files.links or has_tables:
        texts = dict.fromkeys(path.text for path in inputs)
        linked = {text for link in files.links for text in link.inputs}
        found |= {
            "links": [*map(list, files.links)],
            "inputs": [text for text in texts if text in linked or {*rule.names} & {*list_variables(text)}],
            "checked": files.checked,
            "uses": list_free_names(task),
            "wildcards": [*rule.wildcards],
            "labels": list_free_names(replace(task, spec=task.spec | {"inputs": ["."] * len(inputs)})),
            "lists": group_listed_inputs(task),
            "unrendered": describe_names_in_files(graph.written.get(task.name, {})) if has_tables else None,
            "inserted": list_inserted_names(task) if has_tables else None,
            "alternatives": group_alternatives(files.alternatives),
            "optional_gathers": files.optional_gathers,
            "unordered_outputs": selection.unordered_outputs.get(task.name) if selection else files.unordered_outputs,
        }
    return {name: value for name, value in (found | {"keys": [*rule.keys]}).items() if value}


def _parse_for_each(n: int, graph: _DeclaredGraph) -> ParsedForEach | None:
    tasks = graph.workflow.tasks
    files = graph.files.by_task.get(n, _NO_FILES)
    task = tasks[n]
    if (for_each := task.for_each) is None:
        return None
    stored = for_each.to_fields()
    if files.followed or task.inherits_items:
        stored = {name: stored[name] for name in _FOLLOWER_FIELDS if name in stored}
    elif texts := [stored.pop("over")] if for_each.glob else [file for _, file in for_each.files]:
        source = {} if for_each.glob in files.produced_listings else dict(graph.directory_fields)
        source["needs_directory"] = not {*map(get_glob_path, texts)}.isdisjoint(source.pop("source_paths", ()))
        produced = [position for position, text in enumerate(texts) if text in files.produced_listings]
        source |= {"pattern": texts[0]} if for_each.glob else {"files": texts, "produced": produced}
        if for_each.glob and "**" in for_each.glob:
            source["results_dir"] = task.spec.get("results_dir", DEFAULT_RESULTS_DIR)
        in_run = bool(graph.edges[n] or files.writers or task.policy.is_finally)
        stored["source"] = ItemSourceSpec(**source, in_run=in_run).to_payload()
    stored |= _build_item_fields(n, graph)
    if for_each.table and graph.workflow.launch and graph.workflow.launch.attachments:
        stored["attachments"] = [*graph.workflow.launch.attachments]
    if graph.workflow.selection and (selection := graph.workflow.selection.items.get(task.name)):
        stored["selection"] = selection.model_dump()
    touch = graph.workflow.selection and graph.workflow.selection.touch
    if touch and (named := touch.tasks.get(task.name)):
        stored["touched"] = named.model_dump()
    condition = NO_REFERENCES if task.when is None else compile_expression(task.when).references
    is_when_per_item = (
        any(need.condition == ON_EACH for need in task.needs)
        or not condition.names.isdisjoint(task.item_rule.names)
        or any(tasks[upstream].name in condition.tasks for upstream in files.followed)
    )
    return ParsedForEach(stored, graph.references[n].items, is_when_per_item)


def _varies_by_attempt(task: TaskSpec) -> bool:
    """Return whether the spec that is dispatched for a task may differ between attempts."""
    return bool(task.environment) or task.policy.uses_events
