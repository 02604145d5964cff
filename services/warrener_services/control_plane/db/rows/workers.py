"""Row types for workers and their crashes.

The `workers` table lists the workers for everyone except the schedulers, which dispatch from their own in-memory
registries. One of them copies its registry into the table, so a row only says what was true at `last_heartbeat_at`.
Check `WorkerRow.is_silent` before believing that a worker is running.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal, NamedTuple

from warrener.formats.field_types import CpuLoad
from warrener.messages.heartbeats import HEARTBEAT_TTL, GossipAttributes, Heartbeat, HostAttributes
from warrener.model.ids import InstanceId, RunId, TaskRef, WorkerName
from warrener.model.pools import get_worker_pool, qualify_name
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import TaskQueue, get_kind_queues

WORKER_TABLE_SHARD = 0
"""The shard whose leader writes the table."""
WORKER_RETENTION = timedelta(hours=1)
"""How long a worker stays listed after its last heartbeat."""
MAX_CACHED_WORKERS = 10_000
"""The number of workers that readers keep in parsed form. With the default `max_workers`, the table has no more."""
_MAX_HOST_CHARS = 160


def get_qualified_host(heartbeat: Heartbeat) -> str:
    """Return the host of a heartbeat, qualified by its pool. A very long name is shortened to leave room for that."""
    return qualify_name(get_worker_pool(heartbeat.worker), heartbeat.host[:_MAX_HOST_CHARS])


class WorkerRow(NamedTuple):
    """A worker as of its latest heartbeat. Fields that are not described here are copied from `Heartbeat`.

    Lists, mappings and attributes are stored as JSON.

    Attributes:
        host: The name of the host, which is `HOST@POOL` in a named pool.
        state: That of the heartbeat, or `silent` if the scheduler has since found the worker or its host to be lost.
        attempts: The number of attempts that the worker holds.
        attributes: The host attributes, or None if the worker has not sent them yet.
        speed: The measured speed of the worker's host, where 1 is the average.
        last_heartbeat_at: When the scheduler received the heartbeat, on the database's clock.
        gossip_attributes: What Serf says about the host of `member`, or None if Serf has not reported that member.
        gossip_load: The load per core according to Serf, or None if Serf has no recent figure.
        drivers: The number of workflow functions whose process the worker keeps between their turns.
    """

    name: WorkerName
    instance_id: InstanceId
    kind: TaskKind
    apps: Sequence[str]
    site: str
    host: str
    member: str | None
    state: Literal["up", "draining", "leaving", "disconnected", "silent"]
    target_error: str
    slots: int
    free: int
    withheld: int
    slot_limit: int | None
    attempts: int
    load: CpuLoad
    speed: CpuLoad
    disk_free_mib: int | None
    detached_jobs: bool
    attributes: HostAttributes | None
    dedicated: Sequence[str]
    standby_hosts: Sequence[str]
    cached: Mapping[str, int]
    last_heartbeat_at: datetime
    site_dir_id: str = ""
    gossip_attributes: GossipAttributes | None = None
    gossip_load: CpuLoad | None = None
    drivers: int = 0

    @classmethod
    def from_heartbeat(
        cls, heartbeat: Heartbeat, now: datetime, attributes: HostAttributes | None = None, speed: float = 1.0
    ) -> WorkerRow:
        """Build a row from a heartbeat. `attributes` are used if the heartbeat does not include any."""
        return cls(
            name=heartbeat.worker,
            instance_id=heartbeat.instance_id,
            kind=heartbeat.task_kind,
            apps=heartbeat.apps,
            site=heartbeat.site,
            host=get_qualified_host(heartbeat),
            member=heartbeat.member,
            state=heartbeat.state,
            target_error=heartbeat.target_error,
            slots=heartbeat.slots,
            free=heartbeat.free,
            withheld=heartbeat.withheld,
            slot_limit=heartbeat.limit,
            attempts=heartbeat.attempt_count,
            load=heartbeat.load,
            speed=speed,
            disk_free_mib=heartbeat.disk_free_mib,
            detached_jobs=heartbeat.detached_jobs,
            attributes=heartbeat.attributes or attributes,
            dedicated=heartbeat.dedicated,
            standby_hosts=heartbeat.standby_hosts,
            cached=heartbeat.cached,
            last_heartbeat_at=now,
            site_dir_id=heartbeat.site_dir_id,
            drivers=len(heartbeat.drivers),
        )

    @property
    def pool(self) -> str:
        """The worker's pool."""
        return get_worker_pool(self.name)

    @property
    def host_load(self) -> float:
        """The load per core that placement uses: that from Serf if there is one, and otherwise the heartbeat's."""
        return self.load if self.gossip_load is None else self.gossip_load

    @property
    def task_queues(self) -> tuple[TaskQueue, ...]:
        """The task queues that the worker serves."""
        return get_kind_queues(self.kind, self.apps)

    def is_at(self, location: SiteLocation | None) -> bool:
        """Return whether the worker uses the site and the directory to which a run is pinned."""
        return location is not None and self.site == location.site and self.site_dir_id.endswith(location.directory)

    def is_silent(self, now: datetime) -> bool:
        """Return whether the worker is lost, or its last heartbeat is too old for it to count as running.

        A heartbeat far in the future counts as too old, because it was written before the clock was set back.
        """
        return self.state == "silent" or abs(now - self.last_heartbeat_at) > HEARTBEAT_TTL

    def is_responsive(self, now: datetime) -> bool:
        """Return whether the worker can be expected to answer a request."""
        return self.state in ("up", "draining") and not self.is_silent(now)


@dataclass(frozen=True, slots=True)
class WorkerCrashRow:
    """A record that a worker instance died while it held an attempt."""

    run: RunId
    n: int
    attempt: int
    shard: int
    worker: WorkerName
    instance_id: InstanceId

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)
