"""Connects tasks to the event processor: the conditions that they await, deferred results, and their data sets."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import SECOND
from warrener.model.ids import TaskRef, new_token
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_queue_app
from warrener.model.task_states import FINAL_TASK_STATES, DeferredWaitType, TaskFlag, TaskState, TaskTransition
from warrener.scheduling.wait_state import CacheHit, LastAwaitRecord
from warrener.workflows.planning.unresolved_spec import TaskResults, build_context
from warrener.workflows.spec.external_jobs import TOKEN_ARGUMENT
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateOutputBudget
from warrener_services.control_plane.db.rows.events import ANY_KEY, EventProcessorInboxType
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.events.topics import (
    compute_short_digest,
    format_task_key,
    format_wait_name,
    split_data_path,
)
from warrener_services.control_plane.events.wait_conditions import (
    CallbackCondition,
    Condition,
    ExternalJob,
    dump_conditions,
)
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.events.data_templates import (
    describe_conditions,
    render_announcement,
    render_conditions,
    render_line,
)
from warrener_services.scheduler.tick.tick import Tick

# ── Waiting for conditions ──────────────────────────────────────────────────────────────────────────────────
# Defers tasks until the event processor wakes them: for `awaits` conditions, or for `defer`.
#
# `warrener.scheduling.wait_state` describes the steps, and the state that a task keeps between them.


_MAX_DEFER_TOKENS = 20


def is_blocked(row: TaskRow) -> bool:
    """Return whether an unstarted task is waiting for its `awaits` conditions, the cache or upstream files."""
    return row.wait_type in (DeferredWaitType.AWAITS, DeferredWaitType.CACHE, DeferredWaitType.FILES)


def start_wait(
    tick: Tick, row: TaskRow, wait_type: DeferredWaitType, conditions: Sequence[Condition], *, ticket: str | None = None
) -> None:
    """Defer a task, and send its conditions to the event processor. Pass `ticket` to resume or share a wait."""
    ticket = ticket or new_token(tick.config.rng)
    fields = {
        "run": row.run,
        "n": row.n,
        "project": row.project,
        "ticket": ticket,
        "conditions": dump_conditions(conditions),
        "owner": row.owner,
    }
    if wait_type is DeferredWaitType.AWAITS and row.wait_state.last_await is not None:
        fields["at"] = row.wait_state.last_await.started_at.isoformat()
    tick.update_wait_state(row, ticket=ticket)
    message = describe_conditions(conditions)
    tick.transition(
        row, TaskTransition.DEFER, wait_type=wait_type, cause=None, message=message, due_at=None, instance_id=None
    )
    tick.add_inbox_item(EventProcessorInboxType.WAIT, format_wait_name(row.ref, wait_type), dump_json(fields))


def check_awaits(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any], results: TaskResults) -> bool:
    """Return whether a task's `awaits` conditions are met, and defer the task if they are not.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a condition cannot be rendered.
    """
    if "awaits" not in unresolved_spec.get("data", ()) or row.wait_state.conditions_met:
        return True
    run = tick.runs.read(row.run)
    awaits = unresolved_spec["data"]["awaits"]
    conditions = render_conditions(awaits, build_context(unresolved_spec, results), run)
    last = row.wait_state.last_await
    digest = compute_short_digest(dump_conditions(conditions))
    if last is None or last.digest != digest:
        last = LastAwaitRecord(digest, tick.now)
        tick.update_wait_state(row, last_await=last)
    elif last.is_met:
        tick.update_wait_state(row, conditions_met=True)
        return True
    ticket = tick.tasks.await_tickets.setdefault((row.run, last), new_token(tick.config.rng))
    start_wait(tick, row, DeferredWaitType.AWAITS, conditions, ticket=ticket)
    if row.parent is not None:  # A waiting item occupies no slot, and the conditions of later items may already be met.
        tick.state.maps.mark_pending(TaskRef(row.run, row.parent))
        tick.state.schedule_poll(tick.now)
    return False


def assign_defer_token(tick: Tick, row: TaskRow) -> None:
    """Create the callback token with which a `defer` task can be completed later, if its current try has none yet.

    Each try gets its own token. An attempt that replaces a lost one reuses the token.
    """
    state = row.wait_state
    if row.policy.uses_events and state.token_tries != row.tries and row.spec.defer is not None:
        token = f"{row.run}.{row.n}.{tick.config.rng.getrandbits(128):032x}"
        tokens = (*state.defer_tokens, token)[-_MAX_DEFER_TOKENS:]
        tick.update_wait_state(row, token_tries=row.tries, defer_tokens=tokens)


# ── Deferred results ────────────────────────────────────────────────────────────────────────────────────────
# Handles attempts that defer their task until a callback arrives or an external job ends.


_MAX_JOB_ID_LENGTH = 200
_CLOCK_SKEW_MARGIN = timedelta(seconds=2)


def defer_if_requested(tick: Tick, row: TaskRow, output: Json) -> bool:
    """Defer a task if its output is `{"deferred": true}`, and return whether the output was handled as a deferral.

    A task that launches an external job also returns the job's `id`, and a `job` value that is needed to poll it. These
    keys are ignored in the output of any other task, because no worker would answer the polls.
    """
    if not isinstance(output, dict) or output.get("deferred") is not True:
        return False
    fields = row.spec.defer
    if fields is None:
        return False
    condition = CallbackCondition(
        key=compute_short_digest(row.wait_state.defer_tokens[-1]),
        since=(row.ready_at or tick.now) - _CLOCK_SKEW_MARGIN,
        every=fields["every"] * SECOND,
    )
    timeout = fields["timeout"] * SECOND if "timeout" in fields else None
    job = output.get("id")
    is_cancelled = row.state is TaskState.CANCELLING
    if (
        row.kind == TaskKind.CALL
        and (system := get_queue_app(row.task_queue)) is not None
        and TOKEN_ARGUMENT in row.spec.body.get("args", ())
        and "job" in output
        and isinstance(job, str)
        and job.isprintable()
        and len(job) <= _MAX_JOB_ID_LENGTH
    ):
        condition.job = ExternalJob(system=system, id=job, details=output["job"], timeout=timeout)
    elif is_cancelled:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return True
    else:
        condition.timeout = timeout
    tick.update_wait_state(row, external_job_id=condition.job.id if condition.job else None)
    start_wait(tick, row, DeferredWaitType.CALLBACK, [condition])
    if is_cancelled:
        stop_external_job(tick, row)
    return True


def stop_external_job(tick: Tick, row: TaskRow) -> bool:
    """Request that a deferred task's external job be killed, and return whether there is such a job.

    The task finishes when the job does.
    """
    if row.wait_type is not DeferredWaitType.CALLBACK or row.wait_state.external_job_id is None:
        return False
    if row.cause != FailureCause.CANCELLED:
        tick.tasks.mark_dirty(row)
        row.cause = FailureCause.CANCELLED
        tick.add_inbox_item(EventProcessorInboxType.STOP, format_task_key(row.ref))
    return True


# ── Data sets ───────────────────────────────────────────────────────────────────────────────────────────────
# Publishes the data sets that tasks produce.
#
# A task's expected data sets are registered when the task is created. The actual ones are announced in the same
# transaction as its success.


def announce_expected_datasets(tick: Tick, row: TaskRow) -> None:
    """Tell the event processor which partitions a task will produce.

    `warrener why` can then name its run to the tasks that are waiting for those partitions.
    """
    if not row.policy.uses_events or row.parent is not None or row.state in FINAL_TASK_STATES:
        return
    unresolved_spec = get_unresolved_spec(row)
    partitions = []
    for product in row.spec.produces:
        # Use a wildcard if the path depends on an output, or if the CPU budget does not allow rendering it.
        path = f"{product['dataset'].partition('/')[0]}/{ANY_KEY}"
        if tick.cpu.allows(row):
            with tick.cpu.step(row), suppress(ValueError):
                budget = TemplateOutputBudget()
                path = render_line(
                    compile_template(product["dataset"]), build_context(unresolved_spec, {}), budget, "dataset"
                )
        partitions.append(split_data_path(row.project, path))
    if partitions:
        tick.add_inbox_item(EventProcessorInboxType.PROMISE, format_task_key(row.ref), dump_json(partitions))


def succeed_task(
    tick: Tick, row: TaskRow, transition: TaskTransition, *, is_announced: bool = False, **fields: Any
) -> None:
    """Mark a task as succeeded and publish its results, unless an earlier run of its chain has announced them.

    The task fails instead if a `produces` template fails.
    """
    if row.policy.uses_events and not is_announced:
        try:
            unresolved_spec = get_unresolved_spec(row)
            with tick.cpu.step(row):
                _announce_datasets(tick, row, unresolved_spec, fields.get("output") or "null")
            if row.spec.defer is not None and transition is TaskTransition.SUCCEED:
                fields["message"] = (
                    "note: the task has `defer`, but finished without deferring (see `warrener tasks defer`)"
                )
                tick.tasks.set_flag(row, TaskFlag.HAS_NOTE)
        except TaskFailedError as error:
            transition = TaskTransition.CONFIRM_CANCEL if row.state is TaskState.CANCELLING else TaskTransition.FAIL
            fields |= {
                "cause": FailureCause.TEMPLATE,
                "message": f"task '{row.name}', {error}",
                "output": None,
                "files": None,
            }
    tick.transition(row, transition, **fields)


def succeed_from_cache(tick: Tick, row: TaskRow, hit: CacheHit, *, is_announced: bool = False) -> None:
    """Mark a task as succeeded with a cached result. `is_announced` is that of `succeed_task`."""
    tick.set_files(row, hit.files)
    succeed_task(
        tick, row, TaskTransition.RESOLVE, is_announced=is_announced, output=hit.output, cause=None, message=hit.message
    )
    if row.state is TaskState.SUCCEEDED:
        tick.tasks.set_flag(row, TaskFlag.CACHE_HIT)
        tick.activity.cache_hits += 1
        hit = replace(hit, output="", files=None)  # The row has them.
        tick.update_wait_state(row, cache_hit=hit, inputs=None, first_lookup_at=None)
        row.cache_miss = None


def _announce_datasets(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any], output: str) -> None:
    """Send a task's data sets to the event processor."""
    if products := unresolved_spec.get("data", {}).get("produces"):
        context = {
            **build_context(unresolved_spec, tick.get_upstream_results(row.run, unresolved_spec)),
            "output": json.loads(output),
            "attempt": row.visible_attempt,
        }
        run = tick.runs.read(row.run)
        budget = TemplateOutputBudget()
        producer = {
            "by": f"workflow {run.workflow}",
            "run": row.run,
            "root": run.id,
            "task": row.name,
            "attempt": row.visible_attempt,
        }
        produced = [
            {**producer, **render_announcement(product, context, budget, f"produces[{n}]")}
            for n, product in enumerate(products)
        ]
        tick.add_inbox_item(EventProcessorInboxType.PRODUCED, row.project, dump_json(produced))
