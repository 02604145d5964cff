"""Alerts of a scheduler: tasks that failed for good, expired or are late, and messages that it parked.

Each alert is written with the tick that caused it. A success costs a comparison.
"""

from __future__ import annotations

from datetime import timedelta
from shlex import quote

from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.run_states import RunState, site_name
from warrener.core.task_states import State
from warrener.db.rows.diagnostics import ParkedMessage
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.alerts import Alert, AlertKind

_KINDS = {State.FAILED: AlertKind.TASK_FAILED, State.EXPIRED: AlertKind.GRACE_MISSED}

_CAUSES: dict[str, str] = {
    Cause.EXIT: "The command itself failed, or was killed, for example for want of memory.",
    Cause.OOM: "It needed more memory than it asked for, or than its host had.",
    Cause.ERROR: "The function raised, or the command could not be started.",
    Cause.TIMEOUT: "It ran longer than its timeout: it hangs, or has more to do than was thought.",
    Cause.BEFORE: "The command before the main one failed, so the main one did not run.",
    Cause.AFTER: "The main command ended, and the one after it failed.",
    Cause.STAGE: "A source is missing or damaged, or a disk is full.",
    Cause.ENV: "The environment cannot be built: a package is missing, or the index cannot be reached.",
    Cause.TEMPLATE: "A template of the workflow does not fit the outputs that it got.",
    Cause.LOST: "Its worker died, or was cut off.",
    Cause.REFUSED: "No worker may or can do this: an unknown function, or a path outside its roots.",
}


def task_ended(row: TaskRow, run: RunRow) -> list[Alert]:
    """Return the alerts of a task that has just ended badly, or late."""
    found: list[Alert] = []
    kind = None if row.excused else _kind_of(row)
    if kind is not None:
        found.append(_poison(row, run) if kind is AlertKind.TASK_POISON else _failed(kind, row, run))
    if row.finished_at is not None and row.deadline_at < row.finished_at:
        found += _late(row, run)
    return found


def task_recovered(row: TaskRow, handler: TaskRow) -> Alert:
    """Return the end of the alert of a failed task, because another task has made up for it."""
    kind = _kind_of(row) or AlertKind.TASK_FAILED
    return _of(kind, row, f"{handler.name} has made up for the failure of {row.name}.", over=True)


def task_reopened(row: TaskRow) -> Alert | None:
    """Return the end of a task's alert, because the task is tried again; call this before the task moves."""
    kind = _kind_of(row)
    return None if kind is None else _of(kind, row, f"{row.name} is given another go.", over=True)


def _kind_of(row: TaskRow) -> AlertKind | None:
    return AlertKind.TASK_POISON if row.cause == Cause.POISON else _KINDS.get(row.state)


def _of(kind: AlertKind, row: TaskRow, text: str, run: RunRow | None = None, **fields: object) -> Alert:
    owner, site = ("", "") if run is None else (run.owner, site_name(run.site))
    return Alert(
        kind,
        f"{row.run}/{row.name}",
        text,
        owner=owner,
        project=row.project,
        site=site,
        **fields,  # type: ignore[arg-type]
    )


def _failed(kind: AlertKind, row: TaskRow, run: RunRow) -> Alert:
    message = row.message or ""
    first, _, more = message.strip().partition("\n")
    tried = f" after {row.tries} tries" if row.tries > 1 else ""
    how = "expired" if kind is AlertKind.GRACE_MISSED else f"failed{tried}"
    if kind is AlertKind.GRACE_MISSED:
        cause = "All workers were busy or away for the whole of its grace, or the tasks before it took that long."
    else:
        cause = _CAUSES.get(row.cause or "", "")
    return _of(
        kind, row, f"{row.name} of {row.workflow} {how}{f': {first}' if first else '.'}", run, cause=cause,
        look=f"warrener logs {row.run} {quote(row.name)}" if row.kind == "job" else _status(row),
        excerpt=more,
    )  # fmt: skip


def _poison(row: TaskRow, run: RunRow) -> Alert:
    text = f"task {row.name} of {row.workflow} is quarantined: {row.message}"
    return _of(AlertKind.TASK_POISON, row, text, run, look=_status(row))


def _status(row: TaskRow) -> str:
    return f"warrener status {quote(f'{row.run}/{row.name}')}"


def _late(row: TaskRow, run: RunRow) -> list[Alert]:
    """Return the alert of a missed deadline, in case it was not noticed yet, and its end if there is a result."""
    assert row.finished_at is not None
    late_s = (row.finished_at - row.deadline_at).total_seconds()
    missed = _of(
        AlertKind.DEADLINE_MISSED, row,
        f"{row.name} of {row.workflow} was due at {row.deadline_at:%Y-%m-%d %H:%M:%S} UTC and {row.state}"
        f" {late_s:.0f} s later.",
        run,
        cause="The task, or one that it needs, took longer than expected, or waited for workers with room.",
        look=_status(row),
    )  # fmt: skip
    over = _of(AlertKind.DEADLINE_MISSED, row, f"{row.name} {row.state} {late_s:.0f} s late.", over=True)
    match row.state:
        case State.SUCCEEDED:
            return [missed, over]
        case State.CANCELLED | State.SKIPPED:
            return [over]
        case _:
            return [missed]


def run_ended(run: RunRow, occasions: str) -> list[Alert]:
    """Return the alert for the owner of a run that has just ended, if one of these occasions asks for it."""
    failed = run.state == RunState.FAILED
    if "ended" not in occasions and not (failed and "failed" in occasions):
        return []
    how = "was cancelled" if run.state == RunState.CANCELLED else f"has {run.state}"
    tasks = f"; {run.failed:,} of {run.tasks:,} tasks failed" if run.failed else ""
    kind = AlertKind.RUN_FAILED if failed else AlertKind.RUN_ENDED
    subject, text = f"{run.workflow} {run.id}", f"Run {run.id} of {run.workflow} {how}{tasks}."
    return [Alert(kind, subject, text, owner=run.owner, project=run.project, look=f"warrener status {run.id}")]


def run_refused(run: RunRow, reason: str) -> Alert:
    """Return the alert of an accepted run that cannot be planned."""
    return Alert(
        AlertKind.TASK_FAILED, run.id, f"Run {run.id} of {run.workflow} cannot be begun: {reason}", owner=run.owner,
        project=run.project,
        look=f"warrener status {run.id}",
    )  # fmt: skip


def run_left_aside(run: RunId, fault: str) -> Alert:
    """Return the alert of a large run whose parts did not all come."""
    return Alert(
        AlertKind.ROW_ASIDE, run, f"Large run {run} has to wait, and is tried again every minute: {fault}.",
        cause="The process that thinks it through was killed, or failed; then the scheduler's log says why.",
        look=f"warrener status {run}",
    )  # fmt: skip


def message_parked(message: ParkedMessage) -> Alert:
    """Return the alert of a parked message: one for all of them, which counts them."""
    return Alert(
        AlertKind.MESSAGE_PARKED, "parked",
        f"A message {message.kind or 'without a kind'} to {message.routing_key or 'nowhere'} was parked:"
        f" {message.reason}",
        cause="A program of another version, a wrong key, or a stranger who writes to the broker.",
        look="warrener parked list",
    )  # fmt: skip


def clocks_apart(scheduler: str, behind: timedelta, ahead: timedelta) -> Alert:
    """Return the alert of a scheduler's clock, or its end.

    `behind`: how far it was behind the database's. `ahead`: how far the moments lay in the future that it found there.
    """
    if ahead:
        text = (
            f"The database has moments that lie {_length(ahead)} in the future of {scheduler}; what would have been due"
            " too late was corrected"
        )
        cause = "The clock of a host was ahead before, or the clock of this one is behind now."
    elif behind:
        which = "behind" if behind > timedelta() else "ahead of"
        text = f"The clock of {scheduler} is {_length(abs(behind))} {which} the database's; the scheduler follows that"
        cause = "The host was started before it had asked a time server, or asks none."
    else:
        return Alert(AlertKind.CLOCK_TROUBLE, scheduler, f"{scheduler} and the database agree on the time.", over=True)
    return Alert(AlertKind.CLOCK_TROUBLE, scheduler, f"{text}.", cause=cause, look="timedatectl")


def _length(length: timedelta) -> str:
    return str(timedelta(seconds=round(length.total_seconds())))
