"""Deletes finished runs and old diagnostics according to the retention policy.

Each scheduler purges its own shards, a few hundred rows at a time. After each batch it sleeps for several times the
batch's duration, so that scheduling has priority. A run's own row is deleted last, so that another shard leader can
continue an interrupted purge.

This module also answers workers that ask which runs have finished before they clean up their sites. These requests are
served outside the ticks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

import structlog
from pydantic import ValidationError

from warrener.config.dynamic import apply_overrides
from warrener.config.settings import SchedulerSettings
from warrener.core.clock import Clock
from warrener.formats.durations import MAX_DURATION
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.configuration import get_setting_values
from warrener_services.control_plane.db.rows.retention import DIGEST_CACHE_TTL, ExpiredRow
from warrener_services.control_plane.db.rows.schedules import COMPACT_AFTER

log = structlog.get_logger(__name__)

PURGE_BATCH_ROWS = 500
_PURGE_INTERVAL_S = 60.0
_PAUSE_FACTOR = 4
_MIN_PAUSE_S = 0.05
_FIRST_SHARD = 0
_MAX_COMPACTION_STEPS = 200
_DEFINITION_PURGE_INTERVAL_S = 3600.0
_POLICY_SETTINGS = frozenset({"run_retention", "dead_letter_retention"})


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """How long finished runs and diagnostics are kept.

    Attributes:
        run_retention: How long finished runs stay in the database. None keeps them forever.
        dead_letter_retention: How long dead letters and stale reports are kept.
        audit_retention: How long audit events are kept. None keeps them forever.
    """

    run_retention: timedelta | None = None
    dead_letter_retention: timedelta = timedelta(days=90)
    audit_retention: timedelta | None = None

    @classmethod
    def from_settings(cls, settings: SchedulerSettings, configured: Mapping[str, str]) -> RetentionPolicy:
        """Build the policy from the scheduler's local settings and the configuration in the database.

        If a configured value is invalid, a newer version may have written it. Runs are then kept, and
        diagnostics are kept for the maximum time.
        """
        try:
            effective = apply_overrides(
                settings, {name: configured[name] for name in _POLICY_SETTINGS & configured.keys()}
            )
        except ValidationError:
            log.warning("cannot parse retention settings, keeping all runs; upgrade and restart this service")
            return cls(dead_letter_retention=MAX_DURATION)
        return cls(
            effective.run_retention,
            effective.dead_letter_retention,
            settings.audit_retention,  # It is not configurable through the API, so that no caller can erase the log.
        )


class RetentionCleaner:
    """A background job that deletes expired rows."""

    def __init__(self, store: Store, clock: Clock, get_policy: Callable[[Mapping[str, str]], RetentionPolicy]) -> None:
        """Create a cleaner. `get_policy` builds the policy from the configured values.

        Those values are read from the database, because updates through gossip may be late.
        """
        self._store = store
        self._clock = clock
        self._get_policy = get_policy
        self._policy = RetentionPolicy()
        self._next_definition_purge_s = 0.0

    async def run(self, epochs: Mapping[int, int]) -> None:
        """Purge once a minute until cancelled.

        Raises:
            FencedError: If this scheduler no longer leads one of the shards.
        """
        while True:
            await asyncio.sleep(_PURGE_INTERVAL_S)
            await self.purge(epochs)

    async def purge(self, epochs: Mapping[int, int]) -> int:
        """Delete all expired rows, and return how many rows were removed."""
        self._policy = await self._load_policy()
        now = self._clock.now()
        deleted = 0
        before = now - self._policy.dead_letter_retention
        await self._store.transact(lambda tx: tx.retention.purge_diagnostics(before, PURGE_BATCH_ROWS))
        if _FIRST_SHARD in epochs:
            await self._compact_occurrences(epochs[_FIRST_SHARD], now - COMPACT_AFTER)
            if self._policy.audit_retention is not None:
                await self._purge_audit_events(now - self._policy.audit_retention)
        if self._policy.run_retention is not None:
            for shard, epoch in epochs.items():
                while number := await _run_throttled(self._purge_batch(shard, epoch, now - self._policy.run_retention)):
                    deleted += number
                    if await self._load_policy() != self._policy:  # An administrator may be correcting a mistake.
                        log.info("purge stopped because retention settings changed", rows=deleted)
                        return deleted
            deleted += await self._purge_definitions(epochs, self._policy.run_retention)
        if deleted:
            log.info("purged finished runs from the database", rows=deleted)
        return deleted

    async def _compact_occurrences(self, epoch: int, before: datetime) -> None:
        """Compact old schedule occurrences into daily counts. One scheduler does this for all shards."""

        def compact(tx: Transaction) -> int:
            tx.shards.fence({_FIRST_SHARD: epoch})
            return tx.occurrences.compact(before.replace(hour=0, minute=0, second=0, microsecond=0), PURGE_BATCH_ROWS)

        for _ in range(_MAX_COMPACTION_STEPS):
            if not await _run_throttled(self._store.transact(compact)):
                return

    async def _purge_audit_events(self, before: datetime) -> None:
        while await _run_throttled(self._store.transact(lambda tx: tx.audit.delete_expired(before, PURGE_BATCH_ROWS))):
            pass

    async def _load_policy(self) -> RetentionPolicy:
        return self._get_policy(get_setting_values(await self._store.read(lambda tx: tx.configuration.list_all())))

    async def _purge_definitions(self, epochs: Mapping[int, int], retention: timedelta) -> int:
        """Delete definitions that have no runs, once an hour. One scheduler does this for all shards.

        Schedulers cache for `DIGEST_CACHE_TTL` that a definition is stored. Deleting is therefore safe only if runs are
        kept for longer than that, so that a cached definition still has its run.
        """
        now_s = asyncio.get_running_loop().time()
        if _FIRST_SHARD not in epochs or retention < 2 * DIGEST_CACHE_TTL or now_s < self._next_definition_purge_s:
            return 0
        self._next_definition_purge_s = now_s + _DEFINITION_PURGE_INTERVAL_S
        deleted = 0
        while dropped := await self._delete_unused_definitions():
            deleted += dropped
            await asyncio.sleep(_MIN_PAUSE_S)
        return deleted

    async def _delete_unused_definitions(self) -> int:
        unused = await self._store.read(lambda tx: tx.retention.list_unused_definitions(PURGE_BATCH_ROWS))
        return await self._store.transact(lambda tx: tx.retention.delete_definitions(unused)) if unused else 0

    async def _purge_batch(self, shard: int, epoch: int, before: datetime) -> int:
        rows = await self._store.read(lambda tx: tx.retention.find_expired_rows(shard, before, PURGE_BATCH_ROWS))
        if rows:
            await self._store.transact(lambda tx: _delete_rows(tx, {shard: epoch}, rows, before))
        return len(rows)


async def _run_throttled(step: Awaitable[int]) -> int:
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    if number := await step:
        await asyncio.sleep(max(_MIN_PAUSE_S, _PAUSE_FACTOR * (loop.time() - started_s)))
    return number


def _delete_rows(tx: Transaction, epochs: Mapping[int, int], rows: Sequence[ExpiredRow], before: datetime) -> None:
    tx.shards.fence(epochs)
    tx.retention.delete_rows(rows, before)
