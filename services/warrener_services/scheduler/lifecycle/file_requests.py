"""Makes tasks wait for the work on files that must precede them, which *helper* tasks do on workers.

- `T[merge][]` combines manifests (see `upstream_files.py`).
- `P[recreate]` runs the job of a *producer* again, because a worker has reported that its outputs are in no store. This
  one rule covers temporary outputs, cleanups, purged scratch directories and damaged files.

A producer stays succeeded while it is recreated, so no dependency has to be counted again. Contents are found by their
digests, so a reader never gets a file that came out differently: it reports the file as missing once more. It then
fails, with the command that reruns the producer and everything downstream of it. A new run takes the new file
from the cache.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from datetime import timedelta

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import FINAL_TASK_STATES, DeferredWaitType, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener.files.manifest import NO_TASK
from warrener.messages.files import FILES_FIELD, MAX_MISSING_TASKS, Layer, parse_task_files
from warrener.messages.reports import AttemptReport
from warrener.scheduling.alerts import to_single_line
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT
from warrener.scheduling.stored_spec import StoredSpec
from warrener.scheduling.wait_state import MergedManifest, MissingFiles
from warrener.workflows.planning.unresolved_spec import get_unresolved_spec, resolve_spec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener_services.scheduler.lifecycle.attempt_specs import build_attempt_spec
from warrener_services.scheduler.lifecycle.environments import check_environment, load_environment_task
from warrener_services.scheduler.lifecycle.helper_tasks import (
    add_file_helper,
    add_helper,
    can_add_helpers,
    load_task,
    load_tasks,
)
from warrener_services.scheduler.lifecycle.upstream_files import PendingMerge, list_layers, reads_upstream_files
from warrener_services.scheduler.tick.tick import Tick

_MAX_RECREATIONS = 5
"""How often a task's outputs are created again before its readers fail, in case something keeps deleting them."""
_MAX_MISSING_ROUNDS = 100
_MAX_REASON_LENGTH = 500
ENDED_REQUEST = StoredSpec.from_fields({FILES_FIELD: {}})
_RECHECK_DELAY = timedelta(seconds=1)
_RECREATE_POLICY = {
    "allow_failure": True, "has_temporary_outputs": False, "uses_events": False, "handles_failure": False,
    "is_call": False, "is_finally": False, "approve": None, "delay_s": None, "start_timeout_s": None,
}  # fmt: skip
"""What distinguishes the policy of a recreating helper from that of its producer."""


def set_files(tick: Tick, row: TaskRow, files: str | None) -> None:
    """Commit the outputs of a task, which are given as the `text` of its `TaskFiles`."""
    tick.tasks.mark_dirty(row)
    row.files = files
    if parse_task_files(files).outputs and (run := tick.runs.get_for_update(row.run)) is not None and not run.has_files:
        run.has_files = True
        tick.runs.mark_dirty(run)


def _update_cache_entry(tick: Tick, row: TaskRow, files: str | None) -> None:
    """Give a succeeded task's cached result the files that were created again. Without any, it no longer holds."""
    state = row.wait_state
    result = tick.results.load([state.cache_key]).get(state.cache_key) if state.cache_key else None
    if result is None or result.ticket != (state.cache_hit.ticket if state.cache_hit else state.leader_ticket):
        return
    if files is None:
        tick.results.delete(result)
    else:
        tick.results.save(result._replace(files=files, used_at=tick.now, holder_run=row.run))


def check_upstream_files(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task can get the files of its upstream tasks. If not, make it wait for them, or fail it."""
    return provide_layers(tick, row) is not None


def provide_layers(tick: Tick, row: TaskRow) -> list[Layer] | None:
    """Return the layers of a task, or else make it wait for the work on files that they need, or fail it."""
    if not reads_upstream_files(row):
        return []
    try:
        if row.wait_state.missing is not None and not _provide_missing(tick, row, row.wait_state.missing):
            return None
        layers, merges = list_layers(tick, row)
        if not merges:
            return layers
        if can_add_helpers(tick, row.run):
            helpers = [_start_merge(tick, row, merge) for merge in merges]
            _wait_for(tick, row, helpers[-1], f"the list of the outputs of {merges[-1].owner.name}")
        else:
            postpone(tick, row, None)
    except TaskFailedError as error:
        tick.fail(row, error.cause, str(error))
    return None


def check_helper_environment(tick: Tick, row: TaskRow) -> bool:
    """Make a recreating helper wait while its environment is rebuilt, and return whether a task may proceed."""
    is_recreating = row.role is TaskRole.RECREATE
    if not row.tries or not is_recreating or (builder := load_environment_task(tick, row)) is None:
        return True
    if not check_environment(tick, row):
        return False
    spec = row.spec.replace(environment=json.loads(builder.output or "null"))  # Its path may have changed.
    tick.tasks.replace_spec(row, spec, templated=False)
    return True


def _wait_for(tick: Tick, row: TaskRow, helper: TaskRow, message: str) -> None:
    """Defer a task until a helper has finished. One is enough, because the task then checks everything again."""
    _add_waiter(tick, row, helper)
    tick.update_wait_state(row, awaited_helper=helper.n)
    tick.transition(row, TaskTransition.DEFER, wait_type=DeferredWaitType.FILES, message=message, due_at=None)


def _add_waiter(tick: Tick, row: TaskRow, helper: TaskRow) -> None:
    if row.n not in helper.wait_state.waiters:
        tick.update_wait_state(helper, waiters=(*helper.wait_state.waiters, row.n))


def postpone(tick: Tick, row: TaskRow, message: str | None) -> None:
    """Start a task again in a moment, because its run cannot get a helper yet."""
    tick.set_timer(row, tick.now + _RECHECK_DELAY)
    row.message = message


def apply_helper_result(tick: Tick, helper: TaskRow) -> list[TaskRow]:
    """Apply the result of a finished helper, and return the tasks that were waiting for it. They must be started."""
    waiters = [
        row
        for row in load_tasks(tick, helper.run, helper.wait_state.waiters)
        if row.state is TaskState.DEFERRED and row.wait_state.awaited_helper == helper.n
    ]
    for row in waiters:
        tick.update_wait_state(row, awaited_helper=None)
        tick.transition(row, TaskTransition.UNDEFER, message=None)
        if helper.state is TaskState.EXPIRED and row.policy.start_timeout_s == helper.policy.start_timeout_s:
            tick.transition(row, TaskTransition.EXPIRE, message=helper.message)
    waiters = [row for row in waiters if row.state is TaskState.WAITING]
    tick.tasks.ancestors.clear()
    if helper.role is TaskRole.MERGE:
        _apply_merge(tick, helper, waiters)
    elif helper.role is TaskRole.RECREATE and helper.state is TaskState.SUCCEEDED:
        _apply_recreation(tick, helper)
    return [row for row in waiters if row.state is TaskState.WAITING]


# ── Merging manifests ───────────────────────────────────────────────────────────────────────────────────────


def _start_merge(tick: Tick, row: TaskRow, merge: PendingMerge) -> TaskRow:
    owner = tick.tasks.get_current(merge.owner)
    merged = getattr(owner.wait_state, merge.field) or MergedManifest()
    helper = load_task(tick, row.run, merged.helper)
    if helper is None or helper.state in FINAL_TASK_STATES:
        spec = {FILES_FIELD: {"merge": {"layers": merge.layers}}, "result": [owner.n, merge.field, merge.end]}
        helper = add_file_helper(tick, row, TaskRole.MERGE, spec)
        tick.update_wait_state(owner, **{merge.field: MergedManifest(merged.count, merged.manifest, helper.n)})
    return helper


def _apply_merge(tick: Tick, helper: TaskRow, waiters: Sequence[TaskRow]) -> None:
    n, field, end = helper.spec.fields.get("result", (None, "", 0))
    owner = load_task(tick, helper.run, n)
    output = json.loads(helper.output or "null")
    tick.tasks.replace_spec(helper, ENDED_REQUEST, templated=False)
    if isinstance(output, str) and re.fullmatch(r"[0-9a-f]{64}", output):
        if owner is not None and (getattr(owner.wait_state, field) or MergedManifest()).helper == helper.n:
            tick.update_wait_state(owner, **{field: MergedManifest(end, output)})
        return
    for row in waiters:
        if missing := _parse_task_numbers(output):
            record_missing(tick, row, helper, missing, "")
        elif helper.state is TaskState.SUCCEEDED or helper.state in COUNTS_AS_FAILED:
            message = f"the outputs of its upstream tasks cannot be listed: {helper.message or 'the worker has failed'}"
            tick.fail(row, FailureCause.ERROR, message)


# ── Missing content ─────────────────────────────────────────────────────────────────────────────────────────


def handle_missing_files(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Handle an attempt that found outputs of upstream tasks missing, and return whether the report was one of those.

    The attempt does not count against the task's retries.
    """
    tasks = _parse_task_numbers(report.output)
    if not tasks or row.state is TaskState.CANCELLING or not reads_upstream_files(row):
        return False
    name = to_single_line(report.message, _MAX_REASON_LENGTH)
    record_missing(tick, row, row, tasks, name)
    tick.record_attempt(row, TaskTransition.REPEAT, None, f"it did not start, because {name} had to be created again")
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now)
    return True


def _parse_task_numbers(output: Json) -> list[int]:
    is_valid = isinstance(output, list) and all(type(n) is int and NO_TASK <= n < 2**31 for n in output)
    return output[:MAX_MISSING_TASKS] if is_valid else []


def record_missing(tick: Tick, row: TaskRow, finder: TaskRow, tasks: Sequence[int], name: str) -> None:
    """Record that `finder` has not found the outputs of some tasks, so that they are provided before a task starts."""
    missing = MissingFiles(tuple(tasks), name, finder.dispatched_at or tick.now)
    tick.update_wait_state(row, missing=missing, missing_rounds=row.wait_state.missing_rounds + 1, merged_inputs=None)
    for producer in load_tasks(tick, row.run, tasks):
        if producer.for_each:  # It is merged again.
            tick.update_wait_state(producer, merged_outputs=None)
    tick.tasks.ancestors.clear()


def _provide_missing(tick: Tick, row: TaskRow, missing: MissingFiles) -> bool:
    """Return whether a task should try again to get the files that it has missed. Otherwise make it wait.

    Raises:
        TaskFailedError: If they cannot be created again.
    """
    if row.wait_state.missing_rounds > _MAX_MISSING_ROUNDS or row.n in missing.tasks:
        raise _build_lost_error(row, row, missing, "cannot be provided")
    producers = [
        p for p in load_tasks(tick, row.run, missing.tasks) if p.state is TaskState.SUCCEEDED and not p.for_each
    ]
    helpers = {
        h.n: h for h in load_tasks(tick, row.run, [p.wait_state.helper for p in producers if p.wait_state.helper])
    }
    awaited = None
    absent = list[TaskRow]()
    busy = list[TaskRow]()
    for producer in producers:
        helper = helpers.get(producer.wait_state.helper or NO_TASK)
        if helper is not None and helper.state not in FINAL_TASK_STATES:
            awaited = helper
            busy.append(producer)
            _add_waiter(tick, row, awaited)
        elif _must_recreate(tick, row, producer, helper, missing):
            absent.append(producer)
    absent = _select_one_project_step(absent, busy)
    builders = (load_environment_task(tick, producer) for producer in absent)
    if absent and (
        not can_add_helpers(tick, row.run)
        or any(builder is not None and builder.state not in FINAL_TASK_STATES for builder in builders)
    ):
        postpone(tick, row, None)
        return False
    for producer in absent:
        awaited = _start_recreating(tick, producer, row)
        _add_waiter(tick, row, awaited)
    if awaited is None:
        tick.update_wait_state(row, missing=None)
    else:
        more = f" and of {len(producers) - 1:,} more" if len(producers) > 1 else ""
        _wait_for(
            tick, row, awaited, f"the output of {producers[-1].name}{more}, which {awaited.name} must provide first"
        )
    return awaited is None


def _select_one_project_step(absent: Sequence[TaskRow], busy: Sequence[TaskRow]) -> list[TaskRow]:
    """Return the absent producers that may run now, while the busy ones are being recreated.

    Jobs in the project rewrite their outputs in place, where another step may be reading them. So only the items of
    one such step run at a time.
    """
    steps = {}
    for producer in (*busy, *absent):
        if prefers_project_dir(producer.spec.workdir, producer.spec.function):
            steps[producer.n] = producer.history_name
    first = next(iter(steps.values()), None)
    return [producer for producer in absent if steps.get(producer.n, first) == first]


def _must_recreate(tick: Tick, row: TaskRow, producer: TaskRow, helper: TaskRow | None, missing: MissingFiles) -> bool:
    """Return whether a producer's outputs are still missing. `helper` is its latest helper, which has finished."""
    if helper is not None and helper.role is TaskRole.RECREATE:
        if helper.state in COUNTS_AS_FAILED:
            message = f"the output of {producer.name} could not be created again; {helper.name} failed"
            raise TaskFailedError(FailureCause.ERROR, f"{message}: {helper.message}")
        if helper.state is TaskState.SUCCEEDED and (helper.finished_at or tick.now) > missing.noticed_after:
            return False
        if helper.state is TaskState.SUCCEEDED and _get_output_digest(helper) != _get_output_digest(producer):
            problem = "came out differently when it was created again, so all tasks that use it must run again"
            raise _build_lost_error(row, producer, missing, problem)
    is_cacheable = producer.spec.cache is not None or producer.policy.has_temporary_outputs
    if producer.kind != TaskKind.JOB or not is_cacheable:
        raise _build_lost_error(row, producer, missing, "is missing or damaged, and that task is not cached")
    if producer.wait_state.recreations >= _MAX_RECREATIONS:
        raise _build_lost_error(row, producer, missing, "keeps disappearing from its store")
    return True


def _build_lost_error(row: TaskRow, producer: TaskRow, missing: MissingFiles, problem: str) -> TaskFailedError:
    subject = missing.name if missing.name and missing.tasks == (producer.n,) else "an output"
    advice = f"when the run has ended, use `warrener rerun {row.run} --from '{producer.name}'`"
    return TaskFailedError(FailureCause.ERROR, f"{subject} of {producer.name} {problem}; {advice}")


def _get_output_digest(row: TaskRow) -> str:
    return parse_task_files(row.files).output_digest


def _start_recreating(tick: Tick, producer: TaskRow, reader: TaskRow) -> TaskRow:
    key = producer.scheduling_key.planned
    key = key._replace(limits=tuple(use for use in key.limits if use.keep == KEEP_FOR_ATTEMPT))
    policy = producer.policy.model_copy(update=_RECREATE_POLICY | {"survives_cancel": reader.policy.is_teardown})
    spec = get_unresolved_spec(producer)
    if producer.spec.reads_resources:  # The helper's command is fixed, so its memory must be too.
        spec = json.loads(build_attempt_spec(tick, producer, max(1, producer.attempt)))
        policy = policy.model_copy(update={"auto_memory": None})
    elif producer.templated:
        results = tick.get_upstream_results(producer.run, spec)
        with tick.cpu.step(producer):
            spec = resolve_spec(spec, results, attempt=max(1, producer.attempt))
    helper = add_helper(tick, producer, TaskRole.RECREATE, spec or producer.spec.fields, policy, key=key)
    helper.kind = TaskKind.JOB
    helper.slots = producer.slots
    helper.due_at = tick.now
    helper.cache_miss = f"{reader.original_name} needs its output, which is no longer stored"
    tick.update_wait_state(producer, helper=helper.n, recreations=producer.wait_state.recreations + 1)
    tick.state.schedule_poll(tick.now)
    return helper


def _apply_recreation(tick: Tick, helper: TaskRow) -> None:
    producer = load_task(tick, helper.run, helper.parent)
    if producer is None or producer.state is not TaskState.SUCCEEDED or producer.wait_state.helper != helper.n:
        return
    if TaskFlag.CACHE_HIT in producer.flags:  # Its job has run after all, which is what users want to know.
        producer.cache_miss = helper.cache_miss
    tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED | TaskFlag.CACHE_HIT, value=False)
    producer.message = f"it ran again as {helper.name}, because {helper.cache_miss}"
    if _get_output_digest(helper) == _get_output_digest(producer):
        producer.files = helper.files  # The contents may be in another store now, and the old manifest may be gone.
        _update_cache_entry(tick, producer, helper.files)
        if (map_task := load_task(tick, producer.run, producer.parent)) and map_task.wait_state.merged_outputs:
            tick.update_wait_state(map_task, merged_outputs=None)
    else:  # The next run must not count on the lost files again.
        _update_cache_entry(tick, producer, helper.files if helper.output == producer.output else None)
