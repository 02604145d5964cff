"""Inspect the store with plain SQL, and check the invariants that must hold at all times."""

from __future__ import annotations

import asyncio
import json
import math
from dataclasses import dataclass
from functools import partial
from typing import Any

import asyncpg

from scripts.orchestrator.history.log import HistoryLog, build_stored_runs_query
from scripts.orchestrator.history.recorder import TrialRecorder
from tests.chaos.installation import ChaosInstallation
from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.core.errors import UnavailableError

_CONNECTION_ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, TimeoutError)

_FINAL = "('succeeded', 'failed', 'cancelled', 'expired', 'upstream_failed', 'skipped')"

INCONSISTENCY_QUERY = f"""
SELECT 'run ' || r.id || ' counts ' || r.unfinished || ' unfinished tasks, but has ' || count(t.n) AS wrong
  FROM runs r LEFT JOIN tasks t ON t.run = r.id AND t.finished_at IS NULL
  WHERE r.state <> 'accepted' GROUP BY r.id, r.unfinished HAVING r.unfinished <> count(t.n)
UNION ALL
SELECT 'run ' || r.id || ' is ' || r.state || ', but its task ' || t.name || ' is ' || t.state
  FROM runs r JOIN tasks t ON t.run = r.id WHERE r.finished_at IS NOT NULL AND t.finished_at IS NULL
UNION ALL
SELECT 'task ' || run || '/' || name || ' is ' || state || ' but ' ||
       CASE WHEN finished_at IS NULL THEN 'has no' ELSE 'has an' END || ' end time'
  FROM tasks WHERE (state IN {_FINAL}) <> (finished_at IS NOT NULL)
UNION ALL
SELECT 'task ' || run || '/' || name || ' is ' || state || ' but no worker holds it'
  FROM tasks WHERE state IN ('running', 'unreachable') AND (worker IS NULL OR instance_id IS NULL OR due_at IS NULL)
UNION ALL
SELECT 'task ' || run || '/' || name || ' is waiting but has no unmet dependency and no timer'
  FROM tasks WHERE state = 'waiting' AND unmet_needs = 0 AND due_at IS NULL
UNION ALL
SELECT 'task ' || t.run || '/' || t.name || ' counts ' || t.unmet_needs || ' unmet dependencies, but has ' || count(u.n)
  FROM tasks t JOIN needs n ON n.run = t.run AND n.n = t.n
  JOIN tasks u ON u.run = n.run AND u.n = n.upstream AND u.state <> 'succeeded'
  WHERE t.state = 'waiting' AND t.unmet_needs > 0
  GROUP BY t.run, t.n, t.name, t.unmet_needs HAVING t.unmet_needs <> count(u.n)
"""
"""Finds rows that contradict each other. It is a single statement, so that it sees one consistent snapshot."""


class DatabaseInspector:
    """Queries the store. While the store is unavailable, queries return `None`, and each one tries to reconnect."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connection: asyncpg.Connection | None = None
        self._lock = asyncio.Lock()

    async def fetch_rows(self, sql: str, *values: object) -> list[asyncpg.Record] | None:
        """Return the rows of a query, or `None` if the store is unavailable."""
        try:
            async with self._lock, asyncio.timeout(10):
                if self._connection is None:
                    self._connection = await asyncpg.connect(self._url, timeout=5)
                return list(await self._connection.fetch(sql, *values))
        except _CONNECTION_ERRORS:
            await self.close()
            return None

    async def close(self) -> None:
        """Close the connection, whatever its state."""
        if self._connection is not None:
            self._connection.terminate()
            self._connection = None

    async def switch_to(self, url: str) -> None:
        """Query another server from now on."""
        self._url = url
        await self.close()

    async def count(self, sql: str, *values: object) -> int | None:
        """Return the single number that a query selects, or `None` if the store is unavailable."""
        rows = await self.fetch_rows(sql, *values)
        return None if rows is None else int(rows[0][0])

    async def wait_for_all_runs(self, within_s: float = math.inf) -> None:
        """Wait until all runs have finished, or raise `TimeoutError`."""
        open_runs = "SELECT count(*) FROM runs WHERE finished_at IS NULL"
        await wait_until(lambda: self.count(open_runs), lambda count: count == 0, timeout_s=within_s)

    async def find_inconsistencies(self) -> list[str]:
        """Return a description of each inconsistency. The list is empty while the store is unavailable."""
        return [str(row["wrong"]) for row in await self.fetch_rows(INCONSISTENCY_QUERY) or []]


async def audit_installation(
    installation: ChaosInstallation, history: HistoryLog, inspector: DatabaseInspector
) -> None:
    """Record in the history the stored runs, any inconsistencies, and any job processes that are still running."""
    for row in await inspector.fetch_rows(build_stored_runs_query("r.owner = 'chaos'")) or []:
        stored: dict[str, Any] = json.loads(row["line"])
        history.append("stored", **stored)
    for message in await inspector.find_inconsistencies():
        history.append("violation", text=message, kind="unexpected")
    history.append("stale_reports", count=await inspector.count("SELECT count(*) FROM stale_reports") or 0)
    dead_letters = (
        await inspector.fetch_rows("SELECT reason, count(*) AS times FROM dead_letters GROUP BY reason") or []
    )
    for row in dead_letters:
        history.append("dead_letter", reason=row["reason"], times=row["times"])
    for process in await _find_leaked_processes(installation):
        history.append("violation", text=f"a process of a finished job is still running: {process}", kind="stuck")


async def _find_leaked_processes(installation: ChaosInstallation) -> list[str]:
    """Return the job processes that are still running after ten seconds. A runner takes a moment to exit."""
    found: list[str] = []
    for _ in range(20):
        found = await asyncio.to_thread(installation.list_job_processes)
        if not found:
            break
        await asyncio.sleep(0.5)
    return found


@dataclass(slots=True, kw_only=True)
class SubmittingCampaign(TrialRecorder):
    """The base class for campaigns that start their own fleet and submit their own runs."""

    key_count: int = 0

    async def submit(
        self, client: AsyncClient, tasks: dict[str, Any], owner: str | None = None, *, expected: str = "succeeded",
        **top: Any,
    ) -> str:  # fmt: skip
        """Submit a run that must end in the state `expected`, and return its ID. `top` holds more workflow fields."""
        key = f"run-{self.key_count}"
        self.key_count += 1
        self.history.append("submitted", key=key, expected=[expected])
        submit = partial(client.submit, {"workflow": "chaos", "tasks": tasks, **top}, key=key, owner=owner)
        run = await wait_until(submit, ignore=(UnavailableError,))
        self.history.append("accepted", key=key, run=run.id)
        return str(run.id)

    async def audit(self, fleet: LocalInstallation, end_within_s: float) -> None:
        """Wait for all runs to finish, and record the stored runs in the history."""
        inspector = DatabaseInspector(fleet.store_url)
        try:
            await inspector.wait_for_all_runs(end_within_s)
        except TimeoutError:
            self.record_violation("some runs are still unfinished after the campaign", "stuck")
        for row in await inspector.fetch_rows(build_stored_runs_query("TRUE")) or []:
            self.history.append("stored", **json.loads(row["line"]))
        self.history.append("stale_reports", count=await inspector.count("SELECT count(*) FROM stale_reports") or 0)
        await inspector.close()
