"""Corrupt database rows, as a disk fault or a manual edit would.

The scheduler must quarantine the corrupted task and continue with all the others. The task must continue once its row
is repaired.

The simulation has no files. Corrupted files are covered by `scripts/chaos mixed`, by the hostile jobs and by the tests
of the spool.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Any

from tests.simulation.store import SimDatabase
from tests.simulation.trace import Trace

_CORRUPT_VALUES: dict[str, tuple[Any, ...]] = {
    "policy": ("", "broken", "[]", '{"lease_s": "long"}'),
    "spec": ("", "{", "[1]"),
    "slots": (0, -1),
    "priority": (-3, 99),
}


class RowCorruptor:
    """Corrupts task rows, and remembers the original values so that it can repair them."""

    def __init__(self, database: SimDatabase, rng: Random, trace: Trace) -> None:
        self._database, self._rng, self._trace = database, rng, trace
        # The column, its original value, and the corrupted value.
        self._before: dict[tuple[str, int], tuple[str, Any, Any]] = {}
        self.tasks: set[tuple[str, int]] = set()
        """All tasks that have been corrupted at any time."""

    @property
    def runs(self) -> set[str]:
        """The runs that cannot finish because they currently have a corrupted task."""
        return {run for run, _ in self._before}

    def explains_log_event(self, event: Mapping[str, Any]) -> bool:
        """Return whether a log event is about a corrupted row. Such events may continue after the repair."""
        about = ("quarantined database row that cannot be processed", "cannot process database row")
        return str(event["event"]).startswith(about) and any(run in str(event["row"]) for run, _ in self.tasks)

    def corrupt_one(self) -> None:
        """Corrupt one column of a random unfinished task, if there is such a task."""
        query = "SELECT run, n FROM tasks WHERE finished_at IS NULL ORDER BY run, n"
        open_ = [task for task in self._database.connection.execute(query).fetchall() if task not in self._before]
        if not open_:
            return
        run, n = self._rng.choice(open_)
        column = self._rng.choice(sorted(_CORRUPT_VALUES))
        found = self._database.connection.execute(f"SELECT {column} FROM tasks WHERE run = ? AND n = ?", (run, n))
        original, corrupted = found.fetchone()[0], self._rng.choice(_CORRUPT_VALUES[column])
        self._before[run, n] = column, original, corrupted
        self.tasks.add((run, n))
        self._trace.add("disk", "corrupts", f"{run}/{n}", column)
        self._replace(run, n, column, original, corrupted)

    def repair(self) -> None:
        """Restore the original values, except where a scheduler has overwritten the corrupted value since."""
        for (run, n), (column, original, corrupted) in self._before.items():
            self._replace(run, n, column, corrupted, original)
        self._before.clear()

    def _replace(self, run: str, n: int, column: str, old: Any, new: Any) -> None:
        query = f"UPDATE tasks SET {column} = ? WHERE run = ? AND n = ? AND {column} = ?"
        self._database.connection.execute(query, (new, run, n, old))
        self._database.connection.commit()
