"""Appends the tasks of a driver to its run.

This is the only way in which the tasks of a started run change. Nothing is removed, and no task is redefined.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import GENERATED_TASK_PREFIX, TaskKind
from warrener.core.task_states import FINAL_TASK_STATES, TaskFlag, TaskState
from warrener.core.validation_messages import find_non_json, format_path
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import DependencyEdge, TaskRow
from warrener.events.workflow_links import list_run_windows, validate_run_windows
from warrener.messages.turns import SHARED_FIELDS
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan, get_spec_size_error
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.spec.overrides import OVERRIDES_FIELD, apply_overrides
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.scheduler.lifecycle.admission import check_limits
from warrener_services.scheduler.lifecycle.expansion import build_task_row
from warrener_services.scheduler.lifecycle.helper_tasks import load_task
from warrener_services.scheduler.lifecycle.history import get_driver_state, update_driver
from warrener_services.scheduler.state.run_times import get_planned_duration_s
from warrener_services.scheduler.tick.tick import Tick

_CONTROL_FIELDS = frozenset({"needs", "for_each", "switch", "driver", "is_driver"})
_CALL_NAME = "call"
_CALL_PREFIX = re.compile(rf"^tasks\.{_CALL_NAME}(?:\.|: )")


class CallAppender:
    """Adds the tasks of a driver to its run. Each is planned on its own, and can start at once.

    The cost does not depend on the size of the run, and the definition of the run stays as it is. `code` replaces
    that of the definition.
    """

    def __init__(self, tick: Tick, run: RunRow, code: Json = None) -> None:
        self._tick = tick
        self._run = run
        self._next = tick.get_last_task_number(run.id) + 1
        self._rows = dict[int, TaskRow]()
        self._edges = list[DependencyEdge]()
        definition = json.loads(tick.runs.get_definition(run.digest) or "{}") | ({"code": code} if code else {})
        self._header = {name: definition[name] for name in SHARED_FIELDS if name in definition}
        self._overrides = definition.get(OVERRIDES_FIELD, {})
        self._builders: dict[str, TaskRow] = {}
        self._plans: dict[str, list[TaskPlan]] = {}

    def check(self, name: str, fields: Mapping[str, Json]) -> None:
        """Raise now what `add` would raise for a task."""
        with self._tick.cpu.step(self._run):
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
        with self._tick.cpu.step(self._run):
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
                row.fanout = row.fanout + 1
                call.unmet_needs = 1
                self._tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The fan-out is written with it.
                self._edges = [edge for edge in self._edges if edge[1:3] != (row.n, call.n)]
                self._edges.append((call.run, row.n, call.n, next(iter(task.conditions.values()), None)))
        return call

    def start(self) -> None:
        """Start the tasks that have been added."""
        self._tick.expand(self._run, self._rows.values(), self._edges)

    def _plan(self, name: str, fields: Mapping[str, Json]) -> list[TaskPlan]:
        """Return the env task of a task if it has one, and then the task itself."""
        tick = self._tick
        run = self._run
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
                *check_limits(tick, definition),
                *(validate_run_windows(tick.tx, run, windows) if windows else ()),
            ]:
                raise InvalidWorkflowError(problems)  # noqa: TRY301 - it gets the same treatment
            plan = definition.plan({}, run=get_run_context(run))
            return [*reversed(tick.config_files.prepare_plan(_add_arguments(plan, arguments)).tasks)]
        except InvalidWorkflowError as error:
            raise InvalidWorkflowError([_CALL_PREFIX.sub("", problem) for problem in error.problems]) from None

    def _get_builder(self, task: TaskPlan, *, is_cleanup: bool) -> TaskRow:
        """Return the task that builds an environment, and add one unless an earlier call has a usable one."""
        tick = self._tick
        driver = load_task(self._tick, self._run.id, 0)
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
        row = build_task_row(self._run, task, 0, get_planned_duration_s(task, None), self._tick.now)
        if task.name.endswith("]"):  # A driver marks the calls of a map by their names, as in `fit[7]`.
            row.flags |= TaskFlag.MAPPED
        self._rows[task.n] = row
        self._tick.tasks.insert(row)
        self._run.tasks += 1
        self._run.unfinished += 1
        self._next += 1
        return row


@lru_cache(maxsize=32)
def _parse_call(document: str) -> WorkflowDefinition:
    # With a `locate` function of its own, it does not displace whole workflows from their cache.
    return WorkflowDefinition.parse(json.loads(document), locate=partial(format_path))


def _split_arguments(fields: Mapping[str, Json]) -> tuple[Mapping[str, Json], Json]:
    """Separate arguments that are plain data from a task's fields, so that the calls of a function are parsed once."""
    call = fields.get("call")
    if isinstance(call, dict) and call.get("reference"):
        arguments = call.get("args")
        rest = {**fields, "call": {**call, "args": {}}}
    else:
        arguments = fields.get("kwargs") if fields.get("function") else None
        rest = {**fields, "kwargs": {}}
    if not isinstance(arguments, dict) or [*find_non_json(arguments, ("tasks", _CALL_NAME, "kwargs"))]:
        return fields, None
    text = dump_json(arguments)
    if TEMPLATE_OPEN in text or "{%" in text:
        return fields, None
    return rest, arguments


def _add_arguments(plan: RunPlan, arguments: Json) -> RunPlan:
    if not arguments:
        return plan
    task, *builders = plan.tasks
    body = {**task.spec.get("template", task.spec), "args" if task.kind is TaskKind.CALL else "kwargs": arguments}
    spec = {**task.spec, "template": body} if task.is_unresolved else body
    text = dump_json(spec)
    problem = get_spec_size_error(text)
    if problem:
        raise InvalidWorkflowError([problem])
    return replace(plan, tasks=(replace(task, spec=spec, spec_json=text), *builders))
