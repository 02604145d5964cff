"""Validates and applies what workers report about attempts: results, progress, resource usage and log output."""

from __future__ import annotations

import json
from datetime import datetime, timedelta

from warrener.core.errors import FailureCause
from warrener.formats.field_types import MAX_INT32
from warrener.formats.json_utils import Json
from warrener.messages.dispatches import ReportReceipt
from warrener.messages.reports import AttemptOutcome, AttemptReport, LogBatch, ReportBatch
from warrener.messages.usage_and_progress import (
    ProgressReport,
    ProgressSnapshot,
    TargetJobReport,
)
from warrener.model.ids import WorkerName, get_run_shard, qualify_workflow
from warrener.model.pools import get_worker_pool
from warrener.model.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.model.task_states import (
    FILE_REQUEST_ROLES,
    IN_FLIGHT_STATES,
    LEASED_STATES,
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener.scheduling.retries import compute_retry_delay
from warrener_services.control_plane.db.rows.logs_and_messages import LogChunkRow, StaleReportRow
from warrener_services.control_plane.db.rows.tasks import AttemptUsageRow, PilotRow, TaskRow
from warrener_services.scheduler.dispatch.circuits import handle_target_down, record_target_response
from warrener_services.scheduler.handlers.host_restrictions import record_attempt_failure, record_attempt_success
from warrener_services.scheduler.handlers.token_verification import has_known_token, verify_attempt_token, was_granted
from warrener_services.scheduler.handlers.turns import apply_turn
from warrener_services.scheduler.handlers.worker_failures import fail_as_poison
from warrener_services.scheduler.lifecycle.attempts import (
    check_growth_limit,
    count_memory_retries,
    expire_queued,
    grow_auto_memory,
    record_suggestion,
    requeue,
    wait_for_release,
)
from warrener_services.scheduler.lifecycle.environments import rebuild_missing_environment
from warrener_services.scheduler.lifecycle.files.recreation import handle_missing_files
from warrener_services.scheduler.lifecycle.maps import save_page
from warrener_services.scheduler.lifecycle.reuse.entries import preload_entries
from warrener_services.scheduler.lifecycle.reuse.lookup import handle_known_inputs
from warrener_services.scheduler.lifecycle.reuse.results import record_reported_inputs
from warrener_services.scheduler.lifecycle.sites import note_stored_values
from warrener_services.scheduler.lifecycle.waits import defer_if_requested, succeed_task
from warrener_services.scheduler.state.run_times import (
    MIN_RUN_TIME_S,
    get_expected_s,
)
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.tick import Tick

_MAX_PILOT_NAME_CHARS = 100
"""The ID of a pilot is part of a primary key, whose size PostgreSQL limits."""

_CONTINUE_DELAY = timedelta(seconds=1)
"""The delay before a job that exited with `continue_exit` is started again.

It keeps a job that exits immediately from overloading the scheduler.
"""


def handle_reports(tick: Tick, message: ReportBatch) -> None:
    """Apply each report whose attempt number, worker and claim token match the task's current attempt.

    Reports for the shards of other schedulers are forwarded.
    """
    unmatched: list[AttemptReport] = []
    foreign: list[AttemptReport] = []
    preload_entries(tick, message.reports)
    for report in message.reports:
        if not tick.owns(get_run_shard(report.run)):
            foreign.append(report)
            continue
        row = tick.state.attempts.get(report.task, report.attempt)
        if row is None or not verify_attempt_token(tick, row, message.worker, report):
            unmatched.append(report)
        elif not (row.templated or row.policy.is_workflow_function):
            _accept(tick, message, row, report)
        elif tick.cpu.allows(row):
            with tick.cpu.step(row):
                _accept(tick, message, row, report)
        else:
            _postpone(tick, message, row, report)
    if unmatched:
        _handle_unmatched_reports(tick, message, unmatched)
    if foreign:
        tick.outbox.forward(message, "reports", foreign)


def _accept(tick: Tick, message: ReportBatch, row: TaskRow, report: AttemptReport) -> None:
    if row.instance_id is not None:
        _send_receipt(tick, message, report, applied=True)
    apply_report(tick, row, report, message.worker)


def _postpone(tick: Tick, message: ReportBatch, row: TaskRow, report: AttemptReport) -> None:
    """Save a report for a later tick, and extend its attempt's lease until then.

    If the scheduler stops first, the report is lost. The worker then resends it, or the attempt is repeated.
    """
    tick.state.attempts.postponed_reports.setdefault(report.ref, (message, report))
    until = tick.now + tick.config.get_lease(row)
    tick.state.attempts.leases[row.ref] = max(until, tick.state.attempts.leases.get(row.ref, until))


def apply_postponed_reports(tick: Tick) -> None:
    """Handle the reports that earlier ticks postponed, oldest first."""
    postponed, tick.state.attempts.postponed_reports = tick.state.attempts.postponed_reports, {}
    for message, report in postponed.values():
        handle_reports(tick, message.model_copy(update={"reports": [report]}))


def _keep_exception(tick: Tick, row: TaskRow, report: AttemptReport) -> None:
    has_python_caller = row.policy.is_dynamic or row.policy.is_workflow_function or row.kind == TaskKind.CALL
    if has_python_caller and report.outcome is AttemptOutcome.FAILED:
        tick.attempts.keep_exception(row.ref, report.output, report.files)


def apply_report(tick: Tick, row: TaskRow, report: AttemptReport, reporter: str) -> None:
    """Change a task's state according to its worker's report and its retry policy."""
    if report.job is not None:
        record_job(tick, row, report.job)
    if _handle_uncounted_attempt(tick, row, report):
        return
    if report.usage is not None or report.progress is not None:
        save_usage(tick, row, report)
    seconds = min(report.seconds, 1e9)
    # A job also occupies its worker's slot while it is queued.
    held_s = (
        max(seconds, (tick.now - row.dispatched_at).total_seconds()) if report.job and row.dispatched_at else seconds
    )
    tick.state.attempts.queue_loads[row.pool_queue].record_completion(held_s)
    # A long direct call is claimed only after it has started, and the start of a queued job is reported late.
    started_at = min(row.started_at or tick.now, tick.now - timedelta(seconds=seconds))
    if row.instance_id and row.dispatched_at:
        started_at = max(started_at, row.dispatched_at)
    # Short function calls run without a lease, so the row has no worker.
    worker = row.worker if row.instance_id else WorkerName(reporter)
    if row.policy.is_workflow_function and report.outcome is AttemptOutcome.SUCCEEDED:
        apply_turn(tick, row, report)
        return
    _keep_exception(tick, row, report)
    note_stored_values(tick, row, report, WorkerName(reporter))
    if report.outcome is AttemptOutcome.SUCCEEDED:
        output = _serialize_output(report.output)
        size_bytes = 0 if output is None else len(output.encode())
        if output is not None and size_bytes <= MAX_OUTPUT_BYTES:
            _record_run_time_if_run(tick, row, report, seconds, reporter)
            record_attempt_success(tick, row, reporter)
            _apply_success(tick, row, report, output, started_at, worker)
            return
        report = report.model_copy(
            update={
                "cause": FailureCause.ERROR,
                "message": "its output contains a number that JSON cannot represent"
                if output is None
                else f"its output has {size_bytes:,} bytes (limit: {MAX_OUTPUT_BYTES:,})",
            }
        )
    if report.job is None or report.job.phase != "queued":
        row.started_at = started_at
    can_requeue = not report.started or row.policy.on_lost == "retry"
    if report.cause is FailureCause.LOST and row.state in LEASED_STATES and can_requeue:
        row.started_at = row.started_at if report.started else None
        # For example, the job's node failed, or the lease expired on the worker first.
        requeue(tick, row, report.message)
        return
    if report.cause is FailureCause.POISON:
        if tick.state.crashes.is_isolated_retry(row) and row.state in LEASED_STATES:
            fail_as_poison(tick, row, report.message)
            return
        # The attempt did not crash any worker, so this is an ordinary failure.
        report = report.model_copy(update={"cause": FailureCause.EXIT})
    record_attempt_failure(tick, row, reporter, report)
    # A retry clears these fields, because the next attempt removes the directory.
    row.partial_output_dir = report.partial_output_dir
    row.partial_output_host = report.partial_output_host
    message = _add_input_producer(tick, row, report)
    fail_attempt(tick, row, report.cause or FailureCause.ERROR, message, report.exit_code, worker=worker)


def _add_input_producer(tick: Tick, row: TaskRow, report: AttemptReport) -> str:
    """Return the message of a failure, with the name of the task that has made the input which it mentions."""
    producers = [] if report.input_producer is None else tick.tasks.find_all(row.run, [report.input_producer])
    if not producers:
        return report.message
    first, line_end, rest = report.message.partition("\n")
    return f"{first}; task {producers[0].name} made that file{line_end}{rest}"


def _handle_uncounted_attempt(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Handle the report of an attempt that does not count against the task's retries, and return whether it was one.

    Such an attempt found its target down, its function or outputs of upstream tasks missing, or inputs that have a
    cached result, or it was queued for too long.
    """
    if report.cause is FailureCause.EXPIRED and expire_queued(tick, row, report.message):
        return True
    if report.cause is FailureCause.TARGET_DOWN and report.outcome is AttemptOutcome.FAILED:
        return handle_target_down(tick, row, report.message)
    if report.cause is FailureCause.MISSING and handle_missing_files(tick, row, report):
        return True
    if report.cause is FailureCause.UNKNOWN_FUNCTION and wait_for_release(tick, row, report.message):
        return True
    if handle_known_inputs(tick, row, report):
        return True
    if tick.state.events.circuits and report.cause in (None, FailureCause.EXIT, FailureCause.ERROR):
        record_target_response(tick, row)
    return False


def _apply_success(  # noqa: PLR0917 - the values stored in the task's row
    tick: Tick, row: TaskRow, report: AttemptReport, output: str, started_at: datetime, worker: WorkerName | None
) -> None:
    """Mark a task as succeeded, unless it defers, or has read one page of a map's items."""
    if report.files is not None and row.kind in (TaskKind.JOB, TaskKind.STAGE, TaskKind.CALL):
        tick.set_files(row, report.files.text)
    record_reported_inputs(tick, row, report)
    if row.role is TaskRole.READER:
        save_page(tick, row, output)
        return
    if row.templated and defer_if_requested(tick, row, report.output):
        return
    code = 0 if row.kind == TaskKind.JOB else report.exit_code
    if report.has_warning:
        tick.tasks.set_flag(row, TaskFlag.HAS_NOTE)
    succeed_task(
        tick, row, TaskTransition.SUCCEED, started_at=started_at, output=output, exit_code=code, cause=None,
        message=report.message or None, worker=worker,
    )  # fmt: skip


def _serialize_output(output: Json) -> str | None:
    """Serialize an output to JSON, or return None if it has a number that JSON cannot represent."""
    if output is None:
        return "null"
    try:
        text = json.dumps(output, separators=(",", ":"), allow_nan=False)
        if len(text) <= MAX_OUTPUT_BYTES:
            return text
        # Workers measure the size in UTF-8, and ASCII escapes can take up to three times as many bytes.
        return json.dumps(output, separators=(",", ":"), allow_nan=False, ensure_ascii=False)
    except ValueError:
        return None


def fail_attempt(
    tick: Tick, row: TaskRow, cause: FailureCause, message: str, exit_code: int | None = None, *,
    worker: WorkerName | None = None,
) -> None:  # fmt: skip
    """Record a failed attempt, and either schedule a retry or fail the task.

    `worker` names the worker that ran the attempt if the row does not.
    """
    worker = row.worker or worker
    cause = FailureCause.REJECTED if cause is FailureCause.UNKNOWN_FUNCTION else cause  # It has waited long enough.
    if row.state is TaskState.CANCELLING:
        tick.transition(
            row,
            TaskTransition.CONFIRM_CANCEL,
            cause=FailureCause.CANCELLED,
            message=row.message or message,
            exit_code=exit_code,
        )
        return
    if exit_code and exit_code == row.policy.continue_exit:
        tick.record_attempt(row, TaskTransition.REPEAT, None, "it saved a checkpoint and will resume", exit_code)
        tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now + _CONTINUE_DELAY)
        return
    retry = row.policy.retries
    delay: timedelta | None
    if cause is FailureCause.OOM and row.policy.auto_memory is not None and cause not in retry.not_on:
        delay = timedelta(0)
        growth_problem = grow_auto_memory(tick, row)
    elif cause is FailureCause.ENV and rebuild_missing_environment(tick, row):
        delay = timedelta(0)
        growth_problem = None
    else:
        tries = row.tries + 1 - count_memory_retries(tick, row)
        classes = tick.attempts.list_exception_classes(row.ref)
        delay = compute_retry_delay(retry, tries, cause, tick.config.rng, exit_code=exit_code, classes=classes)
        growth_problem = None if delay is None else check_growth_limit(tick, row, cause)
    if growth_problem is not None:
        first, line_end, rest = message.partition("\n")
        delay = None
        message = f"{first}; {growth_problem}{line_end}{rest}"
    if delay is None:
        tick.fail(row, cause, message, exit_code=exit_code, tries=row.tries + 1, worker=worker)
    else:
        tick.retry(row, delay, cause, message, exit_code, worker=worker)


def _handle_unmatched_reports(tick: Tick, message: ReportBatch, reports: list[AttemptReport]) -> None:
    """Handle reports that do not match a current attempt: duplicates, late reports and forgeries.

    Only the worker that was granted the attempt gets a receipt, after which it stops resending the report. A late
    report, or a report from another sender with a valid token for the attempt, is stored as a stale report. Any other
    report is ignored.
    """
    rows = tick.tx.tasks.load([report.task for report in reports])
    for report in reports:
        row = (
            tick.tasks.get_changed(report.task)
            or tick.state.attempts.in_flight.get(report.task)
            or rows.get(report.task)
        )
        duplicate = row is not None and _was_applied(row, report)
        before_restore = was_granted(tick.config.keys.previous_claim_keys, report, message.worker, message.instance_id)
        granted = before_restore or was_granted([tick.config.keys.claims], report, message.worker, message.instance_id)
        if granted:
            _send_receipt(tick, message, report, applied=duplicate)
        if not before_restore and (row is None or not (granted or has_known_token(tick, row, report))):
            tick.state.count_ignored("report with invalid claim token")
        elif not duplicate:
            running = row is not None and row.attempt == report.attempt and row.state in IN_FLIGHT_STATES
            _record_stale_report(
                tick,
                message,
                report,
                "its claim token is not valid for this attempt" if running else "its attempt has already ended",
            )


def dismiss_reports(tick: Tick, message: ReportBatch) -> None:
    """Tell a worker to stop resending reports that cannot be processed. The attempts end when their leases expire."""
    for report in message.reports:
        if was_granted([tick.config.keys.claims], report, message.worker, message.instance_id):
            _send_receipt(tick, message, report, applied=False)


def _was_applied(row: TaskRow, report: AttemptReport) -> bool:
    """Return whether a report duplicates the one that finished its attempt, as opposed to arriving too late."""
    if row.attempt != report.attempt:
        return False
    if report.outcome is AttemptOutcome.SUCCEEDED:
        return row.state is TaskState.SUCCEEDED or row.state is TaskState.DEFERRED or row.role is TaskRole.READER
    return row.state in (TaskState.FAILED, TaskState.CANCELLED, TaskState.WAITING) and row.cause not in (
        None,
        FailureCause.LOST,
    )


def _send_receipt(tick: Tick, message: ReportBatch, report: AttemptReport, *, applied: bool) -> None:
    receipt = ReportReceipt(run=report.run, n=report.n, attempt=report.attempt, applied=applied)
    tick.outbox.get_replies(message.worker, message.instance_id).receipts.append(receipt)


def _record_stale_report(tick: Tick, message: ReportBatch, report: AttemptReport, reason: str) -> None:
    if not tick.reserve_storage(get_worker_pool(message.worker), "stale report"):
        return
    report_json = report.model_dump_json(exclude={"token"}, exclude_defaults=True)
    tick.changes.attempts.stale_reports.append(
        StaleReportRow(report.run, report.n, report.attempt, message.worker, reason, report_json[:16_384], tick.now)
    )


def _record_run_time_if_run(tick: Tick, row: TaskRow, report: AttemptReport, seconds: float, reporter: str) -> None:
    if report.files is None or not report.files.touched_by:
        record_run_time(tick.state, row, seconds, reporter)


def record_run_time(state: SchedulerState, row: TaskRow, seconds: float, reporter: str) -> None:
    """Update the speed of the host, and add the task's run time to the history, normalized to speed 1.

    Tasks that declare their expected run time are not added to the history.
    """
    task = qualify_workflow(row.project, row.workflow), row.history_name
    worker = state.fleet.get(reporter) if seconds > MIN_RUN_TIME_S and row.role not in FILE_REQUEST_ROLES else None
    if worker is not None and not worker.row.detached_jobs:
        state.fleet.get_observations(worker.pool).speeds.record(
            row.kind, worker.host, task, seconds, get_expected_s(state.history, row)
        )
        seconds *= worker.row.speed
    if row.policy.expected_duration_s is None:
        state.history.record(*task, seconds)


def record_job(tick: Tick, row: TaskRow, job: TargetJobReport) -> None:
    """Save the ID, node and pilot of an attempt's job. A restarted worker may not know them yet, so they are kept."""
    in_pilot = row.in_pilot if job.job_id in ("", row.job_id) else None
    if job.job_id and (usage := job.pilot) is not None:
        in_pilot = True
        job_id = job.job_id[:_MAX_PILOT_NAME_CHARS]
        node = job.node[:_MAX_PILOT_NAME_CHARS]
        numbers = usage.cpus, usage.jobs, usage.elapsed_s, min(usage.busy_cpu_s, usage.cpus * usage.elapsed_s)
        tick.attempts.save_pilot(tick.tx, PilotRow(row.run, row.worker or "", job_id, node, *numbers))
    known = job.job_id or row.job_id, job.node or row.node, in_pilot
    if known != (row.job_id, row.node, row.in_pilot):
        tick.tasks.mark_dirty(row)
        row.job_id, row.node, row.in_pilot = known


def record_progress(tick: Tick, row: TaskRow, report: ProgressReport) -> None:
    """Save a running attempt's progress and emit an event, if the progress has changed."""
    known = tick.state.attempts.progress.get(row.ref)
    if known is not None and (known.fraction, known.message) == (report.fraction, report.message):
        return
    tick.state.attempts.progress[row.ref] = current = _to_known_progress(tick, report)
    tick.attempts.usage[row.attempt_ref] = AttemptUsageRow(
        row.run, row.n, row.attempt, progress=_serialize_progress(current)
    )
    tick.outbox.add_event_field(row, "progress", _serialize_progress(current))
    tick.outbox.add_task_event(row)


def save_usage(tick: Tick, row: TaskRow, report: AttemptReport) -> None:
    """Save the resource usage and final progress of a finished attempt."""
    last_known = (
        tick.state.attempts.progress.get(row.ref)
        if report.progress is None
        else _to_known_progress(tick, report.progress)
    )
    used = None if report.usage is None else report.usage.model_dump_json(exclude_defaults=True)
    progress = None if last_known is None else _serialize_progress(last_known.model_copy(update={"ends_at": None}))
    tick.attempts.usage[row.attempt_ref] = AttemptUsageRow(row.run, row.n, row.attempt, used, progress)
    if used is not None:
        tick.outbox.add_event_field(row, "usage", used)
    if report.usage is not None and report.outcome is AttemptOutcome.SUCCEEDED:
        record_suggestion(tick, row, report.usage)


def _to_known_progress(tick: Tick, report: ProgressReport) -> ProgressSnapshot:
    ends_at = None if report.remaining_s is None else tick.now + timedelta(seconds=report.remaining_s)
    return ProgressSnapshot(
        fraction=report.fraction,
        message=report.message,
        at=tick.now,
        ends_at=ends_at,
        is_waiting=report.is_waiting,
    )


def _serialize_progress(progress: ProgressSnapshot) -> str:
    return progress.model_dump_json(exclude_none=True, exclude=None if progress.is_waiting else {"is_waiting"})


def handle_logs(tick: Tick, message: LogBatch) -> None:
    """Save the log chunks that have a valid token, even if the attempt has finished or is in another shard."""
    known = tick.state.attempts.in_flight
    uncached = [chunk.task for chunk in message.chunks if chunk.task not in known]
    rows = tick.tx.tasks.load(list(dict.fromkeys(uncached))) if uncached else {}
    for chunk in message.chunks:
        tick.owns(get_run_shard(chunk.run))
        row = known.get(chunk.task) or tick.tasks.get_changed(chunk.task) or rows.get(chunk.task)
        if row is not None and row.attempt == chunk.attempt and verify_attempt_token(tick, row, message.worker, chunk):
            if not tick.state.storage_quotas.reserve_log(row.pool, chunk, tick.now):
                tick.state.count_ignored("log chunk over the attempt's quota")
                continue
            start = chunk.offset
            at = chunk.at
            if (
                row.policy.is_workflow_function
            ):  # The log of a turn continues those of the earlier turns, which are complete.
                sizes = tick.tx.diagnostics.get_total_log_sizes(chunk.task, chunk.attempt - 1)
                start = start + sizes[chunk.stream]
                at = (at or 0) + sum(sizes.values())
                if max(start, at) > MAX_INT32:
                    continue
            tick.attempts.save_log_chunk(
                LogChunkRow(chunk.run, chunk.n, chunk.attempt, chunk.stream, start, chunk.text, at, tick.now)
            )
