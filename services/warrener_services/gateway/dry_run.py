"""Predicts which tasks of a run would run and which are cached, without storing or running anything.

The tasks are visited in dependency order, on the assumption that each one that runs succeeds. Joins, conditions, items,
templates, layers and keys come from the functions that real runs use, and `resolve` decides what is reused. A cached
task provides its output and its manifest to the tasks after it. A task that would run provides neither, so whatever
uses them *depends on* it. The lookups of tasks that do not depend on each other are done together.
As in a real run, a job whose last result has a trace that still holds is not rendered.
"""

from __future__ import annotations

import asyncio
import json
import re
import sys
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, count
from typing import Any, NamedTuple

from pydantic import ValidationError

from warrener.api.runs import DryRunAction, DryRunTaskView, DryRunView, PublishingForecastView
from warrener.cache.cache_keys import (
    PickleScope,
    WorkKey,
    compute_task_id,
    compute_trace_id,
    compute_work_key,
    may_have_trace,
    needs_input_digests,
    render_cached_spec,
)
from warrener.cache.resolve import (
    FORCED_REASON,
    Execute,
    Follow,
    Reuse,
    Work,
    build_touch_request,
    build_work,
    explain_miss,
    get_traced_key,
    list_entry_keys,
    resolve,
)
from warrener.core.cpu_limit import MAX_LONG_STEP_S, CpuTimeLimit
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.core.ids import TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.package_changes import describe_package_change
from warrener.core.shell_and_paths import normalize_path
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import NO_RESULT_REASON, TaskRole, TaskState
from warrener.core.validation_messages import has_scheme
from warrener.db.base import Transaction
from warrener.db.rows.results import ResultCacheEntryRow
from warrener.db.rows.runs import RunFilter, RunRow
from warrener.files.manifest import matches_glob
from warrener.messages.files import (
    MAX_COPIED_BYTES,
    MAX_LAYERS,
    MAX_PLANNED_PATHS,
    MAX_QUERIES,
    InputDigests,
    InputQuery,
    Layer,
    TaskFiles,
    hash_layers,
    parse_task_files,
)
from warrener.scheduling.joins import (
    ON_EACH,
    DependencyVerdict,
    EdgeCondition,
    JoinDecision,
    JoinMode,
    evaluate_edge,
    evaluate_join,
)
from warrener.scheduling.wait_state import ExaminedInputs
from warrener.sdk.encoding import parse_output
from warrener.workflows.job_inputs import list_job_words
from warrener.workflows.layers import DependencyGraph
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.gathered_inputs import select_inputs
from warrener.workflows.planning.item_builder import ItemResult, LinkedItems, build_items, finish
from warrener.workflows.planning.item_paths import OutputIndex
from warrener.workflows.planning.map_items import (
    ITEM_SOURCE_FIELDS,
    ItemLink,
    ListingPage,
    ListingSpec,
    MapItem,
    build_listing,
    chunk_built_items,
    list_links,
    parse_item_chunk,
)
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.planning.required_results import describe_missing_result, is_writer
from warrener.workflows.planning.unresolved_spec import (
    TaskResults,
    build_context,
    build_item_spec,
    evaluate_switch,
    evaluate_when,
    may_read_tasks,
    render_spec,
)
from warrener.workflows.sources import may_create_any_file
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.spec.task import CACHE_OFF_REASON
from warrener.workflows.spec.task_kinds import JobSpec, prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateError
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.site_files import NoWorkerError, SiteFileClient

_ANY_FILE = "*"
_MAX_LOOKUPS_PER_READ = 200
_ITEMS_PER_TURN = 10
_TARGET_DIGEST = re.compile(r"-[0-9a-f]{8}$")
"""The part of a generated target name that changes with the batch options, which do not affect environments."""
_NO_WORKER_REASON = "no job worker responded, and only a worker can read its files; see `warrener workers`"


@dataclass(slots=True, eq=False)
class _Prediction:
    """What would happen to one task or map item.

    Attributes:
        state: Its final state, or None if that is not known.
        output: Its output as JSON, or None if only running it can tell.
        entry: The cache entry that it would use.
        writes: The paths and patterns that it would write.
        is_repeatable: Whether it runs every time, but usually with the same result, as a stage task does.
        reads: The paths and patterns that it would read, or nothing if they are not known.
        layer: The manifest of the outputs in `entry`, if it has any.
        missing: Its temporary outputs, if a cache hit would come without them.
        producers: The tasks and items whose temporary outputs it may read.
    """

    name: str
    action: DryRunAction
    reason: str = ""
    depends_on: str | None = None
    state: TaskState | None = TaskState.SUCCEEDED
    output: str | None = None
    entry: ResultCacheEntryRow | None = None
    writes: Sequence[str] = ()
    is_repeatable: bool = False
    reads: Sequence[str] = ()
    layer: Layer | None = None
    missing: Sequence[str] = ()
    producers: Sequence[_Prediction] = ()


class _Startable(NamedTuple):
    """A task, or the item at a position, whose conditions are met. `_get_results` explains the last two fields."""

    name: str
    position: int | None
    spec: Mapping[str, Any]
    results: TaskResults
    pending: Mapping[str, _Prediction]


class _Lookup(NamedTuple):
    """A cached task or item whose inputs are all known. The lookup fills in its prediction."""

    prediction: _Prediction
    task: TaskPlan
    spec: Mapping[str, Any]
    body: dict[str, Json]
    results: TaskResults
    tickets: Mapping[str, Sequence[str]]
    layers: list[Layer]


class _Touched(NamedTuple):
    """A job in a run with `--touch`, with its rendered spec as far as that is known, and its unresolved spec."""

    prediction: _Prediction
    queue: str
    body: dict[str, Json]
    spec: Mapping[str, Any]


class _Job(NamedTuple):
    """A job that may get copies of its inputs, or find old outputs.

    `layers` has the outputs of its cached upstream tasks. `planned` has what the others write, if it is in the project.
    """

    prediction: _Prediction
    queue: str
    body: dict[str, Json]
    layers: list[Layer]
    has_explicit_needs: bool
    planned: list[str] | None


@dataclass(slots=True)
class _TaskOutcome:
    """The predictions for one task of a plan.

    Attributes:
        predictions: One for each item if `items` is known, and otherwise one for the whole task.
    """

    predictions: list[_Prediction]
    items: Sequence[MapItem] | None = None

    @property
    def state(self) -> TaskState | None:
        if self.items is None:
            return self.predictions[0].state
        states = {item.state for item in self.predictions}
        return TaskState.FAILED if states & {TaskState.FAILED, TaskState.UPSTREAM_FAILED} else TaskState.SUCCEEDED


@dataclass(slots=True)
class _Upstream:
    """The files upstream of a task. An item gets `layers[0]`, what it needs of `followed[0]`, `layers[1]`, and so on.

    Attributes:
        whole: The upstream tasks that are not followed item by item.
        followed: The number of each of the others, and whether an edge leads from there to the task.
        writers: The results of `_WriterIndex.find` so far.
    """

    whole: set[int]
    layers: list[list[Layer]]
    followed: list[tuple[int, bool]]
    writers: dict[tuple[str, ...], list[_Prediction]] = field(default_factory=dict)


@dataclass(slots=True)
class _WriterIndex:
    """Finds the tasks that write a path. They are indexed by the part of each pattern before its first `*`."""

    by_prefix: dict[str, list[tuple[str, int, _Prediction]]] = field(default_factory=dict)
    prefixes: list[str] = field(default_factory=list)

    def add(self, n: int, prediction: _Prediction) -> None:
        for pattern in prediction.writes:
            if (prefix := pattern.partition("*")[0]) not in self.by_prefix:
                insort(self.prefixes, prefix)
            self.by_prefix.setdefault(prefix, []).append((pattern, n, prediction))

    def find(self, inputs: Sequence[str], upstream: Collection[int]) -> list[_Prediction]:
        """Return the predictions of the upstream tasks and items that may write one of these inputs."""
        found: dict[_Prediction, None] = {}
        for name in inputs:
            own = name.partition("*")[0]
            longer = self.prefixes[
                bisect_left(self.prefixes, own) : bisect_left(self.prefixes, own + chr(sys.maxunicode))
            ]
            for prefix in (*(own[:length] for length in range(len(own))), *longer):
                for pattern, n, prediction in self.by_prefix.get(prefix, ()):
                    if n in upstream and _may_overlap(pattern, name):
                        found[prediction] = None
        return [*found]


def _may_overlap(first: str, second: str) -> bool:
    """Return whether two paths or patterns may refer to the same file, or one may be inside the other."""

    def may_match(one: str, other: str) -> bool:
        if "*" not in one or "*" not in other:
            return matches_glob(one, other) or matches_glob(other, one)
        starts = sorted((name.partition("*")[0] for name in (one, other)), key=len)
        ends = sorted((name.rpartition("*")[2] for name in (one, other)), key=len)
        return starts[1].startswith(starts[0]) and ends[1].endswith(ends[0])

    return _ANY_FILE in (first, second) or all(map(may_match, first.split("/"), second.split("/")))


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
    predictor = _RunPredictor(gateway, definition, plan, run)
    await predictor.predict()
    copied_bytes = await predictor.measure_copies()
    has_calls = any(task.policy.is_dynamic for task in plan.tasks)
    tasks = [
        DryRunTaskView.from_row(one, output=parse_output(one.output) if has_calls else None) for one in predictor.listed
    ]
    return DryRunView(workflow=plan.name, tasks=tasks, copied_bytes=copied_bytes, publishing=predictor.publishing)


class _RunPredictor:
    """Predicts the tasks of one run."""

    def __init__(self, gateway: GatewayContext, definition: WorkflowDefinition, plan: RunPlan, run: RunRow) -> None:
        self._gateway = gateway
        self._definition = definition
        self._plan = plan
        self._run = run
        self._files = SiteFileClient(gateway, run.project, run.env_id)
        self.listed: list[_Prediction] = []
        self.publishing: PublishingForecastView | None = None
        self._computed: dict[str, _Prediction] = {}
        """The task that would compute each cache key."""
        self._near: RunRow | None = None
        """The run that holds the latest hit. Its site has the manifests."""
        self._layer_numbers = count()
        """Numbers the layers. Map items have no task numbers yet."""
        self._numbers = {task.name: task.n for task in plan.tasks}
        self._outcomes: dict[int, _TaskOutcome] = {}
        self._writers = _WriterIndex()
        """Has the tasks and items that would run, or may."""
        self._graph = DependencyGraph(
            {task.n: task.spec.get("for_each", {}) if task.is_unresolved else {} for task in plan.tasks},
            [(need, task.n, task.conditions.get(need)) for task in plan.tasks for need in task.needs],
            [task.n for task in plan.tasks if task.policy.is_finally],
        )
        self._lookups: list[_Lookup] = []
        self._jobs: list[_Job] = []
        self._touched: list[_Touched] = []
        self._upstream: _Upstream | None = None
        self._has_results = False

    async def predict(self) -> None:
        gateway = self._gateway
        where = {"project": self._run.project, "workflow": self._plan.name}
        self._has_results = bool(await gateway.read(lambda tx: tx.events.results.count(1, **where)))
        unfinished: dict[int, TaskPlan] = {}
        for task in (self._plan.tasks[n] for n in self._graph.positions):
            if task.policy.is_finally or not unfinished.keys().isdisjoint(task.needs):
                await self._finish(unfinished)
            if task.role is TaskRole.PUBLISH:  # Warrener adds this task, and the summary of a run omits it too.
                self._outcomes[task.n] = _TaskOutcome([_Prediction(task.name, "run")])
                if message := describe_missing_result(task.spec, self._iter_writers):
                    self._add(_predict_failure(task.name, message))
                else:
                    self.publishing = await self._forecast_publishing(task)
            elif task.role is TaskRole.BUILDER:
                output = await gateway.read(partial(self._find_built_environment, task))
                built = _Prediction("its environment, which is new", "run", output=output, is_repeatable=True)
                self._outcomes[task.n] = _TaskOutcome([built])
            else:
                self._upstream = None
                self._outcomes[task.n] = await self._predict_task(task)
                unfinished[task.n] = task
        await self._finish(unfinished)

    async def measure_copies(self) -> int:
        """Return the bytes of existing files that the jobs which would run get copied. Call `predict` first.

        This also predicts the failure of a job whose input is missing on its host, unless another task may create it,
        and that of a job which would find files of earlier runs in the project.
        """
        by_queue: dict[str, list[InputQuery]] = {}
        for n, job in enumerate(self._jobs):
            if job.prediction.action == "run":
                task = f"{self._plan.name}/{job.prediction.name}"
                query = InputQuery(
                    n=n, job=job.body, layers=job.layers, is_size_only=True, task=task, planned=job.planned or []
                )
                by_queue.setdefault(job.queue, []).append(query)
        total_bytes = 0
        for queue, queries in by_queue.items():
            with suppress(NoWorkerError):
                answers = await self._files.query_inputs(queries, queue, self._near)
                total_bytes += sum(answer.copied_bytes for answer in answers)
                for answer in answers:
                    job = self._jobs[answer.n]
                    is_certain = job.planned is not None or (job.body.get("code") and not job.has_explicit_needs)
                    if answer.is_task_error and is_certain:
                        job.prediction.action = "fail"
                        job.prediction.reason = answer.problem
        return min(total_bytes, MAX_COPIED_BYTES)

    async def _forecast_publishing(self, task: TaskPlan) -> PublishingForecastView | None:
        """Ask a job worker what would become of the earlier results."""
        self._upstream = None
        spec = task.spec if task.is_unresolved else {"task_numbers": {}, "template": task.spec}
        queue = next((one.scheduling_key.task_queue for one in self._plan.tasks if one.kind is TaskKind.JOB), None)
        layers = self._list_layers(task, None, ())
        uncached = (one for one in self.listed if one.entry is None and one.action != "skip")
        planned = sorted({path for one in uncached for path in one.writes} - {_ANY_FILE})
        if queue is None or isinstance(layers, _Prediction) or len(planned) > MAX_PLANNED_PATHS:
            return None
        with suppress(NoWorkerError, TaskFailedError, TemplateError):
            body = _render(task, spec, *self._get_results(spec))
            if isinstance(body, dict) and body.get("directory") and not body.get("code"):
                request = {"spec": body, "workflow": self._plan.name, "run": self._run.id, "planned": planned}
                found = await self._files.request(self._near, queue, action="forecast", layers=layers, listing=request)
                return PublishingForecastView.model_validate(found.page) if found.page else None
        return None

    def _iter_writers(self, n: int, path: str) -> Iterator[tuple[str, TaskState | None]]:
        """Yield the name and the expected state of a task, or of those of its items that write a path."""
        outcome = self._outcomes[n]
        for index, prediction in enumerate(outcome.predictions):
            if outcome.items is None or is_writer(outcome.items[index], path):
                yield prediction.name, prediction.state

    async def _finish(self, tasks: dict[int, TaskPlan]) -> None:
        """Complete the predictions for some tasks that do not depend on each other, and then clear `tasks`."""
        lookups, self._lookups = self._lookups, []
        for queue in dict.fromkeys(lookup.task.scheduling_key.task_queue for lookup in lookups):
            await self._look_up([lookup for lookup in lookups if lookup.task.scheduling_key.task_queue == queue], queue)
        touched, self._touched = self._touched, []
        for name in dict.fromkeys(job.queue for job in touched):
            await self._check_touched([job for job in touched if job.queue == name], name)
        for task in tasks.values():
            outcome = self._outcomes[task.n]
            for index, prediction in enumerate(outcome.predictions):
                if prediction.entry is None and prediction.state in (None, TaskState.SUCCEEDED):
                    self._writers.add(task.n, prediction)
                prediction.producers = self._list_producers(task, None if outcome.items is None else index)
                _predict_recreation(prediction)
        tasks.clear()

    async def _check_touched(self, jobs: Sequence[_Touched], queue: str) -> None:
        """Predict whether `--touch` accepts the outputs of some jobs that would otherwise run."""
        jobs = [job for job in jobs if job.prediction.action in ("run", "unknown")]

        def build_queries(tx: Transaction) -> list[InputQuery]:
            queries = []
            for n, job in enumerate(jobs):
                previous = tx.events.get_latest_result(compute_task_id(job.spec, self._run))
                touch = build_touch_request(job.spec["touch"], previous)
                task = f"{self._plan.name}/{job.prediction.name}"
                queries.append(InputQuery(n=n, job=job.body, touch=touch, task=task))
            return queries

        with suppress(NoWorkerError):
            for answer in await self._files.query_inputs(await self._gateway.read(build_queries), queue, self._near):
                prediction = jobs[answer.n].prediction
                if not answer.problem:
                    prediction.action = "accept"
                    prediction.state = TaskState.SUCCEEDED
                    if prediction.depends_on is not None:
                        prediction.reason = f"if the new result of {prediction.depends_on} affects it"
                elif prediction.depends_on is None or jobs[answer.n].spec["touch"]["is_named"]:
                    prediction.action = "fail"
                    prediction.state = TaskState.FAILED
                    prediction.reason = answer.problem

    def _get_upstream(self, task: TaskPlan) -> _Upstream:
        """Return the upstream files of the task that is being predicted. All its items share this."""
        if self._upstream is None:
            self._upstream = _Upstream(set(), [], [])
            layers = list[Layer]()
            for n, is_whole, is_direct in self._graph.list_upstream(task.n):
                outcome = self._outcomes[n]
                if task.policy.is_dynamic and not is_direct:  # Its workflow function has chosen the files that it gets.
                    continue
                if is_whole or outcome.items is None:
                    self._upstream.whole.add(n)
                    layers += (one.layer._replace(is_direct=is_direct) for one in outcome.predictions if one.layer)
                else:
                    self._upstream.layers.append(self._files.pack(layers))
                    self._upstream.followed.append((n, is_direct))
                    layers = []
            self._upstream.layers.append(self._files.pack(layers))
        return self._upstream

    def _list_layers(self, task: TaskPlan, index: int | None, reads: Sequence[str] | None) -> list[Layer] | _Prediction:
        """Return the layers of a task or item, or an uncached upstream one that may write `reads`, or anything."""
        upstream = self._get_upstream(task)
        if (key := (_ANY_FILE,) if reads is None else tuple(reads)) not in upstream.writers:
            upstream.writers[key] = self._writers.find(key, upstream.whole)
        if reads is None and upstream.writers[key]:
            return upstream.writers[key][0]
        layers = [*upstream.layers[0]]
        writers = [*upstream.writers[key]]
        needed = {} if index is None else self._graph.list_upstream_items(task.n, index, self._get_needs)
        uncached = list[_Prediction]()
        outputs = OutputIndex()
        for (n, is_direct), following in zip(upstream.followed, upstream.layers[1:], strict=True):
            items = [self._outcomes[n].predictions[one] for one in needed.get(n, ())]
            uncached += (item for item in items if item.entry is None)
            own = [item.layer._replace(is_direct=is_direct) for item in items if item.layer]
            layers += (*self._files.pack(own), *following)
        if reads is None:
            return uncached[0] if uncached else layers
        for position, item in enumerate(uncached):
            outputs.add(position, item.writes)
        writers += (uncached[position] for name in reads if uncached for position in outputs.find(name))
        return min(writers, key=_is_uncertain) if writers else layers

    def _get_needs(self, n: int, index: int) -> Sequence[Sequence[int]]:
        items = self._outcomes[n].items
        return items[index].needs if items else ()

    def _find_built_environment(self, task: TaskPlan, tx: Transaction) -> str | None:
        """Return the output that an env task had in a recent run. Its environment is assumed to exist still."""
        queue = task.scheduling_key.task_queue
        on_same_host: str | None = None
        for run in tx.runs.search(RunFilter(workflow=self._plan.name, with_continued=True))[0]:
            numbers = tx.tasks.get_numbers_by_name(run.id, [task.name]).values()
            for row in tx.tasks.load([TaskRef(run.id, n) for n in numbers]).values():
                spec = {name: value for name, value in row.spec.fields.items() if not name.startswith("pinned")}
                if row.state is not TaskState.SUCCEEDED or run.project != self._run.project or spec != task.spec:
                    continue
                if row.task_queue == queue:
                    return row.output
                if _TARGET_DIGEST.sub("", row.task_queue) == _TARGET_DIGEST.sub("", queue):
                    on_same_host = on_same_host or row.output
        return on_same_host or self._find_earlier_project_environment(task, tx)

    def _find_earlier_project_environment(self, task: TaskPlan, tx: Transaction) -> str | None:
        """Return the output of the last build of the project's lock file on a host, with what has changed since."""
        if (versions := task.spec.get("locked_versions")) is None:
            return None
        host = _TARGET_DIGEST.sub("", task.scheduling_key.task_queue)
        for run in tx.runs.search(RunFilter(workflow=self._plan.name, with_continued=True))[0]:
            for row in tx.tasks.list_builders(run.id) if run.project == self._run.project else ():
                before = row.spec.fields.get("locked_versions")
                is_built = row.state is TaskState.SUCCEEDED and _TARGET_DIGEST.sub("", row.task_queue) == host
                if is_built and before is not None and row.spec.fields.get("modules") == task.spec.get("modules"):
                    return dump_json(parse_output(row.output) | {"change": describe_package_change(before, versions)})
        return None

    def _list_producers(self, task: TaskPlan, index: int | None) -> list[_Prediction]:
        """Return the predictions for the tasks and items whose deleted temporary outputs a task or item may read."""
        return [
            producer
            for name, is_by_item in task.temporary_needs.items()
            if self._numbers[name] in self._outcomes
            for producer in self._list_upstream(task, name, index if is_by_item else None)
            if producer.missing
        ]

    def _add(self, prediction: _Prediction) -> _Prediction:
        self.listed.append(prediction)
        return prediction

    async def _predict_task(self, task: TaskPlan) -> _TaskOutcome:
        name = task.name
        spec = task.spec if task.is_unresolved else {"task_numbers": {}, "template": task.spec}
        if (blocked := self._join(task, name)) is not None:
            return _TaskOutcome([self._add(blocked)])
        if "for_each" not in spec:
            return _TaskOutcome(await self._predict_batch(task, [await self._check_start(task, name, spec)]))
        results, pending = self._get_results(spec)
        try:
            with CpuTimeLimit(self._gateway.cpu_clock):
                skipped = _check_when(name, spec, results, pending)
            found = skipped or await self._list_items(task, name, results, pending)
            if isinstance(found, _Prediction):
                return _TaskOutcome([self._add(found)])
        except (TaskFailedError, TemplateError) as error:
            return _TaskOutcome([self._add(_predict_failure(name, error))])
        outcome = self._outcomes[task.n] = _TaskOutcome([], found)
        for start in range(0, len(found), MAX_QUERIES):
            checked = [
                await self._check_start(task, f"{name}[{item.key}]", build_item_spec(spec, item), index)
                for index, item in enumerate(found[start : start + MAX_QUERIES], start)
            ]
            outcome.predictions += await self._predict_batch(task, checked)
        return outcome

    def _join(self, task: TaskPlan, name: str) -> _Prediction | None:
        """Return the prediction for a task whose dependencies do not let it start for certain, and otherwise None."""
        edges = []
        for n in task.needs:
            need = self._outcomes[n]
            condition = task.conditions.get(n)
            whole = _Prediction(self._plan.tasks[n].name, "run", state=need.state)
            if condition == ON_EACH and need.items:  # Each item depends on its own upstream item instead.
                whole.state = TaskState.SUCCEEDED
            edges.append((whole if need.items is not None else need.predictions[0], condition))
        return _check_edges(name, task.policy.join, edges)

    def _list_needed(self, task: TaskPlan, index: int | None) -> list[tuple[ItemLink, list[_Prediction]]]:
        """Return the links of a map to other maps, each with the upstream items that one of its items needs."""
        needs = (
            ()
            if index is None
            else zip(list_links(task.spec["for_each"]), self._get_needs(task.n, index), strict=False)
        )
        return [(link, [self._outcomes[link.n].predictions[n] for n in of]) for link, of in needs if link.is_map]

    def _load_results(self, link: ItemLink, indexes: Iterable[int]) -> list[ItemResult]:
        """Return the results of some linked items. One that would run is assumed to write all its optional outputs."""
        return [
            ItemResult(one.state, parse_task_files(one.entry.files).found_paths if one.entry else one.writes)
            for one in map(self._outcomes[link.n].predictions.__getitem__, indexes)
        ]

    def _load_linked(self, fields: Mapping[str, Json]) -> list[LinkedItems | None] | _Prediction:
        """Return what `build_items` needs as `linked`, or the prediction for a task without which that is not known."""
        found: list[LinkedItems | None] = []
        for link in list_links(fields):
            outcome = self._outcomes[link.n]
            is_listed = outcome.items is not None or not link.is_map
            for one in outcome.predictions if link.splits or not is_listed else ():
                if one.entry is None and one.state in (None, TaskState.SUCCEEDED):
                    return one
            results = self._load_results(link, range(len(outcome.predictions) if link.splits else 0))
            items = outcome.items if link.is_map else LinkedItems().items
            found.append(None if items is None else LinkedItems(items, results))
        return found

    def _gather(self, task: TaskPlan, name: str, spec: Mapping[str, Any]) -> Mapping[str, Any] | _Prediction:
        """Return the spec of a task with the files that it gathers, or its prediction if it has none."""
        if (fields := spec.get("gather")) is None:
            return spec
        if "files" in fields:
            item = MapItem("", spec["item"], files=fields["files"])
        elif isinstance(linked := self._load_linked(fields), _Prediction):
            return _predict_unlisted(task, name, f"its inputs depend on {linked.name}")
        else:
            [item] = finish(build_items(spec, {}, linked))
        gathered, skip_reason, error = select_inputs(fields, item, self._load_results)
        if skip_reason:
            return _Prediction(name, "skip", skip_reason, state=TaskState.SKIPPED)
        spec = {**spec, "gathered": gathered, "item": {**spec.get("item", {}), **item.variables}}
        if error:
            return _check_when(name, spec, *self._get_results(spec)) or _predict_failure(name, error)
        return spec

    def _list_upstream(self, task: TaskPlan, name: str, index: int | None) -> list[_Prediction]:
        """Return the predictions for an upstream task, or only for the items that item number `index` needs."""
        needed = (items for link, items in self._list_needed(task, index) if link.task == name)
        return next(needed, self._outcomes[self._numbers[name]].predictions)

    def _get_results(
        self, spec: Mapping[str, Any], followed: Mapping[str, _Prediction] | None = None
    ) -> tuple[TaskResults, dict[str, _Prediction]]:
        """Return the upstream results for a task's templates, and the upstream tasks whose outputs are not known."""
        results: dict[str, dict[str, Json]] = {}
        pending: dict[str, _Prediction] = {}
        outcomes = {name: self._outcomes[n] for name, n in spec["task_numbers"].items()}
        outcomes |= {name: _TaskOutcome([item]) for name, item in (followed or {}).items()}
        for name, outcome in outcomes.items():
            done = [item for item in outcome.predictions if item.state in (None, TaskState.SUCCEEDED)]
            results[name] = {"state": outcome.state}
            if (unknown := next((item for item in done if item.output is None), None)) is not None:
                pending[name] = unknown
            elif outcome.items is not None:
                outputs = [parse_output(item.output) for item in outcome.predictions]
                results[name] |= {"output": outputs, "states": [item.state for item in outcome.predictions]}
            elif done:
                results[name]["output"] = parse_output(done[0].output)
        return results, pending

    async def _list_items(
        self, task: TaskPlan, name: str, results: TaskResults, pending: Mapping[str, _Prediction]
    ) -> Sequence[MapItem] | _Prediction:
        """Return the items of a map, or a prediction for the whole map if they are not known."""
        fields = task.spec["for_each"]
        context = build_context(task.spec, results)
        text = json.dumps([fields.get(field) for field in (*ITEM_SOURCE_FIELDS, "source", "key")])
        linked = next((one for need, one in pending.items() if _mentions_task(text, need)), self._load_linked(fields))
        if isinstance(linked, _Prediction):
            return _predict_unlisted(task, name, f"its items depend on {linked.name}")
        listed: Iterable[Json] | _Prediction | None = None
        if "size" in fields:
            listed = (item for _, chunk in task.items for item in parse_item_chunk(chunk))
        elif "source" in fields:
            with CpuTimeLimit(self._gateway.cpu_clock):
                listing = build_listing(task.spec, context, task.scheduling_key.task_queue)
            listed = await self._read_listing(task, name, listing)
        if isinstance(listed, _Prediction):
            return listed
        steps = build_items(task.spec, context, linked, listed=listed)

        def build() -> list[MapItem]:
            with CpuTimeLimit(self._gateway.cpu_clock, MAX_LONG_STEP_S):
                items = finish(steps)
                deque(chunk_built_items(items), maxlen=0)  # Check their size, as a scheduler will.
                return items

        return await asyncio.to_thread(build)

    async def _read_listing(self, task: TaskPlan, name: str, listing: ListingSpec) -> Sequence[Json] | _Prediction:
        """Let a worker list the matches of a map's glob, or read its files."""
        source = listing.source
        files = self._files
        layers = (
            self._list_layers(task, None, source.files or [to_star_pattern(source.pattern)]) if source.in_run else []
        )
        if isinstance(layers, _Prediction):
            return _predict_unlisted(task, name, f"its items depend on {layers.name}")
        if self._may_files_appear(task) or isinstance(self._list_layers(task, None, [_ANY_FILE]), _Prediction):
            listing = listing.model_copy(update={"table_map": None})
        entries = list[Json]()
        page = ListingPage(items=[], next=listing.cursor)
        while page.next is not None and len(entries) <= listing.max_items:
            try:
                response = await files.request(
                    self._near, task.scheduling_key.task_queue, action="items", layers=layers,
                    listing=listing.model_copy(update={"cursor": page.next}).to_payload(),
                    code_address=await files.sign_upload(source.code),
                )  # fmt: skip
            except NoWorkerError:
                return _predict_unlisted(task, name, _NO_WORKER_REASON)
            if response.page is None:
                if response.is_unreachable or self._may_files_appear(task):
                    return _predict_unlisted(task, name, response.error)
                return _predict_failure(name, response.error)
            page = ListingPage(**response.page)
            entries += page.items
        return listing.join_pages(entries)

    async def _predict_batch(self, task: TaskPlan, checked: Sequence[_Startable | _Prediction]) -> list[_Prediction]:
        """Predict a task that is not a map, or some items of a map, given the results of `_check_start`."""
        hits = await self._reuse_traced(task, [one for one in checked if isinstance(one, _Startable)])
        predictions = []
        for one in checked:
            if isinstance(one, _Prediction):
                predictions.append(self._add(one))
            elif one.position in hits:
                predictions.append(self._add(hits[one.position]))
            else:
                predictions.append(await self._predict_rendered(task, one))
        return predictions

    async def _check_start(
        self, task: TaskPlan, name: str, spec: Mapping[str, Any], index: int | None = None
    ) -> _Startable | _Prediction:
        """Return the prediction for a task, or the item with the given index, unless it would start for certain."""
        await _yield_turn(index)
        needed = self._list_needed(task, index)
        edges = [(item, link.get_condition(is_first=not n)) for link, items in needed for n, item in enumerate(items)]
        results, pending = self._get_results(spec, {link.task: of[0] for link, of in needed if link.is_followed and of})
        try:
            with CpuTimeLimit(self._gateway.cpu_clock):
                found = _check_edges(name, JoinMode.ALL_SUCCEEDED, edges) or self._gather(task, name, spec)
                if isinstance(found, _Prediction):
                    return found
                return _check_when(name, found, results, pending) or _Startable(name, index, found, results, pending)
        except (TaskFailedError, InvalidWorkflowError, TemplateError) as error:
            return _predict_failure(name, error)

    async def _reuse_traced(self, task: TaskPlan, items: Sequence[_Startable]) -> dict[int | None, _Prediction]:
        """Return a prediction for each of some jobs that reuses a result whose trace holds, by its index."""
        if not items or not self._may_use_traces(items[0].spec):
            return {}
        reads_tasks = may_read_tasks(task.spec)
        trace_ids = [self._compute_trace_id(task, item, reads_tasks=reads_tasks) for item in items]
        read = self._gateway.read
        results = await read(lambda tx: tx.events.get_traced_results([*filter(None, trace_ids)]))
        traced = {n: results[trace_id] for n, trace_id in enumerate(trace_ids) if trace_id in results}
        if not traced:
            return {}
        self._near = await read(lambda tx: _load_holder(tx, traced[min(traced)])) or self._near
        files = {n: parse_task_files(result.files) for n, result in traced.items()}
        queries = [
            InputQuery(n=n, trace=result.trace or "", expected=files[n].expected) for n, result in traced.items()
        ]
        try:
            answers = await self._files.query_inputs(queries, task.scheduling_key.task_queue, self._near)
        except NoWorkerError:
            return {}
        hits = {}
        for answer in (answer for answer in answers if answer.digest):
            item = items[answer.n]
            result = traced[answer.n]
            work = self._build_work(get_traced_key(result), item.spec, [result])
            if isinstance(resolve(work, answer.to_examined(), [result], self._gateway.clock.now()), Reuse):
                hits[item.position] = hit = _predict_hit(item.name, result)
                hit.layer = self._build_layer(files[answer.n])
        return hits

    def _may_use_traces(self, spec: Mapping[str, Any]) -> bool:
        """Return whether a task or its items need not be rendered if they are hits."""
        data = spec.get("data", {})
        if "cache" not in data or "awaits" in data or "run_status" in spec or self._run.force or "is_forced" in spec:
            return False
        may_be_recreated = spec["template"].get("temporary")  # Then it matters which files it reads and writes.
        return may_have_trace(spec) and not may_be_recreated

    def _compute_trace_id(self, task: TaskPlan, item: _Startable, *, reads_tasks: bool) -> str:
        """Return the trace ID that the scheduler would compute for a job, or nothing if a task must run before it."""
        layers = self._list_layers(task, item.position, None)
        after = self._list_after(task, item.spec, item.position)
        is_waiting = item.pending or any(one.entry is None for one in chain.from_iterable(after.values()))
        if is_waiting or isinstance(layers, _Prediction):
            return ""
        results = {
            name: result
            for name, result in item.results.items()
            if reads_tasks or name in after or name in item.spec["task_numbers"]  # See `MapItemTemplate.may_read`.
        }
        return compute_trace_id(item.spec, results, self._run, _list_tickets(after), hash_layers(layers))

    def _list_after(self, task: TaskPlan, spec: Mapping[str, Any], index: int | None) -> dict[str, list[_Prediction]]:
        """Return the predictions for the tasks in `cache.after`, or for those of their items that count."""
        names = spec["data"]["cache"].get("after", ())
        followed = {link.task for link, _ in self._list_needed(task, index) if link.is_followed} if names else ()
        return {
            need: [
                item
                for item in self._list_upstream(task, need, index if need in followed else None)
                if item.state is not TaskState.SKIPPED
            ]
            for need in names
        }

    def _build_layer(self, files: TaskFiles) -> Layer | None:
        return Layer(next(self._layer_numbers), files.outputs) if files.outputs else None

    def _build_work(self, key: WorkKey, spec: Mapping[str, Any], entries: Sequence[ResultCacheEntryRow]) -> Work:
        pool = next((entry.pool for entry in entries if entry.pool), "")  # That of a run is not known before it starts.
        return build_work(key, PickleScope(self._run.owner or "", pool), spec["data"]["cache"], is_forced=False)

    async def _predict_rendered(self, task: TaskPlan, startable: _Startable) -> _Prediction:
        """Predict a task or an item from its rendered spec."""
        name, index, spec, results, pending = startable
        await _yield_turn(index)
        try:
            with CpuTimeLimit(self._gateway.cpu_clock):
                if task.kind is TaskKind.SWITCH:
                    return _predict_switch(name, spec, results, pending)
                body = _render(task, spec, results, pending)
                known = _render_known_parts(task, spec, results) if isinstance(body, _Prediction) else body
            if "cache" not in spec.get("data", ()):
                prediction = _Prediction(name, "run", f"not cacheable: {_explain_uncached(task, spec)}")
            else:
                prediction = await self._start_lookup(task, name, spec, body, results=results, index=index)
        except (TaskFailedError, InvalidWorkflowError, TemplateError) as error:
            return self._add(_predict_failure(name, error))
        prediction.writes = _list_written_paths(
            task.kind, spec["template"], None if isinstance(body, _Prediction) else body
        )
        if task.temporary_needs and not isinstance(body, _Prediction):
            prediction.reads = _list_read_paths(task.kind, body)
        if "touch" in spec:
            self._touched.append(_Touched(prediction, task.scheduling_key.task_queue, known, spec))
        prediction.is_repeatable = task.kind in (TaskKind.ENV, TaskKind.STAGE)
        is_in_project = prefers_project_dir(known.get("workdir"), known.get("function"))
        may_stop = is_in_project and "function" not in known and known.get("old_outputs") != "keep"
        if task.kind is TaskKind.JOB and (may_stop or not is_in_project):
            layers = self._list_layers(task, index, ())
            assert not isinstance(layers, _Prediction)
            builders = (n for n in task.needs if self._plan.tasks[n].role is TaskRole.BUILDER)
            has_explicit_needs = not {*task.needs} <= {*task.inferred_needs, *builders}
            planned = self._list_planned(task, known) if may_stop else None
            queue = task.scheduling_key.task_queue
            self._jobs.append(_Job(prediction, queue, known, layers, has_explicit_needs, planned))
        return self._add(prediction)

    def _list_planned(self, task: TaskPlan, body: Mapping[str, Any]) -> list[str]:
        """Return what the upstream tasks that are not cached may write among the inputs and outputs of a job."""
        upstream = self._get_upstream(task)
        paths = [path for name in ("inputs", "outputs") for path in body.get(name, ()) if isinstance(path, str)]
        writers = self._writers.find(paths, {*upstream.whole, *(n for n, _ in upstream.followed)})
        planned = sorted({pattern for writer in writers for pattern in writer.writes} - {_ANY_FILE})
        return planned if len(planned) <= MAX_PLANNED_PATHS else [_ANY_FILE]

    async def _start_lookup(
        self, task: TaskPlan, name: str, spec: Mapping[str, Any], body: dict[str, Json] | _Prediction, *,
        results: TaskResults, index: int | None,
    ) -> _Prediction:  # fmt: skip
        """Return the prediction for a cached task. If that depends on its key, `_finish` fills it in."""
        cache = spec["data"]["cache"]
        if self._run.force or "is_forced" in spec:
            return _Prediction(name, "run", FORCED_REASON)
        if cache["scope"] == "task" and not self._has_results:  # No file needs to be read.
            task_id = compute_task_id(spec, self._run)
            own = _Prediction(name, "run", NO_RESULT_REASON)
            first = self._computed.setdefault(task_id, own)  # A map may have two equal items.
            return own if first is own else _predict_dependent(name, first)
        after = self._list_after(task, spec, index)
        blockers = [item for items in after.values() for item in items if item.entry is None]
        found: list[Layer] | _Prediction = body if isinstance(body, _Prediction) else []
        if not isinstance(body, _Prediction) and needs_input_digests(spec, body):
            is_function_call = task.policy.is_dynamic and "function" in body  # It gets only the files that it names.
            # Finding out what it reads takes long, and matters only if something upstream may write files.
            found = self._list_layers(task, index, None)
            if isinstance(found, _Prediction):
                found = self._list_layers(
                    task, index, [_ANY_FILE] if is_function_call else _list_read_paths(task.kind, body)
                )
        if isinstance(found, _Prediction) or blockers:
            task_id = compute_task_id(spec, self._run)
            blocker = min([found, *blockers] if isinstance(found, _Prediction) else blockers, key=_is_uncertain)
            if cache["scope"] == "task" and not await self._gateway.read(
                lambda tx: tx.events.get_latest_result(task_id)
            ):
                return _Prediction(name, "run", NO_RESULT_REASON)
            return _predict_dependent(name, blocker)
        assert not isinstance(body, _Prediction)
        own = _Prediction(name, "unknown")
        self._lookups.append(_Lookup(own, task, spec, body, results, _list_tickets(after), found))
        return own

    async def _look_up(self, lookups: Sequence[_Lookup], queue: str) -> None:
        """Fill in the predictions for some cached tasks of one queue."""
        read = self._gateway.read
        no_files = InputDigests(n=0)
        queries = [
            InputQuery(n=n, job=one.body, layers=one.layers, is_fast=one.spec["data"]["cache"]["inputs"] == "fast")
            for n, one in enumerate(lookups)
            if needs_input_digests(one.spec, one.body)
        ]
        if queries and self._near is None:
            task_id = compute_task_id(lookups[0].spec, self._run)
            self._near = await read(lambda tx: _load_holder(tx, tx.events.get_latest_result(task_id)))
        try:
            answers = {answer.n: answer for answer in await self._files.query_inputs(queries, queue, self._near)}
        except NoWorkerError:
            answers = {query.n: InputDigests(n=query.n, problem=_NO_WORKER_REASON) for query in queries}

        def predict(start: int, tx: Transaction) -> None:
            batch = [*enumerate(lookups[start : start + _MAX_LOOKUPS_PER_READ], start)]
            keys = [self._compute_key(lookup, answers.setdefault(n, no_files)) for n, lookup in batch]
            scope = PickleScope(self._run.owner or "", "")
            entry_keys = {
                n: list_entry_keys(key.digest, key.add_inputs(answers[n].digest), scope)
                for (n, _), key in zip(batch, keys, strict=True)
                if isinstance(key, WorkKey)
            }
            entries = tx.events.results.get(chain.from_iterable(entry_keys.values()))
            for (n, lookup), key in zip(batch, keys, strict=True):
                own = lookup.prediction
                if isinstance(key, _Prediction):
                    found = key
                elif (first := self._computed.get(entry_keys[n][0], own)) is not own:
                    found = _predict_dependent(own.name, first)
                else:
                    own_entries = [entries[name] for name in entry_keys[n] if name in entries]
                    found = self._resolve(tx, lookup, key, own_entries, answers[n].to_examined())
                    if found.action == "run":
                        self._computed[entry_keys[n][0]] = own
                own.action = found.action
                own.reason = found.reason
                own.depends_on = found.depends_on
                own.state = found.state
                own.output = found.output
                own.entry = found.entry
                own.layer = own.entry and self._build_layer(parse_task_files(own.entry.files))

        for start in range(0, len(lookups), _MAX_LOOKUPS_PER_READ):
            await read(partial(predict, start))
        hits = [(lookup, layer) for lookup in lookups if (layer := lookup.prediction.layer)]
        if hits:
            self._near = await read(lambda tx: _load_holder(tx, hits[0][0].prediction.entry)) or self._near
        await self._find_deleted({layer: lookup for lookup, layer in hits if lookup.body.get("temporary")}, queue)

    async def _find_deleted(self, hits: Mapping[Layer, _Lookup], queue: str) -> None:
        """Set `missing` for those of some hits whose temporary outputs were deleted."""
        files = self._files
        layers = [*hits]
        with suppress(NoWorkerError):
            for page in (layers[start : start + MAX_LAYERS] for start in range(0, len(layers), MAX_LAYERS)):
                deleted = {*(await files.request(self._near, queue, action="deleted", layers=files.pack(page))).tasks}
                for lookup in (hits[layer] for layer in page if layer.task in deleted):
                    lookup.prediction.missing = lookup.body["temporary"]

    def _compute_key(self, lookup: _Lookup, inputs: InputDigests) -> WorkKey | _Prediction:
        name = lookup.prediction.name
        if inputs.missing:
            return _Prediction(name, "unknown", "the outputs of an upstream task are no longer stored")
        if inputs.problem:
            is_certain = inputs.is_task_error and not self._may_files_appear(lookup.task)
            return (
                _predict_failure(name, inputs.problem) if is_certain else _Prediction(name, "unknown", inputs.problem)
            )
        try:
            with CpuTimeLimit(self._gateway.cpu_clock):
                return compute_work_key(lookup.spec, lookup.body, lookup.results, self._run, lookup.tickets)
        except TaskFailedError as error:
            return _predict_failure(name, error)

    def _may_files_appear(self, task: TaskPlan) -> bool:
        """Return whether a file that no task declares may appear between now and the start of a task."""
        if task.policy.is_dynamic or self._definition.definition.get("awaits"):
            return True
        written = self._definition.definition["tasks"]
        upstream = {one.n for one in self._graph.list_upstream(task.n)}
        return any(
            other.policy.approve
            or other.policy.delay_s
            or "awaits" in written.get(other.name, ())
            or (other is not task and may_create_any_file(self._definition.task_templates[other.n]))
            for other in self._plan.tasks
            if other is task or other.n in upstream
        )

    def _resolve(
        self,
        tx: Transaction,
        lookup: _Lookup,
        key: WorkKey,
        entries: Sequence[ResultCacheEntryRow],
        inputs: ExaminedInputs,
    ) -> _Prediction:
        name = lookup.prediction.name
        match resolve(self._build_work(key, lookup.spec, entries), inputs, entries, self._gateway.clock.now()):
            case Reuse(result):
                return _predict_hit(name, result)
            case Follow(lease):
                return _Prediction(name, "unknown", f"{lease.run}/{lease.task} is computing the same result")
            case Execute(reason) if reason:
                return _Prediction(name, "run", reason)
            case _:
                return _Prediction(name, "run", explain_miss(key, inputs, tx.events.get_latest_result(key.task_id)))


async def _yield_turn(index: int | None) -> None:
    """Keep a large map from stopping the gateway's other requests."""
    if not (index or 0) % _ITEMS_PER_TURN:
        await asyncio.sleep(0)


def _list_tickets(after: Mapping[str, Sequence[_Prediction]]) -> dict[str, list[str]]:
    return {need: [item.entry.ticket for item in items if item.entry] for need, items in after.items()}


def _predict_hit(name: str, result: ResultCacheEntryRow) -> _Prediction:
    return _Prediction(name, "cached", f"computed by {result.run}/{result.task}", output=result.output, entry=result)


def _load_holder(tx: Transaction, entry: ResultCacheEntryRow | None) -> RunRow | None:
    if entry is None:
        return None
    run = entry.holder_run or entry.run
    return tx.runs.load([run]).get(run)


def _is_uncertain(prediction: _Prediction) -> bool:
    """Return whether a task that is not cached may leave the tasks that depend on it unaffected."""
    return prediction.is_repeatable or prediction.action != "run"


def _predict_recreation(reader: _Prediction) -> None:
    """Change the predictions for the cached tasks that would run again to give a task their temporary outputs."""
    pending = [reader] if reader.action in ("run", "unknown") else []
    while pending:
        reader = pending.pop()
        for producer in reader.producers:
            is_read = not reader.reads or any(_may_overlap(a, b) for a in producer.missing for b in reader.reads)
            if is_read and _get_certainty(producer) < _get_certainty(reader):
                verb = "needs" if reader.action == "run" else "may need"
                producer.action = reader.action
                producer.depends_on = reader.depends_on
                producer.reason = f"{reader.name} {verb} its temporary output"
                pending.append(producer)


def _get_certainty(prediction: _Prediction) -> int:
    """Return a number that is higher the more certain it is that a task runs."""
    return {"unknown": 1, "run": 2 if prediction.depends_on else 3}.get(prediction.action, 0)


def _check_edges(
    name: str, mode: JoinMode, edges: Sequence[tuple[_Prediction, EdgeCondition | None]]
) -> _Prediction | None:
    """Return the prediction for a task that these dependencies do not let start for certain, and otherwise None."""
    seen = DependencyVerdict.NEUTRAL
    blocker = ""
    for position, (need, condition) in enumerate(edges, 1):
        chosen = need.output if condition is not None and condition.cases else "null"
        if need.state is None or (chosen is None and need.state is TaskState.SUCCEEDED):
            return _predict_unknown(name, f"whether it runs depends on {need.name}")
        verdict = evaluate_edge(condition, need.state, json.loads(chosen or "null"))
        if verdict not in (DependencyVerdict.SATISFIED, DependencyVerdict.NEUTRAL):
            blocker = blocker or need.name
        decision, seen = evaluate_join(mode, seen, verdict, len(edges) - position)
        if decision is JoinDecision.RUN:
            break
        if decision is not None:
            state = TaskState.SKIPPED if decision is JoinDecision.SKIP else TaskState.UPSTREAM_FAILED
            return _Prediction(name, "skip", f"its dependency on {blocker} is not met", state=state)
    return None


def _check_when(
    name: str, spec: Mapping[str, Any], results: TaskResults, pending: Mapping[str, _Prediction]
) -> _Prediction | None:
    """Return the prediction for a task whose `when` condition is false or not known, and otherwise None."""
    if (when := spec.get("when")) is None:
        return None
    references = compile_expression(when).references
    if references.run_status:
        return _predict_unknown(name, "whether it runs depends on the outcome of the run")
    if unknown := sorted(references.tasks & pending.keys()):
        return _predict_unknown(name, f"whether it runs depends on {pending[unknown[0]].name}")
    if evaluate_when(spec, results):
        return None
    return _Prediction(name, "skip", f"its `when` condition is false: {when}", state=TaskState.SKIPPED)


def _predict_switch(name: str, spec: Mapping[str, Any], results: TaskResults, pending: Collection[str]) -> _Prediction:
    """Predict the case of a switch. A switch does no work, so it is not listed."""
    case = None if pending else json.dumps(evaluate_switch(spec, results))
    return _Prediction(name, "unknown", output=case)


def _render(
    task: TaskPlan, spec: Mapping[str, Any], results: TaskResults, pending: Mapping[str, _Prediction]
) -> dict[str, Json] | _Prediction:
    """Return the rendered spec of a task, or the prediction for something that its templates would have to wait for."""
    if not task.is_unresolved:
        return task.spec
    if "awaits" in {**task.spec.get("data", {}), **task.spec.get("item_data", {})}:
        return _Prediction("its `awaits` conditions", "unknown")
    if "run_status" in spec:
        return _Prediction("the outcome of the run", "unknown")
    # An item always gets the result of the item that it follows, even if no template uses it.
    text = json.dumps([spec["template"], spec.get("data", {}).get("cache")]) if pending else ""
    used = (item for need, item in pending.items() if need in spec["task_numbers"] or _mentions_task(text, need))
    return next(used, None) or render_cached_spec(spec, results)


def _render_known_parts(task: TaskPlan, spec: Mapping[str, Any], results: TaskResults) -> dict[str, Json]:
    """Return the spec of a task without its environment, in which the templates that need other tasks remain."""
    template = {name: value for name, value in spec["template"].items() if name != "environment"}
    return render_spec(task.kind, template, build_context(spec, results), (), [], keep_deferred=True)


def _mentions_task(text: str, name: str) -> bool:
    return any(f"tasks{form}" in text for form in (f".{name}", "["))


def _predict_dependent(name: str, upstream: _Prediction) -> _Prediction:
    if not _is_uncertain(upstream):
        return _Prediction(name, "run", f"depends on {upstream.name}, which will run", upstream.name)
    return _Prediction(name, "unknown", f"depends on {upstream.name}")


def _predict_unknown(name: str, reason: str) -> _Prediction:
    return _Prediction(name, "unknown", reason, state=None, writes=[_ANY_FILE])


def _predict_unlisted(task: TaskPlan, name: str, reason: str) -> _Prediction:
    """Return the prediction for a whole map whose items are not known."""
    writes = _list_written_paths(task.kind, task.spec["template"], None)
    return _Prediction(name, "unknown", reason, writes=writes)


def _predict_failure(name: str, error: Exception | str) -> _Prediction:
    return _Prediction(name, "fail", str(error), state=TaskState.FAILED)


def _explain_uncached(task: TaskPlan, spec: Mapping[str, Any]) -> str:
    is_function = "function" in spec["template"]
    # A Python workflow gives a function with outputs `cache: false`, which its author has not written.
    if task.uncached_reason and not (is_function and task.uncached_reason == CACHE_OFF_REASON):
        return task.uncached_reason
    if task.kind is TaskKind.CALL or is_function:
        return "a function is cached only if it has `cache`"
    return "it declares no outputs" if task.kind is TaskKind.JOB else f"{task.kind} tasks always run"


def _list_read_paths(kind: TaskKind, body: Mapping[str, Json]) -> list[str]:
    """Return the paths and patterns that a task may read. `body` is its rendered spec."""
    if kind is not TaskKind.JOB:
        return []
    try:
        job = JobSpec.model_validate(body)
    except ValidationError:
        return [_ANY_FILE]
    if not job.inputs and not job.prefers_project_dir:
        return [_ANY_FILE]
    named = {normalize_path(word.text) for word in list_job_words(job) if word.use == "read" and not word.is_fragment}
    return [*job.inputs, *sorted(name for name in named.difference(job.outputs) if name.strip("*./"))]


def _list_written_paths(kind: TaskKind, template: Mapping[str, Json], body: Mapping[str, Json] | None) -> list[str]:
    """Return the paths and patterns that a task may write. `body` is its rendered spec."""
    if kind is TaskKind.STAGE:
        targets = [_ANY_FILE] if body is None else [item["to"] for item in body["items"]]
        return [target.removesuffix("/") for target in targets if not has_scheme(target)]
    if kind is TaskKind.JOB and not any(map(template.get, ("outputs", "function"))):
        return [_ANY_FILE]
    outputs = (body or template).get("outputs", ()) if kind is TaskKind.JOB else ()
    return [_ANY_FILE if body is None and TEMPLATE_OPEN in path else path for path in outputs]
