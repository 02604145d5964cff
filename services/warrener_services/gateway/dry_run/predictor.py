"""Visits the tasks of a run in dependency order, to predict each of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from warrener.api.runs import DryRunTaskView, DryRunView, PublishingForecastView
from warrener.core.cpu_limit import CpuTimeLimit
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.messages.files import MAX_QUERIES
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole, TaskState
from warrener.sdk.encoding import parse_output
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.planning.unresolved_spec import build_item_spec
from warrener.workflows.spec.task import CACHE_OFF_REASON
from warrener.workflows.templates.filters import TemplateError
from warrener_services.control_plane.cache.cache_keys import compute_task_id
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.runs.layers import DependencyGraph
from warrener_services.control_plane.runs.required_results import describe_missing_result
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.dry_run.assumed_tables import AssumedTables
from warrener_services.gateway.dry_run.cache_lookups import CachePredictor
from warrener_services.gateway.dry_run.conditions import Startable, check_join, check_start, check_when, predict_switch
from warrener_services.gateway.dry_run.context import DryRunContext, yield_to_requests
from warrener_services.gateway.dry_run.environments import find_built_environment
from warrener_services.gateway.dry_run.job_starts import JobStartChecker
from warrener_services.gateway.dry_run.map_items import ItemLister
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.paths import list_read_paths, list_written_paths
from warrener_services.gateway.dry_run.predictions import Prediction, TaskOutcome, predict_failure
from warrener_services.gateway.dry_run.publishing import forecast_publishing
from warrener_services.gateway.dry_run.recreation import list_producers, predict_recreation
from warrener_services.gateway.dry_run.rendering import get_spec, render_known_parts, render_task
from warrener_services.gateway.dry_run.stops import mark_stops
from warrener_services.gateway.dry_run.touch import TouchedJob, check_touched
from warrener_services.gateway.dry_run.upstream_files import UpstreamFiles
from warrener_services.gateway.storage.site_files import SiteFileClient


async def predict_run(
    gateway: GatewayContext, definition: WorkflowDefinition, plan: RunPlan, run: RunRow
) -> DryRunView:
    """Return what each task and map item of a run would do, and how much it would copy.

    Args:
        gateway: The gateway.
        definition: The run's workflow.
        plan: The run's plan, with task classes and targets applied.
        run: The run, which is not stored.
    """
    dry_run = DryRunContext(gateway, definition, plan, run, SiteFileClient(gateway, run.project, run.env_id))
    has_results = await gateway.read(lambda tx: tx.events.results.count(1, project=run.project, workflow=plan.name))
    predictor = _RunPredictor(dry_run, has_results=bool(has_results), assumes_tables=bool(has_results))
    copied_bytes = await predictor.predict()
    if any(one.action == "fail" and one.assumed_tables for one in predictor.listed):
        # The old table may be the reason: it may lack a new column, or be gone.
        predictor = _RunPredictor(dry_run, has_results=bool(has_results), assumes_tables=False)
        copied_bytes = await predictor.predict()
    has_calls = any(task.policy.is_dynamic for task in plan.tasks)
    for one in predictor.listed:
        if one.action == "run":
            one.may_be_cached = one.depends_on is not None
    tasks = [
        DryRunTaskView.from_row(one, output=parse_output(one.output) if has_calls else None) for one in predictor.listed
    ]
    return DryRunView(
        workflow=plan.name,
        tasks=tasks,
        copied_bytes=copied_bytes,
        publishing=predictor.publishing,
        assumed_tables=[*predictor.tables.views.values()],
    )


class _RunPredictor:
    """Predicts the tasks of one run."""

    def __init__(self, dry_run: DryRunContext, *, has_results: bool, assumes_tables: bool) -> None:
        plan = dry_run.plan
        self._dry_run = dry_run
        self.listed: list[Prediction] = []
        self.publishing: PublishingForecastView | None = None
        self._graph = DependencyGraph(
            {task.n: task.spec.get("for_each", {}) if task.is_unresolved else {} for task in plan.tasks},
            [(need, task.n, task.conditions.get(need)) for task in plan.tasks for need in task.needs],
            [task.n for task in plan.tasks if task.policy.is_finally],
        )
        self._outcomes = Outcomes(plan)
        self._upstream = UpstreamFiles(dry_run, self._graph, self._outcomes)
        self._items = ItemLister(dry_run, self._outcomes, self._upstream)
        self._cache = CachePredictor(dry_run, self._outcomes, self._upstream, has_results=has_results)
        self.tables = AssumedTables(dry_run, self._graph, self._cache, plan.tasks if assumes_tables else ())
        self._jobs = JobStartChecker(dry_run, self._upstream)
        self._touched: list[TouchedJob] = []
        self._assumed_upstream: Sequence[str] = ()
        """The assumed tables upstream of the task that is being predicted."""
        self._n = 0
        """The number of that task."""

    async def predict(self) -> int:
        """Predict all tasks, and return the bytes that their jobs would get copied."""
        dry_run = self._dry_run
        unfinished: dict[int, TaskPlan] = {}
        for task in (dry_run.plan.tasks[n] for n in self._graph.positions):
            if task.policy.is_finally or not unfinished.keys().isdisjoint(task.needs):
                await self._finish(unfinished)
            self._assumed_upstream = self.tables.list_upstream(task)
            self._n = task.n
            if task.role is TaskRole.PUBLISH:  # Warrener adds this task, and the summary of a run omits it too.
                self._outcomes[task.n] = TaskOutcome([Prediction(task.name, "run")])
                if message := describe_missing_result(task.spec, self._outcomes.iter_writers):
                    self._add(predict_failure(task.name, message))
                else:
                    self.publishing = await forecast_publishing(
                        dry_run, self._outcomes, self._upstream, task, self.listed
                    )
            elif task.role is TaskRole.BUILDER:
                find = partial(find_built_environment, dry_run.run.project, dry_run.plan.name, task)
                output = await dry_run.gateway.read(find)
                built = Prediction("its environment, which is new", "run", output=output, is_repeatable=True)
                self._outcomes[task.n] = TaskOutcome([built])
            else:
                self._outcomes[task.n] = await self._predict_task(task)
                unfinished[task.n] = task
        await self._finish(unfinished)
        copied_bytes = await self._jobs.measure_copies()
        mark_stops(dry_run, self._graph, self.listed)
        return copied_bytes

    async def _finish(self, tasks: dict[int, TaskPlan]) -> None:
        """Complete the predictions for some tasks that do not depend on each other, and then clear `tasks`."""
        await self._cache.finish_lookups()
        touched, self._touched = self._touched, []
        await check_touched(self._dry_run, touched)
        for task in tasks.values():
            outcome = self._outcomes[task.n]
            for index, prediction in enumerate(outcome.predictions):
                if prediction.entry is None and prediction.state in (None, TaskState.SUCCEEDED):
                    await self.tables.assume(task, prediction)
                    self._upstream.add_writer(task.n, prediction)
                prediction.producers = list_producers(self._outcomes, task, None if outcome.items is None else index)
                predict_recreation(prediction)
        tasks.clear()

    def _add(self, prediction: Prediction) -> Prediction:
        prediction.assumed_tables = self._assumed_upstream
        prediction.n = self._n
        self.listed.append(prediction)
        return prediction

    async def _predict_task(self, task: TaskPlan) -> TaskOutcome:
        name = task.name
        spec = get_spec(task)
        if (blocked := check_join(self._dry_run.plan, self._outcomes, task)) is not None:
            return TaskOutcome([self._add(blocked)])
        if "for_each" not in spec:
            return TaskOutcome(
                await self._predict_batch(task, [await check_start(self._dry_run, self._outcomes, task, name, spec)])
            )
        results, pending = self._outcomes.get_results(spec)
        try:
            with CpuTimeLimit(self._dry_run.gateway.cpu_clock):
                skipped = check_when(name, spec, results, pending)
            found = skipped or await self._items.list_items(task, name, results, pending)
            if isinstance(found, Prediction):
                return TaskOutcome([self._add(found)])
        except (TaskFailedError, TemplateError) as error:
            return TaskOutcome([self._add(predict_failure(name, error))])
        outcome = self._outcomes[task.n] = TaskOutcome([], found)
        for start in range(0, len(found), MAX_QUERIES):
            checked = [
                await check_start(
                    self._dry_run, self._outcomes, task, f"{name}[{item.key}]", build_item_spec(spec, item), index=index
                )
                for index, item in enumerate(found[start : start + MAX_QUERIES], start)
            ]
            outcome.predictions += await self._predict_batch(task, checked)
        return outcome

    async def _predict_batch(self, task: TaskPlan, checked: Sequence[Startable | Prediction]) -> list[Prediction]:
        """Predict a task that is not a map, or some items of a map, given the results of `check_start`."""
        hits = await self._cache.reuse_traced(task, [one for one in checked if isinstance(one, Startable)])
        predictions = []
        for one in checked:
            if isinstance(one, Prediction):
                predictions.append(self._add(one))
            elif one.position in hits:
                predictions.append(self._add(hits[one.position]))
            else:
                predictions.append(await self._predict_rendered(task, one))
        return predictions

    async def _predict_rendered(self, task: TaskPlan, startable: Startable) -> Prediction:
        """Predict a task or an item from its rendered spec."""
        name, index, spec, results, pending = startable
        await yield_to_requests(index)
        try:
            with CpuTimeLimit(self._dry_run.gateway.cpu_clock):
                if task.kind is TaskKind.SWITCH:
                    return predict_switch(name, spec, results, pending)
                body = render_task(task, spec, results, pending)
                known = render_known_parts(task, spec, results) if isinstance(body, Prediction) else body
            if "cache" not in spec.get("data", ()):
                prediction = Prediction(name, "run", f"not cacheable: {_explain_uncached(task, spec)}")
            else:
                prediction = await self._cache.start_lookup(task, name, spec, body, results=results, index=index)
                if self.tables.may_write_table(task):
                    prediction.task_id = compute_task_id(spec, self._dry_run.run)
        except (TaskFailedError, InvalidWorkflowError, TemplateError) as error:
            return self._add(predict_failure(name, error))
        prediction.writes = list_written_paths(
            task.kind, spec["template"], None if isinstance(body, Prediction) else body
        )
        if task.temporary_needs and not isinstance(body, Prediction):
            prediction.reads = list_read_paths(task.kind, body)
        if "touch" in spec:
            self._touched.append(TouchedJob(prediction, task.scheduling_key.task_queue, known, spec))
        prediction.is_repeatable = task.kind in (TaskKind.ENV, TaskKind.STAGE)
        self._jobs.add(task, index, prediction, known)
        return self._add(prediction)


def _explain_uncached(task: TaskPlan, spec: Mapping[str, Any]) -> str:
    is_function = "function" in spec["template"]
    # A Python workflow gives a function with outputs `cache: false`, which its author has not written.
    if task.uncached_reason and not (is_function and task.uncached_reason == CACHE_OFF_REASON):
        return task.uncached_reason
    if task.kind is TaskKind.CALL or is_function:
        return "a function is cached only if it has `cache`"
    return "it declares no outputs" if task.kind is TaskKind.JOB else f"{task.kind} tasks always run"
