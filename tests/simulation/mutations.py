"""Rules broken on purpose: the checks must find each within a few hundred seeds, or they are worth little."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from tests.simulation.broker import SimSubscription
from tests.simulation.loop import LIFE
from warrener.core.errors import StoreUnavailable
from warrener.core.task_states import HELD, Move, State
from warrener.events import consumer, processor
from warrener.events.conditions import run_windows
from warrener.events.consumer import Gatherings
from warrener.events.journal import Journal
from warrener.messages.reports import Reports
from warrener.worker import results
from warrener.worker.protocol.leases import Leases
from warrener.workflow.run_throttle import Throttle
from warrener_services.gateway.events import callbacks
from warrener_services.scheduler import engine
from warrener_services.scheduler.dispatch import attempt_specs
from warrener_services.scheduler.handlers import claims, commands, heartbeats, reports
from warrener_services.scheduler.lifecycle import successors, waits
from warrener_services.scheduler.loop.tick_loop import Rounds

Patch = tuple[Any, str, Any]


@contextmanager
def mutated(name: str | None) -> Iterator[None]:
    """Break one rule for a while; None breaks nothing."""
    patches = MUTATIONS[name]() if name is not None else []
    before = [(owner, what, _get(owner, what)) for owner, what, _ in patches]
    try:
        for owner, what, broken in patches:
            _set(owner, what, broken)
        yield
    finally:
        for owner, what, right in before:
            _set(owner, what, right)


def _grant_twice() -> Sequence[Patch]:
    """Grant a running attempt to whoever asks for it next."""
    right = claims._refusal

    def refusal(tick: Any, worker: Any, message: Any, claim: Any) -> str | None:
        row = tick.book.in_flight.get(claim.task)
        if row is not None and row.attempt == claim.attempt and row.state in HELD:
            return None
        return right(tick, worker, message, claim)

    return [(claims, "_refusal", refusal)]


def _apply_late_reports() -> Sequence[Patch]:
    """Apply a report to whatever attempt of its task is in flight."""
    right = reports.on_reports

    def on_reports(tick: Any, message: Any) -> None:
        def current(report: Any) -> Any:
            row = tick.book.in_flight.get(report.task)
            return report if row is None else report.model_copy(update={"attempt": row.attempt})

        right(tick, message.model_copy(update={"reports": [current(report) for report in message.reports]}))

    return [(engine._SIMPLE, Reports, on_reports), (reports, "proved", lambda *_: True)]


def _skip_the_workers_fence() -> Sequence[Patch]:
    """Work on although nobody extends the lease."""
    return [(Leases, "_lose_the_late", lambda self, lose: None)]


def _place_anew_too_early() -> Sequence[Patch]:
    """Let the owner's end of a lease come before the worker's."""
    early = -timedelta(seconds=7)
    return [(module, "LEASE_MARGIN", early) for module in (claims, heartbeats, engine)]


def _settle_before_the_commit() -> Sequence[Patch]:
    """Acknowledge what the scheduler takes as soon as it has it."""
    right = SimSubscription.take

    async def take(self: Any, limit: int) -> Any:
        deliveries = await right(self, limit)
        life = LIFE.get()
        if life is not None and life.name.startswith("scheduler"):
            await self._inner.settle(deliveries)
        return deliveries

    return [(SimSubscription, "take", take)]


def _keep_the_book_after_a_failure() -> Sequence[Patch]:
    """Go on with a book that is ahead of the store."""
    right = Rounds._tick

    async def tick(self: Any, deliveries: Any, thought: Any = None, **how: Any) -> None:
        try:
            await right(self, deliveries, thought, **how)
        except StoreUnavailable:
            return

    return [(Rounds, "_tick", tick)]


def _finish_what_is_lost() -> Sequence[Patch]:
    """Call an attempt succeeded when its lease runs out."""
    from warrener_services.scheduler.handlers import timers as due

    def lease(tick: Any, row: Any) -> None:
        if not due._extended(tick, row) and row.state in (State.RUNNING, State.UNREACHABLE):
            tick.move(row, Move.SUCCEED, output="null")

    return [(due, "_lease", lease)]


def _skip_the_schedulers_fence() -> Sequence[Patch]:
    """Write for shards that another scheduler took while this one was blocked."""
    from warrener.db.queries.shards import SqlShards

    return [(SqlShards, "fence", lambda self, epochs: None)]


def _believe_strangers() -> Sequence[Patch]:
    """Apply reports whose tokens prove nothing."""
    return [(reports, "proved", lambda *_: True)]


def _trust_every_row() -> Sequence[Patch]:
    """Work with whatever the store has."""
    from warrener_services.scheduler.state import validation as soundness

    return [(soundness, "fault_of", lambda row: None)]


def _catch_exceptions_only() -> Sequence[Patch]:
    """Let out of a worker's task what a function raises, unless it is an Exception."""
    right = results.failed_by

    def failed_by(error: BaseException, seconds: float) -> results.Ending:
        if not isinstance(error, Exception):
            raise error
        return right(error, seconds)

    return [(results, "failed_by", failed_by)]


def _add_nothing() -> Sequence[Patch]:
    """Let a task succeed without the tasks that it adds."""
    return [(reports, "add_tasks", lambda *_: "")]


def _ask_nobody() -> Sequence[Patch]:
    """Begin tasks that wait for a person."""
    return [(successors, "may_begin", lambda *_: True)]


def _throttle_nothing() -> Sequence[Patch]:
    """Let all tasks of a run, and of a group, go on at once."""
    return [(Throttle, "room", lambda self, row: float("inf"))]


def _fail_at_checkpoints() -> Sequence[Patch]:
    """Take it for a failure when a job asks to be continued."""
    return [(reports, "asks_to_go_on", lambda *_: False)]


def _grow_nothing() -> Sequence[Patch]:
    """Give every try the timeout of the first one."""
    return [(attempt_specs, "_grows", lambda *_: False)]


def _pass_nothing_over() -> Sequence[Patch]:
    """Call a skip, or a rescue, done, and leave its tasks as they are."""
    return [(commands, "_pass_over", lambda *_: None)]


def _let_all_lead() -> Sequence[Patch]:
    """Give each run keys of its own in the cache."""
    return [(waits, "cache_key", lambda packed, body, context, run, **_: run.id + packed["data"]["cache"]["key"])]


def _wake_no_wait() -> Sequence[Patch]:
    """Keep the news of a turn from the waits."""
    right = Journal.close

    def close(journal: Journal) -> None:
        journal.news.clear()
        right(journal)

    return [(Journal, "close", close)]


def _drop_watched_events() -> Sequence[Patch]:
    """Keep only the first three events of a tick for a subscription."""
    right = processor.keep_events
    return [(processor, "keep_events", lambda journal, name, lines: right(journal, name, lines[:3]))]


def _take_the_retracted() -> Sequence[Patch]:
    """Let triggers take a version in any state."""
    return [(consumer, "grade", lambda state: 1)]


def _wait_for_no_silence() -> Sequence[Patch]:
    """Let a gathering go on at its beginning."""
    right = Gatherings.hold

    def hold(held: Gatherings, key: str, offsets: Sequence[int], at: Any, due_at: Any, *size: int) -> None:
        right(held, key, offsets, at, due_at and min(at, due_at), *size)

    return [(Gatherings, "hold", hold)]


def _meet_every_window() -> Sequence[Patch]:
    """Judge a window without its members."""
    right = run_windows._judge
    return [(run_windows, "_judge", lambda asked, standing: right(asked, {}))]


def _hear_no_answer() -> Sequence[Patch]:
    """Keep an answer, and wake no wait for it."""
    right = callbacks._keep

    def keep(token: str, body: str, journal: Journal) -> Any:
        view = right(token, body, journal)
        journal.news.clear()
        return view

    return [(callbacks, "_keep", keep)]


MUTATIONS: dict[str, Callable[[], Sequence[Patch]]] = {
    "grant-twice": _grant_twice,
    "apply-late-reports": _apply_late_reports,
    "skip-the-workers-fence": _skip_the_workers_fence,
    "place-anew-too-early": _place_anew_too_early,
    "settle-before-the-commit": _settle_before_the_commit,
    "keep-the-book-after-a-failure": _keep_the_book_after_a_failure,
    "finish-what-is-lost": _finish_what_is_lost,
    "skip-the-schedulers-fence": _skip_the_schedulers_fence,
    "believe-strangers": _believe_strangers,
    "trust-every-row": _trust_every_row,
    "catch-exceptions-only": _catch_exceptions_only,
    "add-nothing": _add_nothing,
    "ask-nobody": _ask_nobody,
    "throttle-nothing": _throttle_nothing,
    "fail-at-checkpoints": _fail_at_checkpoints,
    "grow-nothing": _grow_nothing,
    "pass-nothing-over": _pass_nothing_over,
    "let-all-lead": _let_all_lead,
    "wake-no-wait": _wake_no_wait,
    "drop-watched-events": _drop_watched_events,
    "take-the-retracted": _take_the_retracted,
    "wait-for-no-silence": _wait_for_no_silence,
    "meet-every-window": _meet_every_window,
    "hear-no-answer": _hear_no_answer,
}


def _get(owner: Any, what: Any) -> Any:
    return owner[what] if isinstance(owner, dict) else getattr(owner, what)


def _set(owner: Any, what: Any, value: Any) -> None:
    if isinstance(owner, dict):
        owner[what] = value
    else:
        setattr(owner, what, value)
