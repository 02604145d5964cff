"""Delays, found by looks into the database: missed deadlines, runs that stand still, and too much that waits.

Deadlines that will probably be missed: one alert for a run, with the path that makes it late.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from shlex import quote

from warrener.core.field_types import EARLIEST, LARGEST, LATEST
from warrener.core.ids import RunId
from warrener.core.validation import printable
from warrener.db.base import Store, Transaction
from warrener.db.rows.alerts import AlertRow, LateTask, OpenRun, UnfinishedTask
from warrener.db.rows.runs import RunRow
from warrener.scheduling.alerts import Alert, AlertKind, episode_of
from warrener.scheduling.joins import Join
from warrener.scheduling.retries import duration_text
from warrener.scheduling.timetables.deadlines import Remaining, late_path
from warrener.workflow.spec.policy import policy_of

_KIND = AlertKind.DEADLINE_FORESEEN
_PAGE = 200
_MOST_TASKS = 10_000
"""Larger runs are not looked into, and a look ends after so many tasks."""
_STEPS_SHOWN = 6


class Foresight:
    """Goes round the runs with coming deadlines, some at each look."""

    def __init__(self) -> None:
        self._after = (EARLIEST, "", 0)
        self._told_after = 0

    def look(self, tx: Transaction, now: datetime) -> list[Alert]:
        """Return new alerts, and the ends of those whose runs have ended."""
        found = [*self._ended(tx)]
        runs = self._next_runs(tx, now)
        told = tx.alerts.latest([episode_of(_KIND, run.id) for run in runs])
        means_s = {name: tx.run_times.of(name, _MOST_TASKS) for name in {run.workflow for run in runs}}
        for run in (one for one in runs if episode_of(_KIND, one.id) not in told):
            with suppress(ValueError, OverflowError):  # its scheduler alerts a damaged row
                tasks = tx.delays.unfinished(run.id)
                if path := late_path({n: _remaining(one, means_s[run.workflow], now) for n, one in tasks.items()}, now):
                    found.append(_foreseen(run, path, now))
        return found

    def _next_runs(self, tx: Transaction, now: datetime) -> list[RunRow]:
        page = tx.delays.late(max(self._after, (now, "", 0)), LATEST, _PAGE)
        runs, chosen, left = tx.runs.load({RunId(task.run) for task in page}), list[RunRow](), _MOST_TASKS
        for task in page:
            if left <= 0:
                return chosen
            self._after = task.deadline_at, task.run, LARGEST
            if (run := runs.pop(RunId(task.run), None)) is not None and run.tasks <= _MOST_TASKS:
                chosen.append(run)
                left -= run.tasks
        if len(page) < _PAGE:
            self._after = (EARLIEST, "", 0)
        return chosen

    def _ended(self, tx: Transaction) -> Iterator[Alert]:
        rows = tx.alerts.running(_KIND, _PAGE, self._told_after)
        self._told_after = rows[-1].id if len(rows) == _PAGE else 0
        names = [RunId(row.alert.subject) for row in rows]
        over = tx.runs.over(names) if names else {}
        yield from (Alert(_KIND, run, f"Run {run} has ended.", over=True) for run in names if over.get(run, True))


def _remaining(task: UnfinishedTask, means_s: Mapping[str, float], now: datetime) -> Remaining:
    """Return the rest of a task. One without `expect` that never ran takes no time: nobody knows better."""
    policy = policy_of(task.policy)
    takes_s = means_s.get(task.name, 0) if policy.expect_s is None else policy.expect_s
    takes = timedelta(seconds=takes_s + (policy.delay_s or 0) * bool(task.needs)) - (now - (task.started_at or now))
    return Remaining(
        task.name, max(takes, timedelta()), task.deadline_at, () if policy.join is Join.ANY else task.needs
    )


def _foreseen(run: RunRow, path: Sequence[Remaining], now: datetime) -> Alert:
    last, steps = path[-1], [f"{printable(one.name)} ({_length(one.takes)})" for one in path]
    if len(steps) > _STEPS_SHOWN:
        steps[_STEPS_SHOWN - 2 : -1] = [f"{len(steps) - _STEPS_SHOWN + 1:,} more"]
    late = sum((one.takes for one in path), now - last.deadline_at)
    return Alert(
        _KIND, run.id,
        f"{last.name} of {run.workflow} is due at {last.deadline_at:%Y-%m-%d %H:%M:%S} UTC, and will probably be"
        f" {_length(late)} late or more.",
        owner=run.owner, project=run.project, cause=f"This path is still ahead: {' → '.join(steps)}.",
        look=f"warrener why {run.id}",
    )  # fmt: skip


def _length(length: timedelta) -> str:
    return duration_text(round(length.total_seconds()))


_PAGE_DELAYS = 500
_BEGIN = datetime(1970, 1, 1, tzinfo=UTC)
_ANEW_EVERY = timedelta(minutes=10)
_STUCK_EVERY = timedelta(minutes=1)
Raised = list[tuple[Alert, datetime]]


@dataclass(frozen=True, slots=True)
class DelayThresholds:
    """How many tasks and runs may wait, and how long a run may stand still, before an alert."""

    backlog: int = 50_000
    stuck: timedelta = timedelta(days=1)


class DelayWatch:
    """Looks for delays.

    A delay that it finds again and again is one episode, which the desk knows.

    The looks are told the database's time, which may go back.
    """

    def __init__(self, store: Store, thresholds: Callable[[], DelayThresholds]) -> None:
        """`thresholds` returns the present ones."""
        self._store, self._thresholds = store, thresholds
        self._late_after = (_BEGIN, "", 0)
        self._late_anew_at: datetime | None = None
        self._open_after = (_BEGIN, "")
        self._told_after = 0
        self._foresight = Foresight()
        self._stuck_at: datetime | None = None
        self._was_over: bool | None = None
        self._piled_at: datetime | None = None

    async def look(self, now: datetime) -> Raised:
        """Return the alerts of now. Raises StoreUnavailable."""
        found = await self._late(now)
        found += [(alert, now) for alert in await self._store.read(lambda tx: self._foresight.look(tx, now))]
        found += await self._waiting(now)
        if self._stuck_at is None or abs(now - self._stuck_at) >= _STUCK_EVERY:
            self._stuck_at = now
            found += await self._stuck_runs(now)
        return found

    async def _late(self, now: datetime) -> Raised:
        if self._late_anew_at is None or abs(now - self._late_anew_at) >= _ANEW_EVERY:
            # Now and then from the beginning: a deadline may have passed before its task was written.
            self._late_after, self._late_anew_at = (_BEGIN, "", 0), now
        tasks = await self._store.read(lambda tx: tx.delays.late(self._late_after, now, _PAGE_DELAYS))
        if tasks:
            self._late_after = (tasks[-1].deadline_at, tasks[-1].run, tasks[-1].n)
        return [(_late(task), now) for task in tasks]

    async def _waiting(self, now: datetime) -> Raised:
        threshold = self._thresholds().backlog
        most = threshold + 1

        def count(tx: Transaction) -> tuple[int, int]:
            return tx.delays.count_ready(most), tx.runs.count_accepted(most)

        ready, accepted = await self._store.read(count)
        number = ready + accepted
        if number > threshold:
            if self._piled_at is not None and abs(now - self._piled_at) < _ANEW_EVERY:
                return []
            self._piled_at, self._was_over = now, False
            return [(_backlog(threshold), now)]
        if 2 * number <= threshold and self._was_over is not True:
            self._piled_at, self._was_over = None, True
            return [(Alert(AlertKind.BACKLOG, "all", f"{number:,} tasks and runs wait.", over=True), now)]
        return []

    async def _stuck_runs(self, now: datetime) -> Raised:
        before = now - self._thresholds().stuck
        return await self._stuck_now(before, now) + await self._stuck_no_more(before, now)

    async def _stuck_now(self, before: datetime, now: datetime) -> Raised:
        page = await self._store.read(lambda tx: tx.delays.open_runs(self._open_after, before, _PAGE_DELAYS))
        self._open_after = (page[-1].accepted_at, page[-1].run) if page else (_BEGIN, "")
        stuck = {episode_of(AlertKind.RUN_STUCK, run.run): run for run in page if run.moved_at <= before}
        told = await self._store.read(lambda tx: tx.alerts.latest(stuck))
        running = {episode for episode, row in told.items() if row.over_at is None}
        return [(_stuck(run, now), now) for episode, run in stuck.items() if episode not in running]

    async def _stuck_no_more(self, before: datetime, now: datetime) -> Raised:
        """Return the end of the alert for runs that are not stuck any more; some are looked at each time."""

        def look(tx: Transaction) -> tuple[Sequence[AlertRow], Mapping[str, OpenRun]]:
            rows = tx.alerts.running(AlertKind.RUN_STUCK, _PAGE_DELAYS, self._told_after)
            return rows, tx.delays.runs([row.alert.subject for row in rows])

        rows, still = await self._store.read(look)
        self._told_after = rows[-1].id if len(rows) == _PAGE_DELAYS else 0
        found: Raised = []
        for name in (row.alert.subject for row in rows):
            run = still.get(name)
            if run is None or run.moved_at > before:
                what = "has ended" if run is None else "moves again"
                found.append((Alert(AlertKind.RUN_STUCK, name, f"Run {name} {what}.", over=True), now))
        return found


def _late(task: LateTask) -> Alert:
    return Alert(
        AlertKind.DEADLINE_MISSED,
        f"{task.run}/{task.name}",
        f"{task.name} of {task.workflow} has no result, and it was due at {task.deadline_at:%Y-%m-%d %H:%M:%S} UTC;"
        f" it is {task.state}.",
        site=task.site,
        owner=task.owner,
        cause="The task, or one that it needs, took longer than expected, or waited for workers with room.",
        look=f"warrener why {quote(f'{task.run}/{task.name}')}",
    )


def _backlog(threshold: int) -> Alert:
    return Alert(
        AlertKind.BACKLOG,
        "all",
        f"More than {threshold:,} tasks are ready, or runs wait to be taken up (WARRENER_ALERT_BACKLOG).",
        cause="Work comes in faster than the workers do it, too few workers run, or no scheduler does.",
        look="warrener workers",
    )


def _stuck(run: OpenRun, now: datetime) -> Alert:
    hours = (now - run.moved_at).total_seconds() / 3600
    done = f"{run.tasks - run.unfinished} of {run.tasks} tasks are done" if run.tasks else "no scheduler took it up"
    return Alert(
        AlertKind.RUN_STUCK,
        run.run,
        f"Nothing has happened to run {run.run} of {run.workflow} for {hours:.1f} h; {done}.",
        site=run.site,
        owner=run.owner,
        cause="A task runs or is held for long, or waits for workers that are not there.",
        look=f"warrener why {run.run}",
    )
