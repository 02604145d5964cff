"""Appends tasks to a running run, for a driver or for a task with `generates_tasks`.

This is the only way in which the tasks of a started run change. Nothing is removed, and no task is redefined. An
existing task can only gain dependencies on new ones, through `with_generated` or through files. Because a spec lists
the task's dependencies, the spec of such a task is derived again, unless the task has already started.

A task that has added tasks cannot run again in the same run (`rerun.reject_generators`), so tasks are never replaced.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from operator import itemgetter

from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import RunState
from warrener.core.task_kinds import GENERATED_TASK_PREFIX, TaskKind
from warrener.core.task_states import FINAL_TASK_STATES, TaskState
from warrener.core.validation_messages import find_non_json, format_path
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import DependencyEdge, TaskRow
from warrener.events.workflow_links import list_run_windows, validate_run_windows
from warrener.messages.turns import SHARED_FIELDS
from warrener.scheduling.critical_paths import build_successor_lists, find_downstream
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.generated_tasks import add_generated_tasks
from warrener.workflows.planning.plan import RunPlan, TaskPlan, get_spec_size_error
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.spec.overrides import OVERRIDES_FIELD, apply_overrides
from warrener.workflows.spec.workflow import MAX_TASKS
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.scheduler.lifecycle.admission import check_installation_support
from warrener_services.scheduler.lifecycle.expansion import build_item_rows, build_task_row, get_parent_deadline
from warrener_services.scheduler.lifecycle.helper_tasks import load_task
from warrener_services.scheduler.lifecycle.history import get_driver_state, update_driver
from warrener_services.scheduler.lifecycle.rerun import InvalidStateError, RunGraph, load_run_graph, reopen_tasks
from warrener_services.scheduler.lifecycle.run_completion import propagate_task_results
from warrener_services.scheduler.lifecycle.successors import is_joining
from warrener_services.scheduler.state.run_times import get_planned_duration_s
from warrener_services.scheduler.tick.tick import Tick

_CONTROL_FIELDS = frozenset(
    {"needs", "for_each", "repeat", "generates_tasks", "abort_on", "switch", "workflow", "driver", "is_driver"}
)
_CALL_NAME = "call"
_CALL_PREFIX = re.compile(rf"^tasks\.{_CALL_NAME}(?:\.|: )")


class CallAppender:
    """Adds the tasks of a driver to its run. Each is planned on its own, and can start at once.

    The cost does not depend on the size of the run, and the definition of the run stays as it is. `code` replaces
    that of the definition.
    """

    def __init__(self, tick: Tick, run: RunRow, code: Json = None) -> None:
        self._tick, self._run, self._next = tick, run, tick.get_last_task_number(run.id) + 1
        self._rows, self._edges = dict[int, TaskRow](), list[DependencyEdge]()
        definition = json.loads(tick.runs.get_definition(run.digest) or "{}") | ({"code": code} if code else {})
        self._header = {name: definition[name] for name in SHARED_FIELDS if name in definition}
        self._overrides = definition.get(OVERRIDES_FIELD, {})
        self._builders: dict[str, TaskRow] = {}
        self._plans: dict[str, list[TaskPlan]] = {}

    def check(self, name: str, fields: Mapping[str, Json]) -> None:
        """Raise now what `add` would raise for a task."""
        self._plans[name] = self._plan(name, fields)

    def add(
        self, name: str, fields: Mapping[str, Json], *,
        needs: Collection[int] = (), after: Sequence[str] = (), group: str = "", is_cleanup: bool = False,
        allow_failure: bool = True,
    ) -> TaskRow:  # fmt: skip
        """Add a task.

        Args:
            name: Its name.
            fields: Its fields, as in a workflow file.
            needs: The finished tasks to which it gets an edge.
            after: The names of the tasks whose results are a part of its cache key.
            group: The group in which it is shown.
            is_cleanup: Whether it runs although the run is being cancelled.
            allow_failure: Whether its failure raises no alert, because the driver may handle it.

        Raises:
            InvalidWorkflowError: If the task is invalid, or the installation cannot run it. Nothing is added then.
        """
        *builders, task = self._plans.pop(name, None) or self._plan(name, fields)
        spec = {**task.spec, "task": name} if task.is_unresolved else task.spec
        for builder in builders:
            row = self._get_builder(builder, is_cleanup=is_cleanup)
            spec["task_numbers"] = {builder.name: row.n}
        if after and "cache" in spec.get("data", ()):
            spec["data"] = {**spec["data"], "cache": {**spec["data"]["cache"], "after": [*after]}}
        changes = {"allow_failure": allow_failure, "survives_cancel": is_cleanup, "group": group or task.policy.group}
        call = self._insert(replace(task, name=name, spec_json=dump_json(spec)), changes)
        self._edges += ((call.run, n, call.n, None) for n in {*needs} if 0 < n < call.n and n not in self._rows)
        for row in (self._builders[builder.name] for builder in builders):
            if row.state not in FINAL_TASK_STATES:
                row.fanout, call.unmet_needs = row.fanout + 1, 1
                self._tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The fan-out is written with it.
                self._edges = [edge for edge in self._edges if edge[1:3] != (row.n, call.n)]
                self._edges.append((call.run, row.n, call.n, next(iter(task.conditions.values()), None)))
        return call

    def start(self) -> None:
        """Start the tasks that have been added."""
        self._tick.expand(self._run, self._rows.values(), self._edges)

    def _plan(self, name: str, fields: Mapping[str, Json]) -> list[TaskPlan]:
        """Return the env task of a task if it has one, and then the task itself."""
        tick, run = self._tick, self._run
        if name.startswith(GENERATED_TASK_PREFIX) or name.endswith("[]"):
            raise InvalidWorkflowError(["this name is reserved; choose another"])
        if unsupported := sorted(fields.keys() & _CONTROL_FIELDS):
            raise InvalidWorkflowError([f"a driver's task cannot have {unsupported[0]}; the driver decides what runs"])
        try:
            fields = apply_overrides(self._overrides, name, fields, is_call=True)
            fields, arguments = _split_arguments(fields)
            document = {**self._header, "tasks": {_CALL_NAME: fields}}
            definition = _parse_call(json.dumps(document))
            windows = list_run_windows(document) if "awaits" in fields else ()
            if problems := [
                *check_installation_support(tick, definition),
                *(validate_run_windows(tick.tx, run, windows) if windows else ()),
            ]:
                raise InvalidWorkflowError(problems)  # noqa: TRY301 - it gets the same treatment
            plan = definition.plan({}, run=get_run_context(run), eval_budget=tick.cost.new_evaluation_budget())
            return [*reversed(tick.prepare_plan(_add_arguments(plan, arguments)).tasks)]
        except InvalidWorkflowError as error:
            raise InvalidWorkflowError([_CALL_PREFIX.sub("", problem) for problem in error.problems]) from None

    def _get_builder(self, task: TaskPlan, *, is_cleanup: bool) -> TaskRow:
        """Return the task that builds an environment, and add one unless an earlier call has a usable one."""
        tick, driver = self._tick, load_task(self._tick, self._run.id, 0)
        assert driver is not None
        if task.name not in self._builders:
            known = get_driver_state(driver).builders or {}
            n = known.get(task.name) or tick.tx.tasks.get_numbers_by_name(driver.run, [task.name]).get(task.name)
            row = load_task(tick, driver.run, n)
            if row is None or (row.state in FINAL_TASK_STATES and row.state is not TaskState.SUCCEEDED):
                name = task.name if row is None else f"{task.name}-{self._next}"
                row = self._insert(replace(task, name=name), {"survives_cancel": is_cleanup})
            update_driver(tick, driver, builders={**known, task.name: row.n})
            self._builders[task.name] = row
        return self._builders[task.name]

    def _insert(self, task: TaskPlan, changes: Mapping[str, Json]) -> TaskRow:
        is_call = task.kind is not TaskKind.ENV
        task = replace(
            task, n=self._next, needs=(), policy=task.policy.model_copy(update={**changes, "is_call": is_call})
        )
        row = self._rows[task.n] = _insert_task(self._tick, self._run, task, get_planned_duration_s(task, None))
        self._next += 1
        return row


@lru_cache(maxsize=32)
def _parse_call(document: str) -> WorkflowDefinition:
    # With a `locate` function of its own, it does not displace whole workflows from their cache.
    return WorkflowDefinition.parse(json.loads(document), locate=partial(format_path))


def _split_arguments(fields: Mapping[str, Json]) -> tuple[Mapping[str, Json], Json]:
    """Separate arguments that are plain data from a task's fields, so that the calls of a function are parsed once."""
    arguments, path = fields.get("kwargs"), ("tasks", _CALL_NAME, "kwargs")
    if not (fields.get("function") and isinstance(arguments, dict)) or [*find_non_json(arguments, path)]:
        return fields, None
    if TEMPLATE_OPEN in (text := dump_json(arguments)) or "{%" in text:
        return fields, None
    return {**fields, "kwargs": {}}, arguments


def _add_arguments(plan: RunPlan, arguments: Json) -> RunPlan:
    if not arguments:
        return plan
    task, *builders = plan.tasks
    body = {**task.spec.get("template", task.spec), "kwargs": arguments}
    spec = {**task.spec, "template": body} if task.is_unresolved else body
    if problem := get_spec_size_error(text := dump_json(spec)):
        raise InvalidWorkflowError([problem])
    return replace(plan, tasks=(replace(task, spec=spec, spec_json=text), *builders))


def append_tasks(tick: Tick, run: RunRow, plan: RunPlan, paths_s: Sequence[float], dependents: Collection[str]) -> None:
    """Add those tasks of a plan that a run does not have yet, with their edges, and start the ones that can start.

    Args:
        tick: The current tick.
        run: The run to extend.
        plan: The new tasks and all existing ones.
        paths_s: The critical path of each task of the plan.
        dependents: The names of the existing tasks whose dependencies the new tasks extend.

    Raises:
        InvalidStateError: If the run would have too many tasks, or has a corrupt one. Nothing is changed in that case.
        InvalidWorkflowError: If the targets file or the scheduling policy rejects the plan.
    """
    plan, graph = tick.prepare_plan(plan), _load_current_graph(tick, run)
    numbers = {row.name: row.n for row in graph.rows.values() if row.parent is None}
    names = [task.name for task in plan.tasks if task.name not in numbers]
    if run.tasks + len(names) > MAX_TASKS:
        raise InvalidStateError(f"a run can have at most {MAX_TASKS:,} tasks; continue in a new run")
    added = {name: n for n, name in enumerate(names, tick.get_last_task_number(run.id) + 1)}
    tasks = plan.renumber(numbers | added).tasks
    new = ((task, path_s) for task, path_s in zip(tasks, paths_s, strict=True) if task.name in added)
    rows = [_insert_task(tick, run, task, path_s) for task, path_s in new]
    _connect_tasks(tick, run, graph, rows, [task for task in tasks if task.name in added or task.name in dependents])


def _insert_task(tick: Tick, run: RunRow, task: TaskPlan, path_s: float) -> TaskRow:
    row = build_task_row(run, task, 0, path_s, tick.now, latest_deadline=get_parent_deadline(tick, run))
    tick.tasks.insert(row)
    tick.changes.maps.new_items.extend(build_item_rows(run, task))
    run.tasks += 1
    run.unfinished += 1
    return row


def _load_current_graph(tick: Tick, run: RunRow) -> RunGraph:
    """Load a run's graph, including the tasks and edges that this tick has added."""
    tick.runs.extended.add(run.id)
    try:
        graph = load_run_graph(tick, run)
    except ValueError as error:
        raise InvalidStateError(str(error)) from error
    return RunGraph(
        graph.rows, [*graph.needs, *(edge[1:] for edge in tick.changes.tasks.new_needs if edge[0] == run.id)]
    )


def _connect_tasks(tick: Tick, run: RunRow, graph: RunGraph, new: Sequence[TaskRow], tasks: Sequence[TaskPlan]) -> None:
    """Add the missing edges that lead to `tasks`, and make those that have not started wait for them."""
    rows, known = {**graph.rows, **{row.n: row for row in new}}, {edge[:2] for edge in graph.needs}
    edges = [(n, task.n, task.conditions.get(n)) for task in tasks for n in task.needs if (n, task.n) not in known]
    for upstream, n, condition in edges:
        tick.changes.tasks.new_needs.append((run.id, upstream, n, condition))
        if run.id not in tick.runs.expanded:  # Otherwise its uncommitted edges are already taken from `new_needs`.
            tick.maps.following_items[TaskRef(run.id, upstream)].append((condition, rows[n]))
    tick.state.runs.dependency_graphs.pop(run.id, None)
    for upstream, count in Counter(edge[0] for edge in edges).items():
        row = rows[upstream]
        row.fanout += count
        tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The fan-out is written with the spec.
    waiting = {row.n for row in new}
    for task in (task for task in tasks if task.n in graph.rows):
        row = rows[task.n]
        if is_joining(row):
            waiting.add(row.n)
        if is_joining(row) or (row.state in FINAL_TASK_STATES and row.state is not TaskState.SUCCEEDED):
            tick.tasks.replace_spec(row, task.spec_json, templated=task.is_unresolved)
            row.policy = task.policy
    extended = RunGraph(rows, sorted([*graph.needs, *edges], key=itemgetter(0, 1)))
    reopen_tasks(tick, run, extended, waiting, keeps_outcome=True)


def append_generated_tasks(tick: Tick, row: TaskRow, output: str) -> str:
    """Add the tasks defined in a task's output to its run, before the task is marked as succeeded.

    Returns:
        An error message if the tasks cannot be added, otherwise an empty string.
    """
    propagate_task_results(tick)  # The graph must reflect the tasks that finished earlier in this tick.
    run = tick.runs.get_for_update(row.run)
    text = None if run is None else tick.runs.get_definition(run.digest)
    if run is None or text is None:
        return "the definition of its run is missing from the database"
    if run.state == RunState.ACCEPTED:
        return (
            "its large run was still being written to the database, and could not accept more tasks yet; rerun the task"
        )
    digest = run.digest
    try:
        definition = _extend_definition(tick, run, text, row.name, json.loads(output))
        if definition is None:
            return ""
        before, after = (plan_run(tick, run, one) for one in (tick.runs.load_definition(run.digest, text), definition))
        paths_s = tick.state.history.get_critical_paths(tick.tx, after)
        dependents = _find_dependents(before, after)
        tick.runs.save_definition(definition)
        # A new task may start at once, and then reads its sub-workflow from the run's definition.
        run.digest, run.revised = definition.digest, True
        append_tasks(tick, run, after, paths_s, dependents)
    except (InvalidWorkflowError, InvalidStateError) as error:
        run.digest = digest
        is_invalid = isinstance(error, InvalidWorkflowError)
        return f"{'the tasks in its output are invalid' if is_invalid else 'cannot add tasks to its run'}: {error}"
    return ""


def plan_run(tick: Tick, run: RunRow, definition: WorkflowDefinition) -> RunPlan:
    """Plan a definition with a run's parameters and attributes. Raise `InvalidWorkflowError` if that fails."""
    return definition.plan(
        json.loads(run.params), run=get_run_context(run), eval_budget=tick.cost.new_evaluation_budget()
    )


def _find_dependents(before: RunPlan, after: RunPlan) -> set[str]:
    """Return the names of the existing tasks whose plan refers to the generated tasks.

    Raises:
        InvalidWorkflowError: If the generated tasks contradict the order of the existing ones.
    """
    numbers = {task.name: task.n for task in after.tasks}
    successors, found = build_successor_lists([task.needs for task in after.tasks]), set[str]()
    for old in before.renumber(numbers).tasks:
        new = after.tasks[old.n]
        if ({*old.needs}, old.spec_json, old.policy) != ({*new.needs}, new.spec_json, new.policy):
            found.add(old.name)
        for n in {*old.needs} - {*new.needs}:
            if old.n not in find_downstream([n], successors.__getitem__):
                message = f"with the new tasks, it would no longer run after {after.tasks[n].name}; rename their files"
                raise InvalidWorkflowError([f"tasks.{old.name}: {message}"])
    return found


def _extend_definition(tick: Tick, run: RunRow, text: str, parent: str, output: Json) -> WorkflowDefinition | None:
    """Return a run's definition extended by the tasks in an output, or None if there are none.

    The tasks are validated like a submission.

    Raises:
        InvalidWorkflowError: If the generated tasks are invalid. Problems that the run already had are ignored.
    """
    extended = add_generated_tasks(json.loads(text), parent, output)
    if not output["tasks"]:
        return None
    definition = WorkflowDefinition.parse(extended)
    if problems := check_installation_support(tick, definition):
        known = set(check_installation_support(tick, WorkflowDefinition.load_stored(text)))
        problems = [problem for problem in problems if problem not in known]
    grown = definition.definition
    added = {
        "workflow": grown["workflow"],
        "schedule": grown.get("schedule"),
        "tasks": {name: grown["tasks"][name] for name in output["tasks"]},
        "workflows": output.get("workflows"),
    }
    if problems := [*problems, *validate_run_windows(tick.tx, run, list_run_windows(added))]:
        raise InvalidWorkflowError(problems)
    return definition
