"""Row types for shards and the schedulers that lead them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class ShardLeaseRow:
    """A shard and its lease. `leader` is the name of the leading scheduler, if there is one.

    The leader increments `heartbeat` for as long as it is alive. `at` is the time on the leader's clock at the last
    increment.
    """

    shard: int
    leader: str | None
    epoch: int
    heartbeat: int
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class SchedulerHeartbeatRow:
    """A registered scheduler. Its `heartbeat` counter increases for as long as it is alive."""

    name: str
    instance_id: str
    heartbeat: int
