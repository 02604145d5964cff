"""Builds the scheduler's alerts, such as those for failed, expired or late tasks and for dead letters.

Each alert is written in the transaction of the tick that caused it. For a successful task, the only cost is a deadline
comparison.
"""

from __future__ import annotations

from datetime import timedelta
from shlex import quote

from warrener.core.errors import FailureCause
from warrener.model.alerts import CAUSE_EXPLANATIONS, Alert, AlertKind
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskFlag, TaskState
from warrener_services.control_plane.db.queries.run_aborts import AbortedRun
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow

_ALERT_KIND_BY_STATE = {TaskState.FAILED: AlertKind.TASK_FAILED, TaskState.EXPIRED: AlertKind.START_TIMEOUT}


def build_task_end_alerts(row: TaskRow, run: RunRow) -> list[Alert]:
    """Return the alerts for a task that has just failed, expired or finished after its deadline."""
    found: list[Alert] = []
    kind = None if row.excused or TaskFlag.NOT_REPEATED in row.flags else _get_alert_kind(row)
    if kind is not None:
        found.append(
            _build_poison_alert(row, run) if kind is AlertKind.TASK_POISON else _build_failure_alert(kind, row, run)
        )
    if row.finished_at is not None and row.deadline_at < row.finished_at:
        found += _build_deadline_alerts(row, run)
    return found


def build_recovery_alert(row: TaskRow, handler: TaskRow) -> Alert:
    """Return the alert that resolves a task's failure alert, because a handler task has recovered from it."""
    kind = _get_alert_kind(row) or AlertKind.TASK_FAILED
    return _build_task_alert(kind, row, f"{handler.name} has handled the failure of {row.name}.", resolved=True)


def build_rerun_alert(row: TaskRow) -> Alert | None:
    """Return the alert that resolves a task's failure alert, because a linked run repeats or skips the task."""
    kind = _get_alert_kind(row)
    return None if kind is None else _build_task_alert(kind, row, f"{row.name} is being retried.", resolved=True)


def _get_alert_kind(row: TaskRow) -> AlertKind | None:
    return AlertKind.TASK_POISON if row.cause == FailureCause.POISON else _ALERT_KIND_BY_STATE.get(row.state)


def _build_task_alert(kind: AlertKind, row: TaskRow, text: str, run: RunRow | None = None, **fields: object) -> Alert:
    owner, site = ("", "") if run is None else (run.owner, run.site or "")
    return Alert(
        kind,
        f"{row.run}/{row.name}",
        text,
        owner=owner,
        project=row.project,
        site=site,
        **fields,  # type: ignore[arg-type]
    )


def _build_failure_alert(kind: AlertKind, row: TaskRow, run: RunRow) -> Alert:
    message = row.message or ""
    first, _, excerpt = message.strip().partition("\n")
    tried = f" after {row.tries} tries" if row.tries > 1 else ""
    outcome = "expired" if kind is AlertKind.START_TIMEOUT else f"failed{tried}"
    if kind is AlertKind.START_TIMEOUT:
        cause = (
            "All workers were busy or unavailable until the task's start timeout (`start_timeout`) passed, "
            "its job waited in a cluster's queue, or its dependencies took too long."
        )
    else:
        cause = CAUSE_EXPLANATIONS.get(row.cause or "", "")
    return _build_task_alert(
        kind,
        row,
        f"{row.name} of {row.workflow} {outcome}{f': {first}' if first else '.'}",
        run,
        cause=cause,
        suggested_command=f"warrener logs {row.run} {quote(row.name)}"
        if row.kind == "job"
        else _format_status_command(row),
        excerpt=excerpt,
    )


def _build_poison_alert(row: TaskRow, run: RunRow) -> Alert:
    text = f"task {row.name} of {row.workflow} is not tried again: {row.message}"
    return _build_task_alert(AlertKind.TASK_POISON, row, text, run, suggested_command=_format_status_command(row))


def _format_status_command(row: TaskRow) -> str:
    return f"warrener status {quote(f'{row.run}/{row.name}')}"


def _build_deadline_alerts(row: TaskRow, run: RunRow) -> list[Alert]:
    """Return the alerts for a task that finished after its deadline.

    The missed deadline is reported in case that has not happened yet. If the task succeeded, the alert is also
    resolved. For a cancelled or skipped task, only the resolution is returned.
    """
    assert row.finished_at is not None
    late_s = (row.finished_at - row.deadline_at).total_seconds()
    missed = _build_task_alert(
        AlertKind.DEADLINE_MISSED, row,
        f"{row.name} of {row.workflow} was due at {row.deadline_at:%Y-%m-%d %H:%M:%S} UTC and {row.state}"
        f" {late_s:.0f} s later.",
        run,
        cause="The task or one of its dependencies took longer than expected, or had to wait for a free worker.",
        suggested_command=_format_status_command(row),
    )  # fmt: skip
    resolution = _build_task_alert(
        AlertKind.DEADLINE_MISSED, row, f"{row.name} {row.state} {late_s:.0f} s late.", resolved=True
    )
    match row.state:
        case TaskState.SUCCEEDED:
            return [missed, resolution]
        case TaskState.CANCELLED | TaskState.SKIPPED:
            return [resolution]
        case _:
            return [missed]


def build_run_end_alerts(run: RunRow) -> list[Alert]:
    """Return the alert for a finished run, if anybody is to be told. The subject ends with the run's ID."""
    failed = run.state == RunState.FAILED
    if not (run.notifies_end or run.is_application):
        return []
    outcome = "was cancelled" if run.state == RunState.CANCELLED else f"has {run.state}"
    kind = AlertKind.RUN_FAILED if failed else AlertKind.RUN_ENDED
    subject = f"{run.workflow} {run.id}"
    text = f"Run {run.id} of {run.workflow} {outcome}."  # The alert processor adds how many tasks have failed.
    command = f"warrener status {run.id}"
    return [Alert(kind, subject, text, owner=run.owner, project=run.project, suggested_command=command)]


def build_run_rejected_alert(run: RunRow, reason: str) -> Alert:
    """Return the alert for an accepted run that cannot be planned."""
    return Alert(
        AlertKind.TASK_FAILED, run.id, f"Run {run.id} of {run.workflow} cannot start: {reason}", owner=run.owner,
        project=run.project,
        suggested_command=f"warrener status {run.id}",
    )  # fmt: skip


def build_run_aborted_alert(run_id: RunId, run: AbortedRun, message: str) -> Alert:
    """Return the alert for a run that was failed because processing it kept raising exceptions."""
    return Alert(
        AlertKind.TASK_FAILED,
        run_id,
        f"Run {run_id} of {run.workflow} has failed: {message}",
        owner=run.owner,
        project=run.project,
        cause="This is probably a bug in Warrener. The scheduler's log has the traceback.",
        suggested_command=f"warrener rerun {run_id}",
    )


def build_schedule_error_alert(name: str, reason: str) -> Alert:
    """Return the alert for a schedule whose evaluation keeps raising exceptions."""
    return Alert(
        AlertKind.PROCESSING_ERROR,
        f"schedule/{name}",
        f"The schedule of {name} cannot be evaluated, and will be tried again every minute: {reason}",
        cause="This is probably a bug in Warrener. The scheduler's log has the traceback.",
        suggested_command="warrener workflows schedules",
    )


def build_dead_letter_alert(message: DeadLetterRow) -> Alert:
    """Return the alert for a dead letter. All dead letters share one incident, which counts them."""
    return Alert(
        AlertKind.MESSAGE_DEAD_LETTERED,
        "dead-letters",
        f"A message {message.kind or 'without a kind'} with routing key {message.routing_key or '(none)'} was "
        f"dead-lettered: {message.reason}",
        cause="A service has a different version or the wrong key, "
        "or an unauthorized client is publishing to the broker.",
        suggested_command="warrener admin get dead-letters",
    )


def build_clock_skew_alert(scheduler: str, behind: timedelta, ahead: timedelta) -> Alert:
    """Return the alert that raises or resolves a scheduler's clock skew incident.

    Args:
        scheduler: The name of the scheduler.
        behind: How far its clock was behind the database's clock.
        ahead: How far in the future the timestamps were that it found in the database.
    """
    if ahead:
        text = (
            f"The database had timestamps {_format_duration(ahead)} ahead of the clock of {scheduler}; "
            "the affected due times were corrected"
        )
        cause = "Another host's clock was ahead earlier, or this host's clock is behind now."
    elif behind:
        direction = "behind" if behind > timedelta() else "ahead of"
        text = (
            f"The clock of {scheduler} is {_format_duration(abs(behind))} {direction} the database's; "
            "the scheduler is using the database's time"
        )
        cause = "The host does not synchronize its clock with a time server, or had not done so yet."
    else:
        return Alert(AlertKind.CLOCK_SKEW, scheduler, f"{scheduler} and the database agree on the time.", resolved=True)
    return Alert(AlertKind.CLOCK_SKEW, scheduler, f"{text}.", cause=cause, suggested_command="timedatectl")


def _format_duration(duration: timedelta) -> str:
    return str(timedelta(seconds=round(duration.total_seconds())))
