"""Schedulers: leases, shards, and how long old rows stay in the store."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Literal

from pydantic import Field, field_validator

from warrener.rules.retries import LeaseDuration, PositiveDuration
from warrener.settings.common import CommonSettings
from warrener.settings.texts import KeptFor, OptionalPath


class SchedulerSettings(CommonSettings):
    """Schedulers: leases, shards, and how long old rows stay in the store."""

    shards: int = Field(default=64, ge=1, le=1024)
    """Fixed when the deployment is made. More: finer spreading over schedulers, more queues."""
    shard_lease: PositiveDuration = timedelta(seconds=6)
    """How long a silent scheduler keeps its shards. Longer: outlives longer pauses; its runs wait as long.

    Read at the start: a scheduler that expects less than another allows itself would take its shards from it.
    """
    lease: LeaseDuration = timedelta(seconds=30)
    """How long an attempt may go without a heartbeat, unless its task says otherwise.

    Longer: attempts outlive longer outages; the work of a dead worker waits as long.

    Read at the start: schedulers and workers must reckon with the same lease, or work that runs is taken for lost.
    """
    order_timeout: PositiveDuration = timedelta(seconds=60)
    """How long an order may lie unclaimed before it is sent again. Longer: fewer are sent twice; a lost one waits."""
    site_lost_after: PositiveDuration = timedelta(minutes=15)
    """How long all workers of a site may be silent before `on_site_lost` applies. Longer: outlives longer repairs."""
    elastic: OptionalPath = None
    """The file of rules by which `warrener serve elastic` starts and stops workers."""
    keep_runs: KeptFor = None
    """How long finished runs stay in the store, with their keys, or `forever`. Longer: a larger database."""
    old_runs: Literal["archive", "purge"] = "archive"
    """Whether finished runs then go into files of the archive, or away."""
    archive: OptionalPath = None
    """The folder of the archive, on each scheduler's host; default `<state>/archive`."""
    keep_archive: KeptFor = None
    """How long a file of the archive is kept after the last run came into it, or `forever`. Longer: more disk."""
    keep_evidence: PositiveDuration = timedelta(days=90)
    """How long parked messages are kept, and reports that were not applied. Longer: a larger database."""

    @field_validator("order_timeout")
    @classmethod
    def _leaves_time_for_a_claim(cls, value: timedelta) -> timedelta:
        if value < timedelta(seconds=1):
            raise ValueError("must be 1s or more, or orders expire before a worker can claim them")
        return value

    @field_validator("site_lost_after")
    @classmethod
    def _outlasts_heartbeats(cls, value: timedelta) -> timedelta:
        if value < timedelta(seconds=30):
            raise ValueError("must be 30s or more, or a site is lost between two heartbeats")
        return value

    @property
    def archive_folder(self) -> Path:
        return self.archive or self.state / "archive"
