"""Deliberate bugs that test the simulation itself. The checks must detect each one within a few hundred seeds."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from tests.simulation.broker import SimSubscription
from tests.simulation.loop import CURRENT_PROCESS
from warrener.core.errors import StoreUnavailableError
from warrener.messages.reports import ReportBatch
from warrener.model.task_states import LEASED_STATES, TaskState, TaskTransition
from warrener.worker import results
from warrener.worker.attempt_manager import AttemptManager
from warrener.worker.models import GrantedClaim
from warrener.worker.protocol.leases import AttemptLeaseTracker
from warrener.workflows.spec import task_parser
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.rules.run_throttle import RunThrottle
from warrener_services.gateway.events import deferred_task_callbacks
from warrener_services.scheduler import config, engine
from warrener_services.scheduler.dispatch import dispatcher
from warrener_services.scheduler.events import processor
from warrener_services.scheduler.events.conditions import run_windows
from warrener_services.scheduler.handlers import claims, reports, run_commands
from warrener_services.scheduler.lifecycle import attempts, dependencies
from warrener_services.scheduler.loop.tick_loop import TickLoop

Patch = tuple[Any, str, Any]


@contextmanager
def apply_mutation(name: str | None) -> Iterator[None]:
    """Apply the named mutation until the context exits. `None` applies no mutation."""
    patches = MUTATIONS[name]() if name is not None else []
    before = [(owner, attribute, _get_attribute(owner, attribute)) for owner, attribute, _ in patches]
    try:
        for owner, attribute, broken in patches:
            _set_attribute(owner, attribute, broken)
        yield
    finally:
        for owner, attribute, original in before:
            _set_attribute(owner, attribute, original)


def _grant_twice() -> Sequence[Patch]:
    """Grant an attempt that is already running to any worker that claims it."""
    original = claims._check_claim

    def refusal(tick: Any, worker: Any, message: Any, claim: Any) -> str | None:
        row = tick.state.attempts.in_flight.get(claim.task)
        if row is not None and row.attempt == claim.attempt and row.state in LEASED_STATES:
            return None
        return original(tick, worker, message, claim)

    return [(claims, "_check_claim", refusal)]


def _trust_old_grants() -> Sequence[Patch]:
    """Count the lease of a grant that has come with its dispatch from its arrival, however long it has been queued."""

    def find(manager: Any, item: Any) -> GrantedClaim | None:
        grant = item.dispatch.grant
        now_s = manager._clock.uptime_s()
        return grant and GrantedClaim(grant.token, now_s, grant.run_site, grant.pickle_key, grant.dispatched_at)

    return [(AttemptManager, "_find_usable_grant", find)]


def _apply_late_reports() -> Sequence[Patch]:
    """Apply a report to the task's in-flight attempt, whichever attempt it was sent for."""
    original = reports.handle_reports

    def on_reports(tick: Any, message: Any) -> None:
        def current(report: Any) -> Any:
            row = tick.state.attempts.in_flight.get(report.task)
            return report if row is None else report.model_copy(update={"attempt": row.attempt})

        original(tick, message.model_copy(update={"reports": [current(report) for report in message.reports]}))

    return [(engine._MESSAGE_HANDLERS, ReportBatch, on_reports), (reports, "verify_attempt_token", lambda *_: True)]


def _skip_the_workers_fence() -> Sequence[Patch]:
    """Make workers continue attempts whose leases have expired."""
    return [(AttemptLeaseTracker, "_expire_leases", lambda self: None)]


def _requeue_before_lease_ends() -> Sequence[Patch]:
    """Make a lease expire on the scheduler before it expires on the worker."""
    margin = -timedelta(seconds=7)
    return [(config, "LEASE_MARGIN", margin)]


def _settle_before_the_commit() -> Sequence[Patch]:
    """Make the scheduler acknowledge messages on receipt, before it commits their effects."""
    original = SimSubscription.receive

    async def take(self: Any, limit: int) -> Any:
        deliveries = await original(self, limit)
        process = CURRENT_PROCESS.get()
        if process is not None and process.name.startswith("scheduler"):
            await self._inner.ack(deliveries)
        return deliveries

    return [(SimSubscription, "receive", take)]


def _keep_state_after_failed_commit() -> Sequence[Patch]:
    """Keep the scheduler's in-memory state after a failed commit, so that it is ahead of the store."""
    original = TickLoop._tick

    async def tick(self: Any, deliveries: Any, computed: Any = None, **how: Any) -> None:
        try:
            await original(self, deliveries, computed, **how)
        except StoreUnavailableError:
            return

    return [(TickLoop, "_tick", tick)]


def _succeed_on_lease_expiry() -> Sequence[Patch]:
    """Mark an attempt as succeeded when its lease expires."""
    from warrener_services.scheduler.handlers import timers as due

    def lease(tick: Any, row: Any) -> None:
        if not due._persist_extended_lease(tick, row) and row.state in (TaskState.RUNNING, TaskState.UNREACHABLE):
            tick.transition(row, TaskTransition.SUCCEED, output="null")

    return [(due, "_handle_lease_expiry", lease)]


def _skip_the_schedulers_fence() -> Sequence[Patch]:
    """Allow a scheduler to write to shards that another scheduler acquired while it was blocked."""
    from warrener_services.control_plane.db.queries.shards import ShardLeaseQueries

    return [(ShardLeaseQueries, "fence", lambda self, epochs: None)]


def _accept_forged_reports() -> Sequence[Patch]:
    """Apply reports without verifying their tokens."""
    return [(reports, "verify_attempt_token", lambda *_: True)]


def _blame_no_run() -> Sequence[Patch]:
    """Never attribute an exception to a run, so that a corrupted row keeps stopping the scheduler."""
    from warrener_services.scheduler.loop import error_guard

    return [(error_guard, "_iter_runs", lambda _: ())]


def _catch_exceptions_only() -> Sequence[Patch]:
    """Let an error that is not an `Exception` propagate from a task function into the worker."""
    original = results.build_failure_from_error

    def failed_by(error: BaseException, seconds: float) -> results.AttemptResult:
        if not isinstance(error, Exception):
            raise error
        return original(error, seconds)

    return [(results, "build_failure_from_error", failed_by)]


def _skip_approvals() -> Sequence[Patch]:
    """Start tasks without waiting for their approval."""
    return [(dependencies, "check_delay_and_approval", lambda *_: True)]


def _throttle_nothing() -> Sequence[Patch]:
    """Ignore the concurrency limits of runs and maps."""
    return [(RunThrottle, "get_capacity", lambda self, groups: float("inf"))]


def _fail_at_checkpoints() -> Sequence[Patch]:
    """Treat a job's request to resume from a checkpoint as a failure."""
    return [(task_parser, "_get_continue_exit_code", lambda _: None)]


def _disable_timeout_growth() -> Sequence[Patch]:
    """Give every retry the timeout of the first attempt instead of increasing it."""
    return [(attempts, "_can_grow", lambda *_: False)]


def _ignore_skip_commands() -> Sequence[Patch]:
    """Mark a skip command as done without changing its tasks."""
    return [(run_commands, "_skip_task", lambda *_: None)]


def _disable_single_flight() -> Sequence[Patch]:
    """Dispatch cached tasks without a lease, so that no task waits for the result of another."""
    return [(dispatcher, "take_lease", lambda tick, row: None)]


def _wake_no_wait() -> Sequence[Patch]:
    """Do not wake the waits whose conditions the event processor has just changed."""
    original = EventJournal.flush

    def close(journal: EventJournal) -> None:
        journal.changed_keys.clear()
        original(journal)

    return [(EventJournal, "flush", close)]


def _drop_watched_events() -> Sequence[Patch]:
    """Deliver only the first three events of each tick to a subscription."""
    original = processor.append_subscription_events
    return [(processor, "append_subscription_events", lambda journal, name, lines: original(journal, name, lines[:3]))]


def _meet_every_window() -> Sequence[Patch]:
    """Evaluate a window of runs as if it had no members."""
    original = run_windows._decide_window
    return [(run_windows, "_decide_window", lambda request, members: original(request, {}))]


def _ignore_callbacks() -> Sequence[Patch]:
    """Store a callback without waking the task that waits for it."""
    original = deferred_task_callbacks._store_callback

    def keep(token: str, body: str, journal: EventJournal) -> Any:
        view = original(token, body, journal)
        journal.changed_keys.clear()
        return view

    return [(deferred_task_callbacks, "_store_callback", keep)]


MUTATIONS: dict[str, Callable[[], Sequence[Patch]]] = {
    "grant-twice": _grant_twice,
    "trust-old-grants": _trust_old_grants,
    "apply-late-reports": _apply_late_reports,
    "skip-the-workers-fence": _skip_the_workers_fence,
    "requeue-too-early": _requeue_before_lease_ends,
    "settle-before-the-commit": _settle_before_the_commit,
    "keep-state-after-failed-commit": _keep_state_after_failed_commit,
    "succeed-on-lease-expiry": _succeed_on_lease_expiry,
    "skip-the-schedulers-fence": _skip_the_schedulers_fence,
    "accept-forged-reports": _accept_forged_reports,
    "blame-no-run": _blame_no_run,
    "catch-exceptions-only": _catch_exceptions_only,
    "skip-approvals": _skip_approvals,
    "throttle-nothing": _throttle_nothing,
    "fail-at-checkpoints": _fail_at_checkpoints,
    "disable-timeout-growth": _disable_timeout_growth,
    "ignore-skip-commands": _ignore_skip_commands,
    "disable-single-flight": _disable_single_flight,
    "wake-no-wait": _wake_no_wait,
    "drop-watched-events": _drop_watched_events,
    "meet-every-window": _meet_every_window,
    "ignore-callbacks": _ignore_callbacks,
}


def _get_attribute(owner: Any, attribute: Any) -> Any:
    return owner[attribute] if isinstance(owner, dict) else getattr(owner, attribute)


def _set_attribute(owner: Any, attribute: Any, value: Any) -> None:
    if isinstance(owner, dict):
        owner[attribute] = value
    else:
        setattr(owner, attribute, value)
