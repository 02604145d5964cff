"""Saves changes to waits, and updates the topics they subscribe to.

Tasks of a run that begin the same wait together share it, so that it is checked and ended only once (see
`TaskWaitRow`). Before the wait of one of these tasks is cancelled or replaced, each of them gets its own copy.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable

from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import DeferredWaitType
from warrener_services.control_plane.db.rows.events import (
    TaskWaitRow,
    TaskWaitTopicRow,
    format_task_numbers,
)
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.events.topics import format_wait_name

_MAX_TASKS_PER_WAIT = 100


class WaitChangeSet:
    """A set of waits as stored in the database, and their modified versions in `current`."""

    def __init__(self, journal: EventJournal, stored: Iterable[TaskWaitRow]) -> None:
        self._journal = journal
        self._stored = {wait.name: wait for wait in stored}
        self.current = dict(self._stored)
        self._runs_with_ended_stuck_waits: set[RunId] = set()
        self._load(wait.leader for wait in self._stored.values() if wait.leader)

    def _load(self, names: Iterable[str]) -> None:
        found = self._journal.rows.waits.get({*names} - self.current.keys())
        self._stored |= found
        self.current |= found

    def share(self, names: Iterable[str]) -> None:
        """Let the tasks of these new waits share one wait wherever they are equal."""
        groups = defaultdict[TaskWaitRow, list[TaskWaitRow]](list)
        for wait in (self.current[name] for name in sorted(names)):
            if wait.is_open:
                groups[wait._replace(name="", n=0)].append(wait)
        for group in groups.values():
            for first in range(0, len(group), _MAX_TASKS_PER_WAIT):
                leader, *followers = group[first : first + _MAX_TASKS_PER_WAIT]
                self.current[leader.name] = leader._replace(followers=format_task_numbers(wait.n for wait in followers))
                for wait in followers:
                    self.current[wait.name] = wait._replace(leader=leader.name, is_open=False, due_at=None)

    def is_open(self, name: str) -> bool:
        """Return whether a task's wait, which may be shared, exists and has not ended."""
        wait = self.current.get(name)
        return wait is not None and self.current.get(wait.leader or name, wait).is_open

    def unshare(self, name: str) -> None:
        """Give each task that shares this wait its own copy of it."""
        wait = self.current.get(name)
        leader = wait and self.current.get(wait.leader or name)
        if leader is None or not leader.followers:
            return
        names = [format_wait_name(TaskRef(leader.run, n), DeferredWaitType.AWAITS) for n in leader.task_numbers]
        self._load(names)
        self.current |= {other: self.current[other].with_state_of(leader) for other in names if other in self.current}

    def close(self, wait: TaskWaitRow) -> None:
        """Mark a task's wait as ended. The wait's row is kept as long as its run."""
        self.current[wait.name] = wait._replace(is_open=False, due_at=None, interests="[]", is_stuck=False)
        if wait.is_stuck:
            self._runs_with_ended_stuck_waits.add(wait.run)

    def save(self) -> None:
        """Store the changes, and resolve the alert of each run whose last long wait has ended."""
        rows = self._journal.rows
        changed = [row for name, row in self.current.items() if row != self._stored.get(name)]
        old = _collect_interests(self._stored[row.name] for row in changed if row.name in self._stored)
        new = _collect_interests(changed)
        rows.waits.put(*changed)
        rows.interests.delete(old - new)
        rows.interests.put(*sorted(new - old), keep_existing=True)
        for run in sorted(self._runs_with_ended_stuck_waits):
            if not rows.waits.find(1, run=run, is_open=True, is_stuck=True):
                self._journal.add_alert(
                    Alert(AlertKind.WAIT_STUCK, run, "The task is no longer waiting.", resolved=True)
                )


def _collect_interests(waits: Iterable[TaskWaitRow]) -> set[TaskWaitTopicRow]:
    return {TaskWaitTopicRow(name, key, wait.name) for wait in waits for name, key in json.loads(wait.interests)}
