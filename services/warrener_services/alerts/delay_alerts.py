"""Check the database for delays: missed deadlines, deadlines at risk, stuck runs, backlogs and expiring tokens.

A run that will probably miss a deadline gets one alert, which names the path of tasks that makes it late.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from graphlib import TopologicalSorter
from shlex import quote
from typing import NamedTuple

from warrener.formats.durations import format_duration_literal
from warrener.formats.field_types import MAX_INT32
from warrener.formats.timezones import MAX_DATETIME, MIN_DATETIME
from warrener.formats.validation_messages import format_name
from warrener.model.alerts import Alert, AlertKind, build_incident_key
from warrener.model.ids import RunId, qualify_workflow
from warrener.scheduling.joins import JoinMode
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.alerts import AlertRow, OverdueTask, UnfinishedRun, UnfinishedTask
from warrener_services.control_plane.db.rows.runs import RunRow

_PREDICTION_PAGE_SIZE = 200
_MAX_PREDICTED_TASKS = 10_000
"""The number of tasks after which one poll stops predicting deadlines. Runs with more tasks are never checked."""
_MAX_PATH_STEPS = 6


class RemainingTaskEstimate(NamedTuple):
    """An unfinished task, with its expected remaining run time and the numbers of its unfinished dependencies."""

    name: str
    duration: timedelta
    deadline_at: datetime
    needs: Sequence[int] = ()


def find_late_path(tasks: Mapping[int, RemainingTaskEstimate], now: datetime) -> list[RemainingTaskEstimate]:
    """Return the critical path to the earliest future deadline that will be missed, or an empty list.

    The estimate is optimistic, because it assumes that no task has to wait for a worker.
    """
    lengths: dict[int, timedelta] = {}
    predecessors: dict[int, int | None] = {}
    for n in TopologicalSorter({n: task.needs for n, task in tasks.items()}).static_order():
        need = predecessors[n] = max(tasks[n].needs, key=lengths.__getitem__, default=None)
        lengths[n] = tasks[n].duration + (timedelta() if need is None else lengths[need])
    late = [n for n, task in tasks.items() if timedelta() < task.deadline_at - now < lengths[n]]
    last = min(late, key=lambda n: (tasks[n].deadline_at, -lengths[n]), default=None)
    path = []
    while last is not None:
        path.append(tasks[last])
        last = predecessors[last]
    return path[::-1]


class DeadlinePredictor:
    """Predicts missed deadlines. It cycles through the runs with upcoming deadlines, checking some on each poll."""

    def __init__(self) -> None:
        self._cursor = (MIN_DATETIME, "", 0)
        self._incident_cursor = 0

    def poll(self, tx: Transaction, now: datetime) -> list[Alert]:
        """Check the next batch of runs, and return an alert for each one that will probably miss a deadline.

        The result also resolves the earlier alerts of runs that have since finished.
        """
        found = [*self._iter_resolutions(tx)]
        runs = self._load_next_runs(tx, now)
        latest = tx.alerts.get_latest([build_incident_key(AlertKind.DEADLINE_AT_RISK, run.id) for run in runs])
        names = {run.id: qualify_workflow(run.project, run.workflow) for run in runs}
        means_s = {name: tx.run_times.get_means(name, _MAX_PREDICTED_TASKS) for name in {*names.values()}}
        for run in (item for item in runs if build_incident_key(AlertKind.DEADLINE_AT_RISK, item.id) not in latest):
            with suppress(ValueError, OverflowError):  # The run's scheduler raises an alert for a corrupt row.
                tasks = tx.overdue.get_unfinished_tasks(run.id)
                if path := find_late_path(
                    {n: _estimate_remaining(item, means_s[names[run.id]], now) for n, item in tasks.items()}, now
                ):
                    found.append(_build_prediction_alert(run, path, now))
        return found

    def _load_next_runs(self, tx: Transaction, now: datetime) -> list[RunRow]:
        page = tx.overdue.list_overdue_tasks(max(self._cursor, (now, "", 0)), MAX_DATETIME, _PREDICTION_PAGE_SIZE)
        runs = tx.runs.load({RunId(task.run) for task in page})
        chosen = list[RunRow]()
        budget = _MAX_PREDICTED_TASKS
        for task in page:
            if budget <= 0:
                return chosen
            self._cursor = task.deadline_at, task.run, MAX_INT32
            if (run := runs.pop(RunId(task.run), None)) is not None and run.tasks <= _MAX_PREDICTED_TASKS:
                chosen.append(run)
                budget -= run.tasks
        if len(page) < _PREDICTION_PAGE_SIZE:
            self._cursor = (MIN_DATETIME, "", 0)
        return chosen

    def _iter_resolutions(self, tx: Transaction) -> Iterator[Alert]:
        rows = tx.alerts.list_unresolved(AlertKind.DEADLINE_AT_RISK, _PREDICTION_PAGE_SIZE, self._incident_cursor)
        self._incident_cursor = rows[-1].id if len(rows) == _PREDICTION_PAGE_SIZE else 0
        names = [RunId(row.alert.subject) for row in rows]
        finished = tx.runs.get_finished_flags(names) if names else {}
        yield from (
            Alert(AlertKind.DEADLINE_AT_RISK, run, f"Run {run} has ended.", resolved=True)
            for run in names
            if finished.get(run, True)
        )


def _estimate_remaining(task: UnfinishedTask, means_s: Mapping[str, float], now: datetime) -> RemainingTaskEstimate:
    """Estimate a task's remaining duration. It is zero without `expected_duration` or any history."""
    policy = task.policy
    duration_s = means_s.get(task.name, 0) if policy.expected_duration_s is None else policy.expected_duration_s
    duration = timedelta(seconds=duration_s + (policy.delay_s or 0) * bool(task.needs)) - (
        now - (task.started_at or now)
    )
    return RemainingTaskEstimate(
        task.name, max(duration, timedelta()), task.deadline_at, () if policy.join is JoinMode.ANY else task.needs
    )


def _build_prediction_alert(run: RunRow, path: Sequence[RemainingTaskEstimate], now: datetime) -> Alert:
    last = path[-1]
    steps = [f"{format_name(item.name)} ({_format_duration(item.duration)})" for item in path]
    if len(steps) > _MAX_PATH_STEPS:
        steps[_MAX_PATH_STEPS - 2 : -1] = [f"{len(steps) - _MAX_PATH_STEPS + 1:,} more"]
    late = sum((item.duration for item in path), now - last.deadline_at)
    return Alert(
        AlertKind.DEADLINE_AT_RISK,
        run.id,
        f"Task {last.name} of {run.workflow} is due at {last.deadline_at:%Y-%m-%d %H:%M:%S} UTC, "
        f"and will probably be at least {_format_duration(late)} late.",
        owner=run.owner,
        project=run.project,
        cause=f"The remaining critical path is {' → '.join(steps)}.",
        suggested_command=f"warrener why {run.id}",
    )


def _check_tokens(tx: Transaction, now: datetime) -> Iterator[Alert]:
    kind = AlertKind.TOKEN_EXPIRING
    expiring = {f"{row.user} {row.id}": row for row in tx.tokens.list_essential() if row.get_expiry_warning(now)}
    raised = {row.alert.subject for row in tx.alerts.list_unresolved(kind, _PAGE_SIZE, 0)}
    yield from (Alert(kind, name, "It was replaced or revoked.", resolved=True) for name in raised - expiring.keys())
    for name, row in expiring.items():
        if name not in raised:
            command = f"warrener auth tokens create {quote(row.name)} --user {quote(row.user)}"
            yield Alert(kind, name, f"{row.user}: {row.get_expiry_warning(now)}.", suggested_command=command)


def _format_duration(length: timedelta) -> str:
    return format_duration_literal(round(length.total_seconds()))


_PAGE_SIZE = 500
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_RESCAN_INTERVAL = timedelta(minutes=10)
_STUCK_CHECK_INTERVAL = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class DelayAlertThresholds:
    """The backlog size (ready tasks plus accepted runs) and the time without progress that trigger alerts."""

    backlog: int = 50_000
    stuck: timedelta = timedelta(days=1)


class RunDelayMonitor:
    """Polls the database for missed or endangered deadlines, stuck runs and large backlogs, and creates alerts.

    It may report the same delay repeatedly, because the alert processor merges repeats into one incident. Each poll is
    given the database's time, which can move backwards.
    """

    def __init__(self, store: Store, thresholds: Callable[[], DelayAlertThresholds]) -> None:
        """Create a monitor. `thresholds` returns the current thresholds."""
        self._store = store
        self._thresholds = thresholds
        self._late_cursor = (_EPOCH, "", 0)
        self._late_rescan_at: datetime | None = None
        self._open_runs_cursor = (_EPOCH, "")
        self._incident_cursor = 0
        self._predictor = DeadlinePredictor()
        self._stuck_checked_at: datetime | None = None
        self._backlog_resolved: bool | None = None
        self._backlog_alerted_at: datetime | None = None

    async def get_idle_time(self, now: datetime) -> timedelta:
        """Return for how long after a poll at `now` no further one is needed, unless a task changes.

        Raises:
            StoreUnavailableError: If the database is unavailable.
        """
        upcoming = await self._store.read(lambda tx: tx.overdue.list_overdue_tasks(self._late_cursor, MAX_DATETIME, 1))
        return min([_STUCK_CHECK_INTERVAL, *(task.deadline_at - now for task in upcoming)])

    async def poll(self, now: datetime) -> list[tuple[Alert, datetime]]:
        """Return the current alerts and resolutions. Raise `StoreUnavailableError` if the database is unavailable."""
        found = await self._check_deadlines(now)
        found += await self._store.read(lambda tx: self._predictor.poll(tx, now))
        found += await self._check_backlog(now)
        if self._stuck_checked_at is None or abs(now - self._stuck_checked_at) >= _STUCK_CHECK_INTERVAL:
            self._stuck_checked_at = now
            stuck_since = now - self._thresholds().stuck
            found += await self._find_newly_stuck(stuck_since, now) + await self._find_recovered_runs(stuck_since)
            found += await self._store.read(lambda tx: [*_check_tokens(tx, now)])
        return [(alert, now) for alert in found]

    async def _check_deadlines(self, now: datetime) -> list[Alert]:
        if self._late_rescan_at is None or abs(now - self._late_rescan_at) >= _RESCAN_INTERVAL:
            # Periodically rescan from the start, because a task may have been written after its deadline had passed.
            self._late_cursor = (_EPOCH, "", 0)
            self._late_rescan_at = now
        tasks = await self._store.read(lambda tx: tx.overdue.list_overdue_tasks(self._late_cursor, now, _PAGE_SIZE))
        if tasks:
            self._late_cursor = (tasks[-1].deadline_at, tasks[-1].run, tasks[-1].n)
        return [_build_deadline_alert(task) for task in tasks]

    async def _check_backlog(self, now: datetime) -> list[Alert]:
        threshold = self._thresholds().backlog
        limit = threshold + 1

        def count(tx: Transaction) -> tuple[int, int]:
            return tx.overdue.count_ready(limit), tx.runs.count_accepted(limit)

        ready, accepted = await self._store.read(count)
        number = ready + accepted
        if number > threshold:
            if self._backlog_alerted_at is not None and abs(now - self._backlog_alerted_at) < _RESCAN_INTERVAL:
                return []
            self._backlog_alerted_at = now
            self._backlog_resolved = False
            return [_build_backlog_alert(threshold)]
        if 2 * number <= threshold and self._backlog_resolved is not True:
            self._backlog_alerted_at = None
            self._backlog_resolved = True
            return [Alert(AlertKind.BACKLOG, "all", f"{number:,} tasks and runs are waiting.", resolved=True)]
        return []

    async def _find_newly_stuck(self, before: datetime, now: datetime) -> list[Alert]:
        page = await self._store.read(
            lambda tx: tx.overdue.list_unfinished_runs(self._open_runs_cursor, before, _PAGE_SIZE)
        )
        self._open_runs_cursor = (page[-1].accepted_at, page[-1].run) if page else (_EPOCH, "")
        stuck = {
            build_incident_key(AlertKind.RUN_STUCK, run.run): run for run in page if run.last_activity_at <= before
        }
        latest = await self._store.read(lambda tx: tx.alerts.get_latest(stuck))
        running = {incident for incident, row in latest.items() if row.resolved_at is None}
        return [_build_stuck_alert(run, now) for incident, run in stuck.items() if incident not in running]

    async def _find_recovered_runs(self, before: datetime) -> list[Alert]:
        """Return alerts that resolve the "run is stuck" incidents of runs that have ended or made progress.

        Each call checks one page of the open incidents.
        """

        def query(tx: Transaction) -> tuple[Sequence[AlertRow], Mapping[str, UnfinishedRun]]:
            rows = tx.alerts.list_unresolved(AlertKind.RUN_STUCK, _PAGE_SIZE, self._incident_cursor)
            return rows, tx.overdue.get_unfinished_runs([row.alert.subject for row in rows])

        rows, open_runs = await self._store.read(query)
        self._incident_cursor = rows[-1].id if len(rows) == _PAGE_SIZE else 0
        found: list[Alert] = []
        for name in (row.alert.subject for row in rows):
            run = open_runs.get(name)
            if run is None or run.last_activity_at > before:
                text = "has ended" if run is None else "is making progress again"
                found.append(Alert(AlertKind.RUN_STUCK, name, f"Run {name} {text}.", resolved=True))
        return found


def _build_deadline_alert(task: OverdueTask) -> Alert:
    return Alert(
        AlertKind.DEADLINE_MISSED,
        f"{task.run}/{task.name}",
        f"Task {task.name} of {task.workflow} was due at {task.deadline_at:%Y-%m-%d %H:%M:%S} UTC and has not "
        f"finished; it is {task.state}.",
        site=task.site,
        owner=task.owner,
        project=task.project,
        cause="The task or one of its dependencies took longer than expected, or waited for a free worker.",
        suggested_command=f"warrener why {quote(f'{task.run}/{task.name}')}",
    )


def _build_backlog_alert(threshold: int) -> Alert:
    return Alert(
        AlertKind.BACKLOG,
        "all",
        f"More than {threshold:,} ready tasks and accepted runs are waiting to start (WARRENER_ALERT_BACKLOG).",
        cause="Work is arriving faster than the workers finish it, too few workers are running, "
        "or no scheduler is running.",
        suggested_command="warrener workers",
    )


def _build_stuck_alert(run: UnfinishedRun, now: datetime) -> Alert:
    hours = (now - run.last_activity_at).total_seconds() / 3600
    done = f"{run.tasks - run.unfinished} of {run.tasks} tasks are done" if run.tasks else "no scheduler has started it"
    return Alert(
        AlertKind.RUN_STUCK,
        run.run,
        f"Run {run.run} of {run.workflow} has made no progress for {hours:.1f} h; {done}.",
        site=run.site,
        owner=run.owner,
        project=run.project,
        cause="A task has been running or held for a long time, or no worker is available for it.",
        suggested_command=f"warrener why {run.run}",
    )
