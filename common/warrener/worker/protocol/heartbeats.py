"""Heartbeats, which show that a worker is alive, list its attempts, and request extensions of their leases.

Heartbeats also report task queues that have been deleted from the broker. They repeat this for a while, for the benefit
of schedulers that are currently down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Literal

from cachetools import FIFOCache

from warrener.core.concurrency import wait_for_event
from warrener.messages.base import AttemptScopedModel
from warrener.messages.dispatches import LeaseExtension, SchedulerReplyToWorker
from warrener.messages.heartbeats import (
    MAX_ENDED_INSTANCES,
    MAX_LISTED_DRIVERS,
    DeletedQueueNotice,
    DiskReport,
    EndedWorkerInstance,
    Heartbeat,
    HeartbeatAttempt,
)
from warrener.messages.usage_and_progress import estimate_status_bytes
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import DriverKeepingExecutor
from warrener.worker.host.site_inventory import SiteInventory
from warrener.worker.host.slot_limiter import SlotLimiter
from warrener.worker.instance_context import WorkerDependencies, WorkerInstanceContext
from warrener.worker.models import MAX_INITIAL_SEQUENCE, to_held_attempt, to_progress_report
from warrener.worker.persistence.restart_history import ENDED_INSTANCE_ANNOUNCEMENTS, WorkerRestartHistory
from warrener.worker.protocol.leases import AttemptLeaseTracker
from warrener.worker.protocol.reports import SpooledReportSender
from warrener.worker.slots import SlotAllocator

_LOST_QUEUE_REPORT_WINDOW_S = 40.0


MAX_INTERVAL_S = 10.0
"""The maximum heartbeat interval, however long the leases are. Schedulers give a silent worker less work."""

MAX_ATTEMPTS_PER_HEARTBEAT = 3000
"""The maximum number of attempts in one heartbeat. Receivers limit the total size."""
_ATTEMPT_BYTES = 132
"""The maximum size of an attempt in a heartbeat, without its progress and job."""
_MIN_NEWS_INTERVAL_S = 0.5
_NEWS_INTERVAL_PER_ATTEMPT_S = 0.005
"""Every heartbeat lists all attempts, so a worker with many of them reports their changes less often."""
_MAX_TRACKED_HEARTBEATS = 1000
_RETRY_S = 2.0


class HeartbeatSender:
    """Sends the heartbeats of one worker instance. `lease_s` is the lease duration from the settings."""

    def __init__(
        self,
        instance: WorkerInstanceContext,
        dependencies: WorkerDependencies,
        *,
        leases: AttemptLeaseTracker,
        history: WorkerRestartHistory,
        slots: SlotAllocator,
        slot_limiter: SlotLimiter,
        spooled_reports: SpooledReportSender,
        drivers: DriverKeepingExecutor | None,
        lease_s: float,
    ) -> None:
        self._instance = instance
        self._dependencies = dependencies
        self._lease_s = lease_s
        self._leases = leases
        self._history = history
        self._spooled_reports = spooled_reports
        self._drivers = drivers
        self._slots = slots
        self._slot_limiter = slot_limiter
        self.digest = dependencies.attributes.digest
        self.member = instance.identity.member
        """The name of the local gossip agent, once it is known. It may change."""
        self.site_dir_id = ""
        """The ID of the site directory, once it is known."""
        self.disks: list[DiskReport] = []
        """The latest measurements of the disks that the worker writes to."""

        self.state: Literal["up", "draining", "leaving"] = "up"
        self.is_consuming: Callable[[], bool] = lambda: False
        self.recovery_complete = False
        """Whether all attempts of earlier instances were recovered. If so, every unlisted attempt has stopped."""
        self._include_attributes = True
        self._site_inventory = SiteInventory(None, {})
        self._queues_lost_s: dict[str, float] = {}
        """When each task queue was last found to be missing from the broker."""
        self._seq = instance.rng.randrange(MAX_INITIAL_SEQUENCE)  # Random, so that other clients cannot guess it.
        self._announcement_count = 0
        """The number of heartbeats that have announced the earlier instances."""
        self._sent_s: FIFOCache[int, float] = FIFOCache(_MAX_TRACKED_HEARTBEATS)
        self._last_s = float("-inf")
        self._due_now = False

    def set_member(self, member: str | None) -> None:
        """Set the name of the local gossip agent."""
        self.member = member

    def set_site_inventory(self, inventory: SiteInventory) -> None:
        """Update the site inventory, and send a heartbeat immediately if the cache contents have changed."""
        before, self._site_inventory = self._site_inventory, inventory
        if before.cached != inventory.cached or (before.free_mib is None) != (inventory.free_mib is None):
            self.trigger()

    def handle_extension(self, extension: LeaseExtension) -> None:
        """Apply the lease extension from a scheduler's reply to a heartbeat."""
        sent_s = self._sent_s.get(extension.seq)
        if sent_s is not None:
            self._leases.extend(extension, sent_s)

    def find_send_time_s(self, seq: int) -> float | None:
        """Return when this instance has sent the heartbeat with a number, if it has."""
        return self._sent_s.get(seq)

    def is_authentic(self, reply: SchedulerReplyToWorker) -> bool:
        """Return whether a reply really comes from a scheduler.

        It must quote the sequence number of a heartbeat, which only schedulers can know.
        """
        return reply.last_heartbeat_seq in self._sent_s or any(
            extension.seq in self._sent_s for extension in reply.extensions
        )

    def report_lost_queue(self, task_queue: str) -> None:
        """Notify the schedulers immediately that a task queue has been deleted."""
        self._queues_lost_s[task_queue] = self._instance.clock.uptime_s()
        self.trigger()

    def trigger(self) -> None:
        self._due_now = True
        self._leases.shortened.set()

    def trigger_with_attributes(self) -> None:
        """Send a heartbeat now, including the host attributes."""
        self._include_attributes = True
        self.trigger()

    async def run(self) -> None:
        """Send heartbeats until cancelled: at the start, every third of the shortest lease, and when triggered."""
        while True:
            self._due_now = False
            arrived = await self.send_heartbeat()
            pause_s = self._get_interval_s()
            await self._wait_until_due(pause_s if arrived else min(pause_s, _RETRY_S))

    async def send_heartbeat(self) -> bool:
        self._last_s = self._instance.clock.uptime_s()
        self._leases.has_news = False
        attempts = self._list_held_attempts()
        batches = list(_split_into_batches(attempts))
        ended = self._history.list_ended(leaving=self.state == "leaving") if self.recovery_complete else []
        # A scheduler considers an ended instance's attempts lost unless the same heartbeat lists them.
        still_running = batches.pop() if ended and len(batches) == 1 else self._filter_by_instances(ended, attempts)
        if len(still_running) > MAX_ATTEMPTS_PER_HEARTBEAT:
            ended = []
        arrived = True
        for first in range(0, len(ended), MAX_ENDED_INSTANCES):
            arrived = (
                await self._send(still_running, ended[first : first + MAX_ENDED_INSTANCES], total=len(attempts))
                and arrived
            )
        for batch in batches:
            arrived = await self._send(batch, [], total=len(attempts)) and arrived
        self._announcement_count += bool(ended)
        if ended and self._announcement_count >= ENDED_INSTANCE_ANNOUNCEMENTS:
            await self._history.delete_previous()
        return arrived

    def _filter_by_instances(
        self, instances: Sequence[EndedWorkerInstance], attempts: Sequence[HeartbeatAttempt]
    ) -> list[HeartbeatAttempt]:
        """Return the attempts that were granted to these instances, without their progress and job."""
        instance_ids = {instance.instance_id for instance in instances}
        current_id = self._instance.identity.instance_id
        return [
            held.model_copy(update={"progress": None, "job": None})
            for held in attempts
            if (held.instance_id or current_id) in instance_ids
        ]

    async def _send(self, attempts: list[HeartbeatAttempt], ended: list[EndedWorkerInstance], *, total: int) -> bool:
        self._seq += 1
        self._sent_s[self._seq] = self._instance.clock.uptime_s()
        identity = self._instance.identity
        include_attributes = self._include_attributes
        failover = self._dependencies.failover
        body = Heartbeat(
            worker=identity.name,
            instance_id=identity.instance_id,
            seq=self._seq,
            task_kind=identity.kind,
            apps=list(identity.apps),
            site=identity.site.name,
            host=identity.host,
            member=self.member,
            slots=self._slots.count,
            free=max(0, self._slots.available),
            load=max(0.0, self._dependencies.load()),
            withheld=self._slot_limiter.withheld_by_load,
            limit=self._slot_limiter.limit,
            state=self.state,
            attempts=attempts,
            unlisted=total - len(attempts),
            drivers=self._list_drivers(),
            ended_instances=ended,
            digest=self.digest,
            attributes=self._dependencies.attributes if include_attributes else None,
            lost_queues=self._list_lost_queues(),
            accepts_grants=self.state == "up" and self.is_consuming(),
            supports_isolation=identity.kind is TaskKind.CALL,
            detached_jobs=identity.detached_jobs,
            needs_instance_token=identity.detached_jobs and self._history.needs_token,
            standby_hosts=list(failover.get_standby_hosts()) if failover else [],
            site_dir_id=self.site_dir_id,
            dedicated=list(identity.dedicated),
            cached=self._site_inventory.cached,
            disk_free_mib=self._site_inventory.free_mib,
            disks=self.disks,
        )
        try:
            async with asyncio.timeout(self._get_interval_s()):
                arrived = await self._instance.publisher.send_control("heartbeat", body)
        except TimeoutError:
            return False
        if arrived and include_attributes:
            self._include_attributes = False
        return arrived

    def _list_drivers(self) -> list[AttemptScopedModel]:
        turns = self._drivers.list_drivers() if self._drivers else ()
        if len(turns) > MAX_LISTED_DRIVERS:  # A later heartbeat lists the others.
            turns = self._instance.rng.sample(turns, MAX_LISTED_DRIVERS)
        return [AttemptScopedModel(run=turn.run, n=turn.n, attempt=turn.attempt) for turn in turns]

    def _list_lost_queues(self) -> list[DeletedQueueNotice]:
        now_s = self._instance.clock.uptime_s()
        return [
            DeletedQueueNotice(task_queue=task_queue, ago_s=now_s - lost_s)
            for task_queue, lost_s in self._queues_lost_s.items()
            if now_s - lost_s <= _LOST_QUEUE_REPORT_WINDOW_S
        ]

    def _list_held_attempts(self) -> list[HeartbeatAttempt]:
        """List the attempts that the worker is responsible for: running ones, and those with unconfirmed results."""
        listed = {held.ref: held for held in self._spooled_reports.iter_held_attempts()}
        for attempt in self._leases.held.values():
            assignment = attempt.assignment
            held = to_held_attempt(attempt.ref, assignment.token, assignment.instance_id, self._instance.identity)
            if assignment.progress is not None or assignment.job is not None:
                held = held.model_copy(
                    update={"progress": to_progress_report(assignment.progress), "job": assignment.job}
                )
            if assignment.inputs is not None:
                held = held.model_copy(update={"input_digest": assignment.inputs.digest})
            listed[attempt.ref] = held
        return list(listed.values())

    async def _wait_until_due(self, pause_s: float) -> None:
        deadline_s = self._last_s + pause_s
        while not self._due_now:
            if self._leases.has_news:
                news_s = max(_MIN_NEWS_INTERVAL_S, _NEWS_INTERVAL_PER_ATTEMPT_S * len(self._leases.held))
                deadline_s = min(deadline_s, self._last_s + news_s)
            remaining_s = min(deadline_s, self._last_s + self._get_interval_s()) - self._instance.clock.uptime_s()
            if remaining_s <= 0:
                return
            self._leases.shortened.clear()
            await wait_for_event(self._leases.shortened, max(remaining_s, 0.001))

    def _get_interval_s(self) -> float:
        return max(0.1, min(self._leases.get_shortest_lease_s() / 3, self._lease_s / 3, MAX_INTERVAL_S))


def _split_into_batches(attempts: list[HeartbeatAttempt]) -> Iterator[list[HeartbeatAttempt]]:
    """Split attempts into lists that each fit into one heartbeat. At least one list is yielded, even if it is empty.

    The lists are shorter if the attempts include progress.
    """
    batch: list[HeartbeatAttempt] = []
    batch_bytes = 0
    for held in attempts:
        size_bytes = _ATTEMPT_BYTES + estimate_status_bytes(held.progress, held.job)
        if batch and batch_bytes + size_bytes > MAX_ATTEMPTS_PER_HEARTBEAT * _ATTEMPT_BYTES:
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(held)
        batch_bytes += size_bytes
    yield batch
