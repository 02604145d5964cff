"""Fails a run whose processing has raised three exceptions, so that a bug on its data cannot stop the other runs.

A tick works for many runs, and nothing in it handles unexpected exceptions. The run is identified afterwards:

* If the code has raised, the traceback shows the run. It is that of the innermost call that has a row of a stored run
  as an argument. This covers every handler, the decoding of rows and the loading of the state, at no cost to a tick.
* If the database has rejected the tick's changes, the changes of each run are written separately and rolled back.

The scheduler then reloads its state and repeats the tick. After the third exception, the run is failed with plain SQL.
The next reload releases its slots and limits, and its workers are told to stop when they send their next heartbeats.
The command `announce_end` does the rest of what follows the end of a run, such as admitting the next one.

If no run is involved but a schedule is, that schedule is postponed instead. The tick loop isolates bad messages.
"""

from __future__ import annotations

import inspect
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timedelta
from functools import partial
from typing import TypeVar

import structlog

from warrener.core.clock import Clock
from warrener.core.errors import FencedError, UnavailableError
from warrener.formats.field_types import sanitize_for_storage
from warrener.model.ids import RunId, TaskRef, is_run_id
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.change_writer import split_by_run
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.events import TaskWakeupRow
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand, RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import ScheduleRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.tick.alerts import build_run_aborted_alert, build_schedule_error_alert

log = structlog.get_logger(__name__)

T = TypeVar("T")

MAX_ERRORS = 3
"""The number of exceptions after which a run is failed or a schedule is postponed."""
_SCHEDULE_DELAY = timedelta(minutes=1)
_MAX_ERROR_CHARS = 500


class _RollBackError(Exception):
    """Rolls back a trial write."""


class ErrorGuard:
    """Counts the exceptions of each run and schedule, and removes from the ticks those that keep raising."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._error_counts: Counter[str] = Counter()

    async def transact(self, work: Callable[[Transaction], T], epochs: Mapping[int, int]) -> T:
        """Run a transaction, and repeat it for as long as its exceptions can be counted against runs."""
        while True:
            try:
                return await self._store.transact(work)
            except (UnavailableError, FencedError):
                raise
            except Exception as error:
                if not await self.record(error, epochs):
                    raise

    async def record(self, error: Exception, epochs: Mapping[int, int], changes: ChangeSet | None = None) -> bool:
        """Count an exception against the run or schedule that caused it, and return whether there is one.

        If there is, the caller must reload the scheduler's state, and can then repeat the work.

        Args:
            error: The exception of a tick or of loading the state. It must not be an outage.
            epochs: The scheduler's shards. Runs in other shards are never blamed.
            changes: The tick's changes, if the exception was raised while they were being written.

        Raises:
            FencedError: If another scheduler now leads a shard. The state was then outdated, and no run is at fault.
        """
        arguments = [*_iter_arguments(error)]
        suspects = [*_iter_runs(arguments)] if changes is None else await self._find_rejected_runs(changes)

        def get_shards(tx: Transaction) -> dict[RunId, int]:
            tx.shards.fence(epochs)
            return tx.aborts.get_shards(suspects)

        shards = await self._store.transact(get_shards)
        actions = {str(run): partial(_abort_run, run) for run in suspects if shards.get(run) in epochs}
        for _, value in arguments:
            if isinstance(value, ScheduleRow):
                actions[value.name] = partial(_postpone_schedule, value.name)
        reason = sanitize_for_storage(" ".join(f"{type(error).__name__}: {error}".split())[:_MAX_ERROR_CHARS])
        for name, action in actions.items():
            self._error_counts[name] += 1
            log.error("cannot process run or schedule", name=name, errors=self._error_counts[name], exc_info=error)
            if self._error_counts[name] < MAX_ERRORS:
                return True
            if await self._store.transact(partial(action, reason, epochs, self._clock.now())):
                return True
        return False

    async def _find_rejected_runs(self, changes: ChangeSet) -> list[RunId]:
        """Return the first run whose changes cannot be written, if there is one. Nothing is committed."""
        current: list[RunId] = []

        def write_each(tx: Transaction) -> None:
            for run, part in split_by_run(changes).items():
                current[:] = [run]
                tx.write(part)
            current.clear()
            raise _RollBackError

        try:
            await self._store.transact(write_each)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:  # noqa: BLE001 - the caller logs the original error
            log.debug("rolled back trial write", runs=current, error=type(error).__name__)
        return current


def _iter_arguments(error: BaseException) -> Iterator[tuple[str, object]]:
    """Yield the names and values of the arguments of the calls that an exception has ended, innermost call first.

    Other local variables are left out, because they may still hold a row from a loop that has finished.
    """
    if error.__cause__ is not None:
        yield from _iter_arguments(error.__cause__)
    for frame, _ in reversed([*traceback.walk_tb(error.__traceback__)]):
        call = inspect.getargvalues(frame)
        yield from ((name, call.locals.get(name)) for name in call.args)


def _iter_runs(arguments: list[tuple[str, object]]) -> Iterator[RunId]:
    for name, value in arguments:
        if isinstance(value, TaskRow | TaskRef | RunCommand | TaskWakeupRow):
            yield value.run
        elif isinstance(value, RunRow):
            yield value.id
        elif name in ("run", "run_id") and isinstance(value, str) and is_run_id(value):
            yield RunId(value)


def _abort_run(run: RunId, reason: str, epochs: Mapping[int, int], now: datetime, tx: Transaction) -> bool:
    """Fail a run, and return whether that has changed anything. A finished run may still have had work pending."""
    tx.shards.fence(epochs)
    message = f"the scheduler could not process the run ({reason}); `warrener rerun {run}` continues it"
    aborted = tx.aborts.fail(run, message, now)
    had_work = tx.aborts.delete_pending_work(run)
    had_invalid_values = tx.aborts.clear_invalid_values(run)
    if aborted is not None:
        changes = ChangeSet(alerts=[(build_run_aborted_alert(run, aborted, message), now)])
        changes.commands.new.append(NewRunCommand(run, "announce_end", now))
        tx.write(changes)
    return aborted is not None or had_work or had_invalid_values


def _postpone_schedule(name: str, reason: str, epochs: Mapping[int, int], now: datetime, tx: Transaction) -> bool:
    tx.write(ChangeSet(epochs=epochs, alerts=[(build_schedule_error_alert(name, reason), now)]))
    tx.schedules.postpone(name, now + _SCHEDULE_DELAY)
    return True
