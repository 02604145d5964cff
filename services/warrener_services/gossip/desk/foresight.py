"""Deadlines that will probably be missed: one alert for a run, with the path that makes it late."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta

from warrener.ids import RunId
from warrener.rules.alerts import Alert, AlertKind, episode_of
from warrener.rules.joins import Join
from warrener.rules.retries import duration_text
from warrener.rules.time.deadlines import Remaining, late_path
from warrener.store import Transaction
from warrener.store.alerts import UnfinishedTask
from warrener.store.runs import RunRow
from warrener.values.bounds import LARGEST
from warrener.values.instants import EARLIEST, LATEST
from warrener.values.problems import printable
from warrener.workflows.fields.policy import policy_of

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
