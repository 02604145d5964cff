"""Saves changes to waits, and updates the topics they subscribe to and the priorities that awaited runs inherit."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from itertools import islice

from warrener.core.ids import RunId, get_run_shard
from warrener.db.rows.events import INHERITANCE_TOPIC, InheritedUrgencyRow, TaskWaitRow, TaskWaitTopicRow
from warrener.db.rows.run_commands import NewRunCommand
from warrener.events.journal import EventJournal
from warrener.scheduling.alerts import Alert, AlertKind

_MAX_DESCENDANT_RUNS = 50
_MAX_INHERITANCE_DEPTH = 50
"""The maximum length of a chain of waiting runs through which a priority is inherited."""


class WaitChangeSet:
    """A set of waits as stored in the database, and their modified versions in `current`."""

    def __init__(self, journal: EventJournal, stored: Iterable[TaskWaitRow]) -> None:
        self._journal, self._stored = journal, {wait.name: wait for wait in stored}
        self.current = dict(self._stored)

    def close(self, wait: TaskWaitRow) -> None:
        """Mark a task's wait as ended, and resolve any alert about it. The wait's row is kept as long as its run."""
        self.current[wait.name] = wait._replace(is_open=False, due_at=None, interests="[]", is_stuck=False)
        if wait.is_stuck:
            self._journal.add_alert(
                Alert(AlertKind.WAIT_STUCK, wait.run, "The task is no longer waiting.", resolved=True)
            )

    def save(self) -> None:
        rows, changed = self._journal.rows, [row for name, row in self.current.items() if row != self._stored.get(name)]
        old = _collect_interests(self._stored[row.name] for row in changed if row.name in self._stored)
        new = _collect_interests(changed)
        rows.waits.put(*changed)
        rows.interests.delete(old - new)
        rows.interests.put(*sorted(new - old), keep_existing=True)
        inheritors: Collection[str] = {row.key for row in old ^ new if row.topic == INHERITANCE_TOPIC}
        for _ in range(_MAX_INHERITANCE_DEPTH):
            inheritors = inheritors and _propagate_priority(self._journal, inheritors)


def list_open_waits(journal: EventJournal, run: str, limit: int) -> list[TaskWaitRow]:
    """Return up to `limit` open waits of a run and of its first active descendant runs."""
    runs, found = [RunId(run)], list[TaskWaitRow]()
    for run_id in islice(runs, _MAX_DESCENDANT_RUNS):
        found += journal.rows.waits.find(limit - len(found), run=run_id, is_open=True)
        runs.extend(journal.tx.runs.list_active_children(run_id))
    return found


def _collect_interests(waits: Iterable[TaskWaitRow]) -> set[TaskWaitTopicRow]:
    return {TaskWaitTopicRow(name, key, wait.name) for wait in waits for name, key in json.loads(wait.interests)}


def _propagate_priority(journal: EventJournal, inheritors: Collection[str]) -> set[str]:
    """Recompute the priority that these runs and tasks inherit from the tasks waiting for them, and notify schedulers.

    Returns:
        The runs and tasks that the changed runs are waiting for in turn, whose priority must be recomputed next.
    """
    rows = journal.rows
    old = rows.inherited_urgencies.get(inheritors)
    new = {
        name: InheritedUrgencyRow(name, *item) for name, item in rows.compute_inherited_urgencies(inheritors).items()
    }
    changed = sorted(name for name in inheritors if old.get(name) != new.get(name))
    rows.inherited_urgencies.delete(name for name in changed if name not in new)
    rows.inherited_urgencies.put(*(new[name] for name in changed if name in new))
    for run, _, n in (name.partition("/") for name in changed):
        journal.changes.commands.new.append(
            NewRunCommand(RunId(run), "inherit_urgency", journal.now, detail=f'{{"only":{n}}}' if n else None)
        )
        journal.shards_to_wake.add(get_run_shard(RunId(run)))
    waits = (wait for name in changed if "/" not in name for wait in list_open_waits(journal, name, 1_000))
    return {item.key for item in _collect_interests(waits) if item.topic == INHERITANCE_TOPIC}
