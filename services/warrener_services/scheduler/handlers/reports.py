"""Reports: the ends of attempts, and the checks that a report must pass."""

from __future__ import annotations

import json
from datetime import datetime, timedelta

from warrener.core.errors import Cause
from warrener.core.ids import WorkerName, shard_of
from warrener.core.json_utils import Json
from warrener.core.kinds import MAX_OUTPUT_BYTES, Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import HELD, IN_FLIGHT, Move, State
from warrener.db.rows.diagnostics import Stray
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import Receipt
from warrener.messages.reports import Outcome, Report, Reports
from warrener.scheduling.retries import next_delay
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.dispatch.attempt_specs import outgrown
from warrener_services.scheduler.dispatch.circuits import note_answer, waits_for_target
from warrener_services.scheduler.dispatch.estimates import learn
from warrener_services.scheduler.handlers.host_restrictions import note_failure, note_success
from warrener_services.scheduler.handlers.telemetry import keep_usage
from warrener_services.scheduler.handlers.tokens import knows_token, proved, was_granted
from warrener_services.scheduler.handlers.worker_failures import condemn, is_on_trial, note_silence
from warrener_services.scheduler.lifecycle.datasets import succeed
from warrener_services.scheduler.lifecycle.deferral import defers, ends_errand
from warrener_services.scheduler.lifecycle.loops import asks_to_go_on, begins_again
from warrener_services.scheduler.lifecycle.requeue import requeue
from warrener_services.scheduler.lifecycle.revision import add_tasks
from warrener_services.scheduler.lifecycle.run_completion import halt_soon
from warrener_services.scheduler.tick.tick import Tick


def on_reports(tick: Tick, message: Reports) -> None:
    """Apply each report whose attempt, holder and token match."""
    strange: list[Report] = []
    foreign: list[Report] = []
    for report in message.reports:
        if not tick.owns(shard_of(report.run)):
            foreign.append(report)
            continue
        row = tick.book.in_flight.get(report.task)
        if row is None or row.attempt != report.attempt or not proved(tick, row, message.worker, report):
            strange.append(report)
        elif not row.templated and not is_said(row.policy, "adds"):
            _accept(tick, message, row, report)
        elif tick.cpu.allows(row):
            with tick.cpu.step(row):
                _accept(tick, message, row, report)
        else:
            _postpone(tick, message, row, report)
    if strange:
        _judge_strange(tick, message, strange)
    if foreign:
        tick.out.forward(message, "reports", foreign)


def _accept(tick: Tick, message: Reports, row: TaskRow, report: Report) -> None:
    if row.boot is not None:
        _receipt(tick, message, report, applied=True)
    apply_report(tick, row, report, message.worker)


def _postpone(tick: Tick, message: Reports, row: TaskRow, report: Report) -> None:
    """Keep a report for a later tick, and keep its attempt alive until then.

    If the scheduler stops first, the report counts as lost: the worker sends it again, or the attempt is repeated.
    """
    tick.book.postponed_reports.setdefault(report.ref, (message, report))
    until = tick.now + tick.terms.lease_of(row)
    tick.book.leases[row.ref] = max(until, tick.book.leases.get(row.ref, until))


def apply_postponed_reports(tick: Tick) -> None:
    """Handle the reports that earlier ticks have postponed, oldest first."""
    postponed, tick.book.postponed_reports = tick.book.postponed_reports, {}
    for message, report in postponed.values():
        on_reports(tick, message.model_copy(update={"reports": [report]}))


def apply_report(tick: Tick, row: TaskRow, report: Report, reporter: str) -> None:
    """Move a task as its worker's report says, and as its retry rule allows."""
    if _was_no_try(tick, row, report):
        return
    if report.used is not None or report.progress is not None:
        keep_usage(tick, row, report)
    seconds = min(report.seconds, 1e9)
    tick.book.lanes[row.lane].finish(seconds)
    started_at = min(row.started_at or tick.now, tick.now - timedelta(seconds=seconds))  # a long call asks late
    if row.started_at and row.ordered_at:
        started_at = max(started_at, row.ordered_at)
    worker = row.worker if row.boot else WorkerName(reporter)  # quick calls run without a lease
    aborts = _abort(tick, row, report)
    if report.outcome is Outcome.SUCCEEDED:
        output = _written(report.output)
        size_bytes = 0 if output is None else len(output.encode())
        if output is not None and size_bytes <= MAX_OUTPUT_BYTES:
            learn(tick.book, row, seconds, reporter)
            note_success(tick, row, reporter)
            _succeed(tick, row, report, output, started_at, worker)
            return
        report = report.model_copy(
            update={
                "cause": Cause.ERROR,
                "message": "its output has a number that JSON cannot have"
                if output is None
                else f"its output has {size_bytes:,} bytes; at most {MAX_OUTPUT_BYTES:,} are kept",
            }
        )
    row.started_at = started_at
    may_again = not report.begun or policy_of(row.policy).on_lost == "retry"
    if report.cause is Cause.LOST and row.state in HELD and may_again:
        row.started_at = started_at if report.begun else None
        requeue(tick, row, report.message)  # lost with its node, for example, or its lease ran out at the worker first
        return
    if report.cause is Cause.POISON:
        if is_on_trial(tick, row) and row.state in HELD:
            condemn(tick, row, report.message)
            return
        report = report.model_copy(update={"cause": Cause.EXIT})  # no worker died of the attempt
    note_failure(tick, row, reporter, report)
    fail(tick, row, report.cause or Cause.ERROR, report.message, report.exit_code, worker=worker, for_good=aborts)


def _was_no_try(tick: Tick, row: TaskRow, report: Report) -> bool:
    """Go on after an errand, or a fault of the target; return whether the attempt was one of these."""
    if report.cause is Cause.TARGET_DOWN and report.outcome is Outcome.FAILED:
        return waits_for_target(tick, row, report.message)
    if row.templated and ends_errand(tick, row, report):
        return True
    if tick.book.dispatch.circuits and report.cause in (None, Cause.EXIT, Cause.ERROR):
        note_answer(tick, row)
    return False


def _succeed(  # noqa: PLR0917 - what the row of the task keeps
    tick: Tick, row: TaskRow, report: Report, output: str, started_at: datetime, worker: WorkerName | None
) -> None:
    """Let a task succeed, unless it is to begin again, or to add tasks that cannot be."""
    if begins_again(tick, row, output) or (row.templated and defers(tick, row, report.output)):
        return
    if is_said(row.policy, "adds") and row.state is State.CANCELLING:
        # Its tasks are not added, so it must not count as done: a retry would leave them out.
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
        return
    if is_said(row.policy, "adds") and (says := add_tasks(tick, row, output)):
        fail(tick, row, Cause.ERROR, says)
        return
    code = 0 if row.kind == Kind.JOB else report.exit_code
    succeed(
        tick, row, Move.SUCCEED, started_at=started_at, output=output, exit_code=code, cause=None,
        message=report.message or None, worker=worker,
    )  # fmt: skip


def _abort(tick: Tick, row: TaskRow, report: Report) -> bool:
    """End a whole run if an exit code of one of its tasks says so; return whether it does."""
    abort_on = policy_of(row.policy).abort_on if is_said(row.policy, "abort_on") else None
    code = 0 if report.outcome is Outcome.SUCCEEDED else report.exit_code
    run = None if abort_on is None or abort_on.exit != code else tick.runs.get(row.run)
    if abort_on is None or run is None:
        return False
    if run.outcome != RunState.FAILED or is_said(row.policy, "closes"):  # of two aborts, the failure counts
        run.outcome = abort_on.outcome
    tick.say(row, "aborted")
    halt_soon(tick, run, f"{row.name} ended the run with exit code {code}", everything=True)
    return True


def _written(output: Json) -> str | None:
    """Write an output; None if it holds an infinite number, or one that nobody could read back."""
    if output is None:
        return "null"
    try:
        text = json.dumps(output, separators=(",", ":"), allow_nan=False)
        if len(text) <= MAX_OUTPUT_BYTES:
            return text
        # Escapes take up to three times the bytes of the letters, which workers count.
        return json.dumps(output, separators=(",", ":"), allow_nan=False, ensure_ascii=False)
    except ValueError:
        return None


def fail(
    tick: Tick, row: TaskRow, cause: Cause, message: str, exit_code: int | None = None, *,
    worker: WorkerName | None = None, for_good: bool = False,
) -> None:  # fmt: skip
    """End an attempt badly: the task is tried again, or it has failed.

    `worker` had the attempt, if the row names none. `for_good`: it is not tried again.
    """
    worker = row.worker or worker
    if row.state is State.CANCELLING:
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED, message=row.message or message, exit_code=exit_code)
        return
    if asks_to_go_on(tick, row, exit_code):
        return
    delay = next_delay(policy_of(row.policy).retry, row.tries + 1, cause, tick.terms.rng, exit_code=exit_code)
    if delay is not None and (useless := outgrown(tick, row, cause)) is not None:
        first, line_end, rest = message.partition("\n")
        delay, message = None, f"{first}; {useless}{line_end}{rest}"
    if delay is None or for_good:
        tick.move(row, Move.FAIL, cause=cause, message=message, exit_code=exit_code, tries=row.tries + 1, worker=worker)
    else:
        tick.retry(row, delay, cause, message, exit_code, worker=worker)


def _judge_strange(tick: Tick, message: Reports, reports: list[Report]) -> None:
    """Tell duplicates, late reports and forged ones apart.

    Only the worker that was granted the attempt gets a receipt, and then forgets the report. A late report, or one from
    another program with a token of the attempt, is kept as evidence. Any other has no effect.
    """
    rows = tick.tx.tasks.load([report.task for report in reports])
    for report in reports:
        row = tick.recent(report.task) or tick.book.in_flight.get(report.task) or rows.get(report.task)
        duplicate = row is not None and _was_applied(row, report)
        past = was_granted(tick.terms.keys.past, report, message.worker, message.boot)
        granted = past or was_granted([tick.terms.keys.claims], report, message.worker, message.boot)
        if granted and not past and _is_left_aside(tick, report, row):
            tick.book.ignore("a report of a task that is left aside")
            continue  # the report comes again until a scheduler can work with the task
        if granted:
            _receipt(tick, message, report, applied=duplicate)
        if not past and (row is None or not (granted or knows_token(tick, row, report))):
            tick.book.ignore("a report without proof")
        elif not duplicate:
            if not granted:
                note_silence(tick, report.ref)  # a direct call ends or is claimed soon, unless it blocks its worker
            running = row is not None and row.attempt == report.attempt and row.state in IN_FLIGHT
            _stray(tick, message, report, "its token does not prove this attempt" if running else "its attempt is over")


def _is_left_aside(tick: Tick, report: Report, row: TaskRow | None) -> bool:
    """Tell whether the attempt is in flight in a row that was left aside."""
    if row is None:
        return report.task in tick.tx.tasks.unreadable
    return report.task not in tick.book.in_flight and row.attempt == report.attempt and row.state in IN_FLIGHT


def dismiss(tick: Tick, message: Reports) -> None:
    """Let a worker forget reports that no scheduler can handle: the attempts end with their leases."""
    for report in message.reports:
        if was_granted([tick.terms.keys.claims], report, message.worker, message.boot):
            _receipt(tick, message, report, applied=False)


def _was_applied(row: TaskRow, report: Report) -> bool:
    """Tell a repeated report that ended its attempt from one that came too late."""
    if row.attempt != report.attempt:
        return False
    if report.outcome is Outcome.SUCCEEDED:
        return row.state is State.SUCCEEDED or row.state is State.DEFERRED or is_said(row.policy, "repeats")
    return row.state in (State.FAILED, State.CANCELLED, State.WAITING) and row.cause not in (None, Cause.LOST)


def _receipt(tick: Tick, message: Reports, report: Report, *, applied: bool) -> None:
    receipt = Receipt(run=report.run, n=report.n, attempt=report.attempt, applied=applied)
    tick.out.tell(message.worker, message.boot).receipts.append(receipt)


def _stray(tick: Tick, message: Reports, report: Report, reason: str) -> None:
    evidence = report.model_dump_json(exclude={"token"}, exclude_defaults=True)
    tick.changes.strays.append(
        Stray(report.run, report.n, report.attempt, message.worker, reason, evidence[:16_384], tick.now)
    )
