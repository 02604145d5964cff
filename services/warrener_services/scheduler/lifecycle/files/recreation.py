"""Runs the job of a *producer* again, because a worker has reported that its outputs are in no store.

The helper task `P[recreate]` does that. This one rule covers temporary outputs, cleanups, purged scratch directories
and damaged files.

A producer stays succeeded while it is recreated, so no dependency has to be counted again. Contents are found by
their digests, so a reader never gets a file that came out differently: it reports the file as missing once more. It
then fails, with the command that reruns the producer and everything downstream of it. A new run takes the new file
from the cache.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.manifest import NO_TASK
from warrener.formats.json_utils import Json
from warrener.messages.files import MAX_MISSING_TASKS, parse_task_files
from warrener.messages.reports import AttemptReport
from warrener.model.alerts import to_single_line
from warrener.model.ids import TaskRef
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT
from warrener.scheduling.wait_state import MissingFiles
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.attempts import build_attempt_spec, load_environment_task
from warrener_services.scheduler.lifecycle.expansion import add_helper, can_add_helpers
from warrener_services.scheduler.lifecycle.files.helper_waits import add_waiter, postpone, wait_for_helper
from warrener_services.scheduler.lifecycle.files.layers import reads_upstream_files
from warrener_services.scheduler.tick.tick import Tick

_MAX_RECREATIONS = 5
"""How often a task's outputs are created again before its readers fail, in case something keeps deleting them."""
_MAX_MISSING_ROUNDS = 100
_MAX_REASON_LENGTH = 500
_RECREATE_POLICY = {
    "allow_failure": True, "has_temporary_outputs": False, "uses_events": False, "handles_failure": False,
    "is_dynamic": False, "is_finally": False, "approve": None, "delay_s": None, "start_timeout_s": None,
}  # fmt: skip
"""What distinguishes the policy of a recreating helper from that of its producer."""


def handle_missing_files(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Handle an attempt that found outputs of upstream tasks missing, and return whether the report was one of those.

    The attempt does not count against the task's retries.
    """
    tasks = parse_task_numbers(report.output)
    if not tasks or row.state is TaskState.CANCELLING or not reads_upstream_files(row):
        return False
    name = to_single_line(report.message, _MAX_REASON_LENGTH)
    record_missing(tick, row, row, tasks, name)
    message = f"it did not start, because {name} had to be created again"
    tick.record_attempt(row, TaskTransition.REPEAT, None, message, has_started=False)
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now)
    return True


def parse_task_numbers(output: Json) -> list[int]:
    """Return the tasks whose outputs a worker reports as missing, or nothing if its output is no such list."""
    is_valid = isinstance(output, list) and all(type(n) is int and NO_TASK <= n < 2**31 for n in output)
    return output[:MAX_MISSING_TASKS] if is_valid else []


def record_missing(tick: Tick, row: TaskRow, finder: TaskRow, tasks: Sequence[int], name: str) -> None:
    """Record that `finder` has not found the outputs of some tasks, so that they are provided before a task starts."""
    missing = MissingFiles(tuple(tasks), name, finder.dispatched_at or tick.now)
    tick.update_wait_state(row, missing=missing, missing_rounds=row.wait_state.missing_rounds + 1, merged_inputs=None)
    for producer in tick.tasks.find_all(row.run, tasks):
        if producer.for_each:  # It is merged again.
            tick.update_wait_state(producer, merged_outputs=None)
    tick.tasks.ancestors.clear()


def provide_missing(tick: Tick, row: TaskRow, missing: MissingFiles) -> bool:
    """Return whether a task should try again to get the files that it has missed. Otherwise make it wait.

    Raises:
        TaskFailedError: If they cannot be created again.
    """
    if row.wait_state.missing_rounds > _MAX_MISSING_ROUNDS or row.n in missing.tasks:
        raise _build_lost_error(row, row, missing, "cannot be provided")
    producers = [
        p for p in tick.tasks.find_all(row.run, missing.tasks) if p.state is TaskState.SUCCEEDED and not p.for_each
    ]
    helpers = {
        h.n: h for h in tick.tasks.find_all(row.run, [p.wait_state.helper for p in producers if p.wait_state.helper])
    }
    awaited = None
    absent = list[TaskRow]()
    busy = list[TaskRow]()
    for producer in producers:
        helper = helpers.get(producer.wait_state.helper or NO_TASK)
        if helper is not None and helper.state not in FINAL_TASK_STATES:
            awaited = helper
            busy.append(producer)
            add_waiter(tick, row, awaited)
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
        add_waiter(tick, row, awaited)
    if awaited is None:
        tick.update_wait_state(row, missing=None)
    else:
        more = f" and of {len(producers) - 1:,} more" if len(producers) > 1 else ""
        wait_for_helper(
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
    is_unmeasured = producer.spec.reads_input_size and producer.wait_state.input_size_bytes is None
    if is_unmeasured:  # The producer has reused a result, so the helper must have the inputs measured first.
        spec = {name: value for name, value in spec.items() if name not in ("data", "when")}
    elif producer.spec.reads_resources:  # The helper's command is fixed, so its memory must be too.
        spec = json.loads(build_attempt_spec(tick, producer, max(1, producer.attempt)))
        policy = policy.model_copy(update={"auto_memory": None})
    elif producer.templated:
        results = tick.get_upstream_results(producer.run, spec)
        with tick.cpu.step(producer):
            spec = resolve_spec(spec, results, attempt=max(1, producer.visible_attempt))
    helper = add_helper(tick, producer, TaskRole.RECREATE, spec or producer.spec.fields, policy, key=key)
    helper.kind = TaskKind.JOB
    helper.templated = is_unmeasured
    helper.slots = producer.slots
    helper.due_at = tick.now
    helper.cache_miss = f"{reader.original_name} needs its output, which is no longer stored"
    tick.update_wait_state(producer, helper=helper.n, recreations=producer.wait_state.recreations + 1)
    tick.state.schedule_poll(tick.now)
    return helper


def apply_recreation(tick: Tick, helper: TaskRow) -> None:
    """Update a producer whose recreating helper has succeeded."""
    producer = tick.tasks.find(helper.run, helper.parent)
    if producer is None or producer.state is not TaskState.SUCCEEDED or producer.wait_state.helper != helper.n:
        return
    if TaskFlag.CACHE_HIT in producer.flags:  # Its job has run after all, which is what users want to know.
        producer.cache_miss = helper.cache_miss
        if producer.parent is not None and (items := tick.maps.get_row(TaskRef(producer.run, producer.parent))):
            items.cached -= 1
            tick.maps.save(items)
    tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED | TaskFlag.CACHE_HIT, value=False)
    producer.message = f"it ran again as {helper.name}, because {helper.cache_miss}"
    # `--touch` cannot know the content of a temporary output that was already deleted.
    is_unknown = producer.policy.has_temporary_outputs and parse_task_files(producer.files).touched_by
    if is_unknown or _get_output_digest(helper) == _get_output_digest(producer):
        producer.files = helper.files  # The contents may be in another store now, and the old manifest may be gone.
        _update_cache_entry(tick, producer, helper.files)
        if (map_task := tick.tasks.find(producer.run, producer.parent)) and map_task.wait_state.merged_outputs:
            tick.update_wait_state(map_task, merged_outputs=None)
    else:  # The next run must not count on the lost files again.
        _update_cache_entry(tick, producer, helper.files if helper.output == producer.output else None)


def _update_cache_entry(tick: Tick, row: TaskRow, files: str | None) -> None:
    """Give a succeeded task's cached result the files that were created again.

    The result no longer holds if there are none, or if they come from other inputs than those in its key.
    """
    state = row.wait_state
    result = tick.results.load([state.cache_key]).get(state.cache_key) if state.cache_key else None
    if result is None or result.ticket != (state.cache_hit.ticket if state.cache_hit else state.leader_ticket):
        return
    if files is None or parse_task_files(files).input_digest != parse_task_files(result.files).input_digest:
        tick.results.delete(result)
    else:
        tick.results.save(result._replace(files=files, used_at=tick.now, holder_run=row.run))
