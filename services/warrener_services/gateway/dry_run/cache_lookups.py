"""Predicts which tasks would use a cached result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import chain, count
from typing import Any, NamedTuple

from warrener.core.cpu_limit import CpuTimeLimit
from warrener.core.errors import TaskFailedError
from warrener.files.patterns import PathPatterns
from warrener.formats.json_utils import Json
from warrener.messages.file_requests import (
    DigestQuery,
    TraceQuery,
)
from warrener.messages.files import MAX_LAYERS, InputDigests, Layer, TaskFiles, hash_layers, parse_task_files
from warrener.messages.run_files import FindDeleted
from warrener.model.task_states import NO_RESULT_REASON
from warrener.scheduling.wait_state import ExaminedInputs
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.planning.unresolved_spec import TaskResults, may_read_tasks
from warrener.workflows.spec.job_files import list_paths
from warrener_services.control_plane.cache.cache_keys import (
    PickleScope,
    WorkKey,
    compute_task_id,
    compute_trace_id,
    compute_work_key,
    may_have_trace,
    needs_input_digests,
)
from warrener_services.control_plane.cache.resolve import (
    FORCED_REASON,
    Execute,
    Follow,
    Reuse,
    Work,
    build_work,
    explain_miss,
    get_traced_key,
    is_forced_by_run,
    list_entry_keys,
    resolve,
)
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.dry_run.conditions import Startable
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.dependents import Dependent, check_dependents, omit_inputs
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.paths import list_read_paths
from warrener_services.gateway.dry_run.predictions import (
    ANY_FILE,
    NO_WORKER_REASON,
    Prediction,
    is_uncertain,
    predict_dependent,
    predict_failure,
    predict_hit,
)
from warrener_services.gateway.dry_run.upstream_files import UpstreamFiles
from warrener_services.gateway.storage.site_files import NoWorkerError

_MAX_LOOKUPS_PER_READ = 200


class _Lookup(NamedTuple):
    """A cached task or item whose inputs are all known. The lookup fills in its prediction."""

    prediction: Prediction
    task: TaskPlan
    spec: Mapping[str, Any]
    body: dict[str, Json]
    results: TaskResults
    tickets: Mapping[str, Sequence[str]]
    layers: list[Layer]


class CachePredictor:
    """Looks up the results of a run's cached tasks.

    Args:
        dry_run: The dry run.
        outcomes: The predictions so far.
        upstream: The files that those tasks provide.
        has_results: Whether the cache has any result of the workflow.
    """

    def __init__(
        self, dry_run: DryRunContext, outcomes: Outcomes, upstream: UpstreamFiles, *, has_results: bool
    ) -> None:
        self._dry_run = dry_run
        self._outcomes = outcomes
        self._upstream = upstream
        self._has_results = has_results
        self._computed: dict[str, Prediction] = {}
        """The task that would compute each cache key."""
        self._layer_numbers = count()
        """Numbers the layers. Map items have no task numbers yet."""
        self._lookups: list[_Lookup] = []
        self._dependents: list[Dependent] = []

    async def reuse_traced(self, task: TaskPlan, items: Sequence[Startable]) -> dict[int | None, Prediction]:
        """Return a prediction for each of some jobs that reuses a result whose trace holds, by its index."""
        if not items or not self._may_use_traces(items[0].spec):
            return {}
        reads_tasks = may_read_tasks(task.spec)
        trace_ids = [self._compute_trace_id(task, item, reads_tasks=reads_tasks) for item in items]
        read = self._dry_run.gateway.read
        results = await read(lambda tx: tx.events.get_traced_results([*filter(None, trace_ids)]))
        traced = {n: results[trace_id] for n, trace_id in enumerate(trace_ids) if trace_id in results}
        if not traced:
            return {}
        self._dry_run.near = await read(lambda tx: _load_holder(tx, traced[min(traced)])) or self._dry_run.near
        files = {n: parse_task_files(result.files) for n, result in traced.items()}
        queried = {result.trace: n for n, result in traced.items()}  # The items of a map often have equal traces.
        queries = [TraceQuery(n=n, trace=trace or "", expected=files[n].expected) for trace, n in queried.items()]
        try:
            answers = await self._dry_run.files.query_inputs(
                queries, task.scheduling_key.task_queue, self._dry_run.near
            )
        except NoWorkerError:
            return {}
        holding = {traced[answer.n].trace for answer in answers if answer.digest}
        now = self._dry_run.gateway.clock.now()
        hits = {}
        for n, result in traced.items():
            work = self._build_work(get_traced_key(result), items[n].spec, [result])
            inputs = ExaminedInputs(files[n].input_digest)
            if result.trace in holding and isinstance(resolve(work, inputs, [result], now), Reuse):
                hits[items[n].position] = hit = predict_hit(items[n].name, result)
                hit.layer = self._build_layer(files[n])
        return hits

    def _may_use_traces(self, spec: Mapping[str, Any]) -> bool:
        """Return whether a task or its items need not be rendered if they are hits."""
        data = spec.get("data", {})
        if "cache" not in data or "awaits" in data or "run_status" in spec or is_forced_by_run(spec, self._dry_run.run):
            return False
        may_be_recreated = spec["template"].get("temporary")  # Then it matters which files it reads and writes.
        return may_have_trace(spec) and not may_be_recreated

    def _compute_trace_id(self, task: TaskPlan, item: Startable, *, reads_tasks: bool) -> str:
        """Return the trace ID that the scheduler would compute for a job, or nothing if a task must run before it."""
        layers = self._upstream.list_layers(task, item.position, None)
        after = self._outcomes.list_after(task, item.spec, item.position)
        is_waiting = item.pending or any(one.entry is None for one in chain.from_iterable(after.values()))
        if is_waiting or isinstance(layers, Prediction):
            return ""
        results = {
            name: result
            for name, result in item.results.items()
            if reads_tasks or name in after or name in item.spec["task_numbers"]  # See `MapItemTemplate.may_read`.
        }
        return compute_trace_id(item.spec, results, self._dry_run.run, _list_tickets(after), hash_layers(layers))

    async def load_last_outputs(self, prediction: Prediction) -> tuple[Layer | None, list[str]]:
        """Return the outputs and the `found_paths` of the result that a task or an item has computed or used last."""
        read = self._dry_run.gateway.read
        entry = await read(lambda tx: tx.events.get_latest_result(prediction.task_id)) if prediction.task_id else None
        if entry is None:
            return None, []
        self._dry_run.near = await read(lambda tx: _load_holder(tx, entry)) or self._dry_run.near
        files = parse_task_files(entry.files)
        return self._build_layer(files), files.found_paths

    def _build_layer(self, files: TaskFiles) -> Layer | None:
        return Layer(next(self._layer_numbers), files.outputs) if files.outputs else None

    def _build_work(self, key: WorkKey, spec: Mapping[str, Any], entries: Sequence[ResultCacheEntryRow]) -> Work:
        pool = next((entry.pool for entry in entries if entry.pool), "")  # That of a run is not known before it starts.
        return build_work(key, PickleScope(self._dry_run.run.owner or "", pool), spec["data"]["cache"], is_forced=False)

    async def start_lookup(
        self, task: TaskPlan, name: str, spec: Mapping[str, Any], body: dict[str, Json] | Prediction, *,
        results: TaskResults, index: int | None,
    ) -> Prediction:  # fmt: skip
        """Return the prediction for a cached task. If that depends on its key, `finish_lookups` fills it in."""
        cache = spec["data"]["cache"]
        if is_forced_by_run(spec, self._dry_run.run):
            return Prediction(name, "run", FORCED_REASON)
        if cache["scope"] == "task" and not self._has_results:  # No file needs to be read.
            task_id = compute_task_id(spec, self._dry_run.run)
            own = Prediction(name, "run", NO_RESULT_REASON)
            first = self._computed.setdefault(task_id, own)  # A map may have two equal items.
            return own if first is own else predict_dependent(name, first)
        after = self._outcomes.list_after(task, spec, index)
        blockers = [item for items in after.values() for item in items if item.entry is None]
        found: list[Layer] | Prediction = body if isinstance(body, Prediction) else []
        if not isinstance(body, Prediction) and needs_input_digests(spec, body):
            is_function_call = task.policy.is_dynamic and "function" in body  # It gets only the files that it names.
            # Finding out what it reads takes long, and matters only if something upstream may write files.
            found = self._upstream.list_layers(task, index, None)
            if isinstance(found, Prediction):
                found = self._upstream.list_layers(
                    task, index, [ANY_FILE] if is_function_call else list_read_paths(task.kind, body)
                )
        if isinstance(found, Prediction) or blockers:
            task_id = compute_task_id(spec, self._dry_run.run)
            blocker = min([found, *blockers] if isinstance(found, Prediction) else blockers, key=is_uncertain)
            if cache["scope"] == "task" and not await self._dry_run.gateway.read(
                lambda tx: tx.events.get_latest_result(task_id)
            ):
                return Prediction(name, "run", NO_RESULT_REASON)
            own = predict_dependent(name, blocker)
            if own.action != "run" or "touch" in spec:
                return own
            if not blockers and not isinstance(body, Prediction):
                self._add_dependent(_Lookup(own, task, spec, body, results, _list_tickets(after), []), index)
            elif not task.policy.is_dynamic and (certain := next(filter(_is_certain, blockers), None)):
                own = Prediction(name, "run", f"{certain.name} runs again")  # That changes the key by itself.
            return own
        assert not isinstance(body, Prediction)
        own = Prediction(name, "unknown")
        self._lookups.append(_Lookup(own, task, spec, body, results, _list_tickets(after), found))
        return own

    def _add_dependent(self, job: _Lookup, index: int | None) -> None:
        """Let `finish_lookups` check whether a job runs even if its upstream tasks write the same as before."""
        if self._has_optional_outputs and "gather" in job.spec:
            return  # Its list of inputs is only assumed.
        key = self._compute_key(job, InputDigests(n=0))
        if isinstance(key, Prediction):
            return
        planned = self._upstream.list_planned(job.task, list_read_paths(job.task.kind, job.body))
        layers = self._upstream.list_layers(job.task, index, ())
        assert not isinstance(layers, Prediction)
        query = None
        expected = []
        if key.has_inputs and ANY_FILE not in planned:
            is_fast = job.spec["data"]["cache"]["inputs"] == "fast"
            others = omit_inputs(job.body, planned)
            query = DigestQuery(n=len(self._dependents), job=others, layers=layers, is_fast=is_fast)
            if index is None and not self._has_optional_outputs:  # An item gets only some of the planned files.
                inputs = PathPatterns(job.body.get("inputs", ()))
                expected = [path for path in planned if "*" not in path and path in inputs]
        queue = job.task.scheduling_key.task_queue
        self._dependents.append(Dependent(job.prediction, key, queue, query, planned, expected))

    @cached_property
    def _has_optional_outputs(self) -> bool:
        """Whether a job of the run may leave out a file other than its log."""
        specs = (task.spec for task in self._dry_run.definition.task_templates)
        return any({*spec.get("optional", ())}.difference(list_paths(spec.get("log"))) for spec in specs)

    async def finish_lookups(self) -> None:
        """Fill in the predictions that `start_lookup` has left open."""
        lookups, self._lookups = self._lookups, []
        for queue in dict.fromkeys(lookup.task.scheduling_key.task_queue for lookup in lookups):
            await self._look_up([lookup for lookup in lookups if lookup.task.scheduling_key.task_queue == queue], queue)
        dependents, self._dependents = self._dependents, []
        await check_dependents(self._dry_run, dependents)

    async def _look_up(self, lookups: Sequence[_Lookup], queue: str) -> None:
        """Fill in the predictions for some cached tasks of one queue."""
        read = self._dry_run.gateway.read
        no_files = InputDigests(n=0)
        queries = [
            DigestQuery(n=n, job=one.body, layers=one.layers, is_fast=one.spec["data"]["cache"]["inputs"] == "fast")
            for n, one in enumerate(lookups)
            if needs_input_digests(one.spec, one.body)
        ]
        if queries and self._dry_run.near is None:
            task_id = compute_task_id(lookups[0].spec, self._dry_run.run)
            self._dry_run.near = await read(lambda tx: _load_holder(tx, tx.events.get_latest_result(task_id)))
        try:
            answers = {
                answer.n: answer
                for answer in await self._dry_run.files.query_inputs(queries, queue, self._dry_run.near)
            }
        except NoWorkerError:
            answers = {query.n: InputDigests(n=query.n, problem=NO_WORKER_REASON) for query in queries}

        def predict(start: int, tx: Transaction) -> None:
            batch = [*enumerate(lookups[start : start + _MAX_LOOKUPS_PER_READ], start)]
            keys = [self._compute_key(lookup, answers.setdefault(n, no_files)) for n, lookup in batch]
            scope = PickleScope(self._dry_run.run.owner or "", "")
            entry_keys = {
                n: list_entry_keys(key.digest, key.add_inputs(answers[n].digest), scope)
                for (n, _), key in zip(batch, keys, strict=True)
                if isinstance(key, WorkKey)
            }
            entries = tx.events.results.get(chain.from_iterable(entry_keys.values()))
            for (n, lookup), key in zip(batch, keys, strict=True):
                own = lookup.prediction
                if isinstance(key, Prediction):
                    found = key
                elif (first := self._computed.get(entry_keys[n][0], own)) is not own:
                    found = predict_dependent(own.name, first)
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
            self._dry_run.near = (
                await read(lambda tx: _load_holder(tx, hits[0][0].prediction.entry)) or self._dry_run.near
            )
        await self._find_deleted({layer: lookup for lookup, layer in hits if lookup.body.get("temporary")}, queue)

    async def _find_deleted(self, hits: Mapping[Layer, _Lookup], queue: str) -> None:
        """Set `missing` for those of some hits whose temporary outputs were deleted."""
        files = self._dry_run.files
        layers = [*hits]
        with suppress(NoWorkerError):
            for page in (layers[start : start + MAX_LAYERS] for start in range(0, len(layers), MAX_LAYERS)):
                deleted = {
                    *(await files.request(self._dry_run.near, queue, FindDeleted(), layers=files.pack(page))).tasks
                }
                for lookup in (hits[layer] for layer in page if layer.task in deleted):
                    lookup.prediction.missing = lookup.body["temporary"]

    def _compute_key(self, lookup: _Lookup, inputs: InputDigests) -> WorkKey | Prediction:
        name = lookup.prediction.name
        if inputs.missing:
            return Prediction(name, "unknown", "the outputs of an upstream task are no longer stored")
        if inputs.problem:
            is_certain = inputs.is_task_error and not self._upstream.may_files_appear(lookup.task)
            return predict_failure(name, inputs.problem) if is_certain else Prediction(name, "unknown", inputs.problem)
        try:
            with CpuTimeLimit(self._dry_run.gateway.cpu_clock):
                return compute_work_key(lookup.spec, lookup.body, lookup.results, self._dry_run.run, lookup.tickets)
        except TaskFailedError as error:
            return predict_failure(name, error)

    def _resolve(
        self,
        tx: Transaction,
        lookup: _Lookup,
        key: WorkKey,
        entries: Sequence[ResultCacheEntryRow],
        inputs: ExaminedInputs,
    ) -> Prediction:
        name = lookup.prediction.name
        match resolve(self._build_work(key, lookup.spec, entries), inputs, entries, self._dry_run.gateway.clock.now()):
            case Reuse(result):
                return predict_hit(name, result)
            case Follow(lease):
                return Prediction(name, "unknown", f"{lease.run}/{lease.task} is computing the same result")
            case Execute(reason) if reason:
                return Prediction(name, "run", reason)
            case _:
                return Prediction(name, "run", explain_miss(key, inputs, tx.events.get_latest_result(key.task_id)))


def _is_certain(prediction: Prediction) -> bool:
    return prediction.action == "run" and prediction.depends_on is None


def _list_tickets(after: Mapping[str, Sequence[Prediction]]) -> dict[str, list[str]]:
    return {need: [item.entry.ticket for item in items if item.entry] for need, items in after.items()}


def _load_holder(tx: Transaction, entry: ResultCacheEntryRow | None) -> RunRow | None:
    if entry is None:
        return None
    run = entry.holder_run or entry.run
    return tx.runs.load([run]).get(run)
