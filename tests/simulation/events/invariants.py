"""The invariants of the event processor. They are checked with plain SQL, independently of the code under test."""

from __future__ import annotations

import json
import sqlite3
from collections import Counter
from typing import Any

from tests.simulation.events.producers import OUTCOMES, RAW, SUBSCRIPTION_TOPIC
from tests.simulation.loop import SimLoop
from tests.simulation.store import START_TIME
from warrener.model.task_states import FINAL_TASK_STATES, TaskFlag

_MAX_CLOCK_SKEW_S = 6
_MET = {
    "data": "versions v WHERE v.topic || '/' || v.partition = 'data:default/' || (conditions ->> '$[0].dataset[0]')",
    "event": "entries e WHERE e.topic = 'event:default/bell' AND e.key = conditions ->> '$[0].key'",
    "callback": "entries e WHERE conditions ->> '$[0].type' = 'callback' AND e.key = conditions ->> '$[0].key'",
}
_FORBIDDEN_ROWS = {
    **{f"{table} are left": table for table in ("inbox_items", "wakeups", "interests", "pending_batches")},
    "a wait is open": "waits WHERE is_open",
    "a cache lease is left": "results WHERE output IS NULL",
    "a run goes on": "runs WHERE finished_at IS NULL",
    "an announcement is undecided": """versions v JOIN links l ON l.topic = v.topic AND role = 'consumes'
        WHERE (l.name NOT LIKE '%latest' OR v.partition = '0') AND (l.name, v.offset) NOT IN
        (SELECT consumer, offset FROM deliveries WHERE run IN (SELECT id FROM runs) OR outcome = 'superseded')""",
    "the newest announcement has no run": """deliveries WHERE run IS NULL
        AND offset = (SELECT max(offset) FROM versions WHERE topic LIKE '%made' AND partition = '0')""",
    "a triggered run has no announcement": """runs WHERE workflow IN ('each', 'both', 'latest', 'defers')
        AND id NOT IN (SELECT run FROM deliveries WHERE run NOT NULL)""",
}
_ABANDONED_LEASES = """SELECT key, l.run, l.n FROM results l LEFT JOIN tasks t USING (run, n)
    WHERE l.output IS NULL AND t.wait_type IS NOT 'callback'
    AND coalesce(t.state, '') NOT IN ('dispatched', 'running', 'unreachable', 'cancelling')"""
_ENDS = """SELECT id, NULL, state FROM runs WHERE finished_at NOT NULL
    UNION ALL SELECT run, n, state FROM tasks WHERE finished_at NOT NULL AND name NOT LIKE '%][]'"""
_PRODUCERS = f"""SELECT run, t.name,
    t.state = 'succeeded' AND NOT t.flags & {TaskFlag.OVERRIDDEN.value}
        AND coalesce(t.message, '') NOT LIKE 'reused from%',
    (SELECT count(*) FROM versions v WHERE v.run = t.run AND v.task = t.name) FROM tasks t JOIN runs r ON r.id = t.run
    WHERE json_valid(spec) AND spec -> '$.data.produces' NOT NULL"""


class EventInvariantChecker:
    """Checks the event processor's invariants after each commit and at the end."""

    def __init__(self, connection: sqlite3.Connection, loop: SimLoop) -> None:
        self._connection = connection
        self._loop = loop
        self._ended: set[tuple[str, int | None, str]] = set()
        self._ends = Counter[tuple[str, int | None, str]]()

    def check_commit(self) -> None:
        """Check that no wait is dormant although its condition is met, and that no lease outlives its attempt."""
        soon = (START_TIME.timestamp() + self._loop.now_s + _MAX_CLOCK_SKEW_S) * 1e6
        asleep = "SELECT name FROM waits WHERE is_open AND coalesce(due_at > ?, 1)"
        for what, rows in _MET.items():
            for (name,) in self._query(f"{asleep} AND EXISTS (SELECT 1 FROM {rows})", soon):
                self._loop.violate(f"the wait {name} sleeps, and its {what} has come")
        for key, run, n in self._query(_ABANDONED_LEASES):
            self._loop.violate(f"{run}/{n} has no attempt in flight, and holds the cache lease {key}")
        before, self._ended = self._ended, {*self._query(_ENDS)}
        self._ends.update(self._ended - before)

    def list_violations(self) -> list[str]:
        """Return a description of everything that is wrong or still incomplete."""
        found = [
            f"{description}: {rows[0]}"
            for description, its in _FORBIDDEN_ROWS.items()
            if (rows := self._query(f"SELECT * FROM {its}"))
        ]
        found += [
            f"{what}: {has}, not {expected}"
            for what, (has, expected) in self._get_actual_and_expected().items()
            if has != expected
        ]
        for run, task, has_succeeded, versions in self._query(_PRODUCERS):
            if versions != has_succeeded:
                found.append(f"{run}/{task} has announced {versions} versions")
        return found + self._check_subscription()

    def _get_actual_and_expected(self) -> dict[str, tuple[object, object]]:
        """Return the actual and the expected value of each checked quantity, by description."""
        outcomes = "SELECT outcome FROM deliveries WHERE consumer = 'source:default/' || ?"
        return {
            "outcomes of events": ({source: self._query_sorted(outcomes, source) for source in OUTCOMES}, OUTCOMES),
            "signals": (self._query_sorted("SELECT key FROM entries WHERE topic LIKE '%/bell'"), ["0", "1"]),
            "versions of raw": (self._query_sorted("SELECT partition FROM versions WHERE topic LIKE '%/raw'"), RAW),
            "runs of each": (len(self._query("SELECT id FROM runs WHERE workflow = 'each'")), len(RAW)),
            "runs of both": (len(self._query("SELECT id FROM runs WHERE workflow = 'both'")), len(RAW)),
        }

    def _check_subscription(self) -> list[str]:
        bodies = self._query_sorted("SELECT body FROM entries WHERE topic = ?", SUBSCRIPTION_TOPIC)
        events = [json.loads(line) for body in bodies for line in body.split("\n")]
        reported = Counter(
            (event["run"], event.get("n"), event["state"]) for event in events if event["state"] in FINAL_TASK_STATES
        )
        found = [f"the subscription misses {end}" for end in self._ends - reported]
        found += [f"the subscription repeats {end}" for end in reported - self._ends]
        versions = sorted(event["offset"] for event in events if event["topic"] == "data")
        if versions != self._query_sorted("SELECT offset FROM versions"):
            found.append(f"the subscription has the versions {versions}, and the store others")
        return found

    def _query(self, query: str, *values: Any) -> list[Any]:
        return self._connection.execute(query, values).fetchall()

    def _query_sorted(self, query: str, *values: Any) -> list[Any]:
        return sorted(one for (one,) in self._query(query, *values))
