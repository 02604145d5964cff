"""Failover between workers on different hosts that have the same name and manage the same target.

One worker is active, and the others are standbys. A standby connects only to the target, where it watches the active
worker's record. That record contains everything needed to take over, including the tokens of earlier worker instances,
which schedulers require as proof.

The active worker updates a lease record on the target every sixth of the lease. A standby takes over after six
consecutive polls have found the record unchanged, each a sixth of the lease after the previous response. The active
worker talks to the schedulers for only two thirds of the lease after the start of its last successful update.

The active worker is therefore silent before a standby takes over, however slow the target is, and no clocks are
compared. If an update arrives at the last moment, the standby waits for the full period again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
from pydantic import Field, ValidationError

from warrener.core.clock import Clock
from warrener.core.concurrency import unwrap_single_error
from warrener.core.errors import FencedError
from warrener.core.system.host import get_pid_namespace
from warrener.formats.field_types import MAX_SHORT_STRING_LENGTH
from warrener.messages.base import MessageModel
from warrener.messages.heartbeats import MAX_ENDED_INSTANCES, MAX_STANDBY_HOSTS, EndedWorkerInstance
from warrener.model.ids import InstanceId
from warrener.targets.base import FailoverHeartbeatRecord, FailoverStore
from warrener.targets.processes import ProcessIdentity, get_current_process, is_alive
from warrener.worker.persistence.spool import WorkerStorage

_RELEASE_TIMEOUT_S = 3.0
_MAX_LEASE_FACTOR = 10
"""Another worker's lease is capped at this multiple of our own, because a job could have forged an endless one."""

log = structlog.get_logger("warrener.worker")


_POLLS_PER_LEASE: Final = 6


def get_poll_interval_s(lease_s: float) -> float:
    """Return how often the active worker renews its failover lease, which is also how often a standby checks it."""
    return lease_s / _POLLS_PER_LEASE


def get_active_period_s(lease_s: float) -> float:
    """Return how long a worker may keep acting as the active one after it began its last successful lease renewal."""
    return lease_s * 2 / 3


@dataclass(frozen=True, slots=True)
class ActiveWorkerDeathDetector:
    """Lets a standby worker detect that the active worker is dead, by counting polls that find its record unchanged."""

    last_record: object = None
    unchanged_polls: int = 0

    def observe(self, record: object) -> ActiveWorkerDeathDetector:
        """Return the detector's state after another poll has returned `record`."""
        return ActiveWorkerDeathDetector(record, self.unchanged_polls + 1 if record == self.last_record else 0)

    @property
    def is_expired(self) -> bool:
        """Whether the record has been unchanged for so long that the active worker counts as dead."""
        return self.unchanged_polls >= _POLLS_PER_LEASE


class WorkerFailoverLeaseRecord(MessageModel):
    """The record that the active worker keeps rewriting at the target, to show its standbys that it is alive.

    `token` is its fencing token, and `count` grows with every write.
    """

    token: int = 0
    count: int = 0
    host: str = Field(default="", max_length=1000)
    lease_s: float = Field(default=30.0, gt=0, lt=1e6)
    process: tuple[int, str, str] = (0, "", "")
    pid_namespace: int = 0
    """The PID namespace to which the PID in `process` belongs."""
    released: bool = False
    """Whether the worker has shut down cleanly."""
    instances: list[EndedWorkerInstance] = Field(default_factory=list, max_length=MAX_ENDED_INSTANCES)
    """The tokens of this worker instance, and of earlier ones whose end the schedulers may not know about."""

    @classmethod
    def parse(cls, text: str) -> WorkerFailoverLeaseRecord:
        """Parse the record from JSON. A corrupt one gets the fencing token -1, which matches no worker."""
        try:
            return cls.model_validate_json(text)
        except ValidationError:
            return cls(token=-1)

    @property
    def has_exited(self) -> bool:
        """Whether the worker has certainly exited: it shut down cleanly, or its process on this host is gone."""
        process = ProcessIdentity(*self.process)
        is_local = self.pid_namespace == get_pid_namespace() and process.boot_id == get_current_process().boot_id
        return self.released or (is_local and not is_alive(process))


class WorkerFailoverCoordinator:
    """Makes this worker the only active one among the workers with its name, by holding a lease at their target."""

    def __init__(self, store: FailoverStore, clock: Clock, *, name: str, host: str, lease_s: float) -> None:
        self._store = store
        self._clock = clock
        self._name = name
        self._record = WorkerFailoverLeaseRecord(
            host=host, lease_s=lease_s, process=tuple(get_current_process()), pid_namespace=get_pid_namespace()
        )
        self._renewed_at_s = float("-inf")
        self._lock = asyncio.Lock()
        self._standby_hosts: Sequence[str] = ()

    def has_valid_lease(self) -> bool:
        """Return whether the lease was renewed recently enough that no other worker can have taken over."""
        return self._clock.uptime_s() - self._renewed_at_s < get_active_period_s(self._record.lease_s)

    def get_standby_hosts(self) -> Sequence[str]:
        """Return the hosts of the standby workers."""
        return self._standby_hosts

    def create_spool(self, directory: Path) -> WorkerStorage:
        """Return the worker's local storage, extended to also save the identity proofs of its processes at the target.

        A standby on another host needs these proofs to tell the schedulers that this process has ended.
        """
        return _FailoverReportSpool(directory, self)

    @asynccontextmanager
    async def hold_active_role(self, on_lost: Callable[[], object] = lambda: None) -> AsyncIterator[None]:
        """Wait as a standby until the active role is free, and then hold it until the context exits.

        Raises:
            FencedError: If another worker takes over. `on_lost` is called and the body is cancelled first.
        """
        await self._wait_as_standby()
        with unwrap_single_error():
            async with asyncio.TaskGroup() as tasks:
                renewal = tasks.create_task(self._renew_periodically(on_lost))
                try:
                    yield
                finally:
                    renewal.cancel()
                    await self._release()

    async def _wait_as_standby(self) -> None:
        """Wait until the active role is free, and acquire it."""
        silence = ActiveWorkerDeathDetector()
        logged_host = ""
        while True:
            try:
                active_record = await self._store.read_active_record(self._record.host)
                record = WorkerFailoverLeaseRecord.parse(active_record.payload)
                lease_s = min(record.lease_s, _MAX_LEASE_FACTOR * self._record.lease_s)
                is_gone = not active_record.token or (record.token == active_record.token and record.has_exited)
                silence = silence.observe((active_record.token, active_record.payload))
                if (is_gone or silence.is_expired) and await self._store.acquire(active_record.token + 1):
                    break
            except OSError as error:
                log.warning("cannot read the failover lease at the target", worker=self._name, error=str(error))
                await asyncio.sleep(get_poll_interval_s(self._record.lease_s))
                continue
            if record.host != logged_host:
                log.info(
                    "another worker with this name is active, waiting as standby",
                    worker=self._name,
                    active_host=record.host,
                )
                logged_host = record.host
            await asyncio.sleep(get_poll_interval_s(lease_s))
        if logged_host:
            log.warning(
                "taking over jobs from the previously active worker", worker=self._name, previous_host=logged_host
            )
        if not is_gone and await self._has_changed(active_record):
            await asyncio.sleep(get_active_period_s(lease_s))
        self._record = self._record.model_copy(update={"token": active_record.token + 1, "instances": record.instances})

    async def _has_changed(self, active_record: FailoverHeartbeatRecord) -> bool:
        """Return whether the previous active worker wrote its record again just before the takeover."""
        try:
            return (await self._store.read_active_record("")).payload != active_record.payload
        except OSError:
            return True

    async def _renew_periodically(self, on_lost: Callable[[], object]) -> None:
        while True:
            try:
                await self._renew()
            except FencedError:
                self._renewed_at_s = float("-inf")
                on_lost()
                raise FencedError(
                    f"another worker named {self._name} has taken over this worker's jobs because this worker "
                    "stopped renewing its lease. Exiting; restart it to run it as a standby"
                ) from None
            except OSError as error:
                log.warning("cannot renew the failover lease at the target", worker=self._name, error=str(error))
            await asyncio.sleep(get_poll_interval_s(self._record.lease_s))

    async def _renew(self) -> None:
        async with self._lock:
            self._record = self._record.model_copy(update={"count": self._record.count + 1})
            started_s = self._clock.uptime_s()
            hosts = await self._store.write_active_record(self._record.model_dump_json())
            # The names are validated, because a job could have written anything there.
            others = (host for host in hosts if host != self._record.host)
            self._standby_hosts = [
                host for host in others if host.isprintable() and len(host) <= MAX_SHORT_STRING_LENGTH
            ][:MAX_STANDBY_HOSTS]
            self._renewed_at_s = started_s

    async def _release(self) -> None:
        """Give up the active role by recording a clean shutdown, so that a standby can take over immediately."""
        self._record = self._record.model_copy(update={"released": True})
        with suppress(TimeoutError, OSError, FencedError):
            async with asyncio.timeout(_RELEASE_TIMEOUT_S):
                await self._renew()

    def list_instances(self) -> Sequence[EndedWorkerInstance]:
        """Return the identity proofs of this worker's earlier processes, as stored in the record at the target."""
        return self._record.instances

    async def save_instance(self, instance: EndedWorkerInstance) -> None:
        """Store a worker process's identity proof at the target, so that its successor can prove that it has ended."""
        others = [saved for saved in self._record.instances if saved.instance_id != instance.instance_id]
        self._record = self._record.model_copy(update={"instances": [*others, instance][-MAX_ENDED_INSTANCES:]})
        await self._renew()

    def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        """Remove the identity proofs of these worker processes from the record.

        The next lease renewal writes the change.
        """
        others = [saved for saved in self._record.instances if saved.instance_id not in instance_ids]
        self._record = self._record.model_copy(update={"instances": others})


class _FailoverReportSpool(WorkerStorage):
    def __init__(self, directory: Path, failover: WorkerFailoverCoordinator) -> None:
        super().__init__(directory)
        self._failover = failover

    async def list_instances(self) -> Sequence[EndedWorkerInstance]:
        found = {
            instance.instance_id: instance
            for instance in (*self._failover.list_instances(), *await super().list_instances())
        }
        return list(found.values())

    async def save_instance(self, instance: EndedWorkerInstance) -> None:
        await super().save_instance(instance)
        with suppress(FencedError):  # The renewal loop notices the takeover soon.
            await self._failover.save_instance(instance)

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        await super().delete_instances(instance_ids)
        self._failover.delete_instances(instance_ids)
