"""Corrupt database rows, as a bug might.

A scheduler that reads a corrupted task must fail its run, and continue with all the others.

The simulation has no files. Corrupted files are covered by `scripts/chaos mixed`, by the hostile jobs and by the tests
of the spool.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Any

from tests.simulation.store import SimDatabase
from tests.simulation.trace import Trace

_CORRUPT_POLICIES = ("", "broken", "[]", '{"lease_s": "long"}')


class RowCorruptor:
    """Makes task rows unreadable."""

    def __init__(self, database: SimDatabase, rng: Random, trace: Trace) -> None:
        self._database, self._rng, self._trace = database, rng, trace
        self.runs: set[str] = set()
        """The runs that have had a corrupted task."""

    def explains_log_event(self, event: Mapping[str, Any]) -> bool:
        """Return whether a log event is about a run with a corrupted task."""
        return event["event"] == "cannot process run or schedule" and event["name"] in self.runs

    def corrupt_one(self) -> None:
        """Corrupt the policy of a random unfinished task, if there is such a task."""
        connection = self._database.connection
        unfinished = connection.execute("SELECT run, n FROM tasks WHERE finished_at IS NULL ORDER BY run, n").fetchall()
        if not unfinished:
            return
        run, n = self._rng.choice(unfinished)
        self.runs.add(run)
        self._trace.add("disk", "corrupts", f"{run}/{n}")
        policy = self._rng.choice(_CORRUPT_POLICIES)
        connection.execute("UPDATE tasks SET policy = ? WHERE run = ? AND n = ?", (policy, run, n))
        connection.commit()
