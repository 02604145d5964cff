"""A harness with several schedulers that share one store, and fake workers that run jobs in simulated time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Any

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from warrener.api.tasks import TaskExplanationView
from warrener.broker.base import Message
from warrener.core.errors import FailureCause, FencedError
from warrener.formats.json_utils import dump_json
from warrener.messages.base import MessageBody
from warrener.messages.control import SchedulerDemand, SchedulerWakeupMessage
from warrener.messages.dispatches import ClaimGrant, Dispatch
from warrener.messages.heartbeats import HostAttributes
from warrener.messages.reports import AttemptOutcome, ReportBatch
from warrener.messages.submissions import RunSubmission, SubmissionResult, SubmitMessage
from warrener.model.ids import RunId, get_run_shard
from warrener.model.pools import get_worker_pool, split_name
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.limits import StartRateLimit
from warrener.workflows.scheduling_policy import parse_scheduling_policy
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow
from warrener_services.control_plane.db.rows.limits import LimitRow
from warrener_services.control_plane.db.rows.pools import PoolRow
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.gateway.routes.tasks import explain_task
from warrener_services.scheduler.loop.limit_allocator import inherit_allocations


def sleep_job(
    seconds: float, *, fails: bool = False, resources: Mapping[str, Any] | None = None, **fields: Any
) -> dict[str, Any]:
    """Build the definition of a job that takes `seconds` of simulated time."""
    resource_fields = {} if resources is None else {"resources": resources}
    return {"argv": ["fail" if fails else "sleep", str(seconds)], **resource_fields, **fields}


def sleep_jobs(number: int, seconds: float, **fields: Any) -> dict[str, Any]:
    return {f"t{n}": sleep_job(seconds, **fields) for n in range(number)}


@dataclass
class StartedAttempt:
    """An attempt that a worker has started."""

    dispatch: Dispatch
    grant: ClaimGrant
    worker: str
    at_s: float
    ends_s: float


class PeerScheduler(SchedulerHarness):
    """One of the schedulers in a `ClusterHarness`."""

    def __init__(self, cluster: ClusterHarness, name: str, first: SchedulerHarness | None) -> None:
        self.cluster, self.name, self._first = cluster, name, first
        super().__init__(seed=cluster.rng.getrandbits(32))

    def acquire_shards(self, only: Collection[int] = ()) -> None:
        """Acquire the shards in `only` in addition to those already held, and reload the scheduler state."""
        self.store = (self._first or self).store
        self.demands = (self._first or self).demands
        peers = self.engine.state.peers
        peers.name, peers.others = self.name, {*self.cluster.names} - {self.name}

        def take(tx: Transaction) -> dict[int, int]:
            new = [row for row in tx.shards.list_all() if row.shard in only and row.leader != self.name]
            inherit_allocations(tx, self.name, tx.shards.acquire(new, self.name) if new else ())
            return {row.shard: row.epoch for row in tx.shards.list_all() if row.leader == self.name}

        self.epochs = self.transact_quietly(take)
        self.transact_quietly(lambda tx: self.engine.load(tx, self.epochs, self.now))

    def announce_write(self) -> None:
        for scheduler in self.cluster.schedulers:
            SchedulerHarness.announce_write(scheduler)

    def _publish(self, message: Message) -> None:
        super()._publish(message)
        if message.kind == SchedulerWakeupMessage.KIND:
            self.announce_write()
        self.cluster.queued += [(message.routing_key, dispatch) for dispatch in self.dispatches]
        self.dispatches.clear()
        for hint in self.hints:
            for other in self.cluster.schedulers if isinstance(hint, SchedulerDemand) else ():
                other.engine.state.peers.record_demand(hint, self.now)
        self.hints.clear()


class ClusterHarness:
    """Several schedulers and their workers. `starts` records every attempt that was started."""

    def __init__(self, schedulers: int = 1, *, seed: int = 1, step_s: float = 1.0, **policy: Any) -> None:
        self.rng, self.step_s, self.now_s = Random(seed), step_s, 0.0
        self.names = [f"scheduler-{n}" for n in range(schedulers)]
        self.schedulers: list[PeerScheduler] = []
        self.workers: dict[str, FakeWorker] = {}
        self.heartbeat_fields: dict[str, dict[str, Any]] = {}
        self.slowness: dict[str, float] = {}
        self.stalled: set[str] = set()
        """The workers that send heartbeats, but take no dispatches."""
        self.queued: list[tuple[str, Dispatch]] = []
        self.running: list[StartedAttempt] = []
        self.starts: list[StartedAttempt] = []
        self._last_heartbeat_s = 0.0
        for n, name in enumerate(self.names):
            self.schedulers.append(PeerScheduler(self, name, self.schedulers[0] if n else None))
            self.schedulers[n].workers = self.workers
            self.schedulers[n].acquire_shards(range(n, 4, schedulers))
        self.first_scheduler = self.schedulers[0]
        if policy:
            self.apply_policy(**policy)

    def apply_policy(self, **policy: Any) -> None:
        """Store a scheduling policy as the gateway would."""
        version = self.first_scheduler.transact(lambda tx: tx.scheduling.get_version()) + 1
        self.first_scheduler.transact(
            lambda tx: tx.scheduling.add(ConfigFileRow(version, dump_json(policy), "anna", self.first_scheduler.now))
        )
        for name, maximum in parse_scheduling_policy(policy).quota_limits.items():
            self.set_limit(name, maximum)
        self.run_for(1)

    def set_pool(self, name: str, *projects: str, is_revoked: bool = False, is_confined: bool = False) -> None:
        """Store a worker pool that serves these projects, and let the schedulers see it."""
        row = PoolRow(
            name, projects, requires_containers=is_confined, revoked_at=self.first_scheduler.now if is_revoked else None
        )
        self.first_scheduler.transact(lambda tx: tx.pools.save(row))
        self.run_for(2)

    def set_limit(self, name: str, maximum: int = 1_000_000, rate: StartRateLimit | None = None) -> None:
        self.first_scheduler.transact(
            lambda tx: tx.limits.set(LimitRow(name, maximum, "anna", "", self.first_scheduler.now, rate))
        )

    def add_worker(
        self,
        name: str,
        slots: int = 4,
        *,
        site: str = "local",
        attribute_fields: Mapping[str, Any] | None = None,
        **heartbeat_fields: Any,
    ) -> None:
        """Start a job worker with the given host attributes and extra heartbeat fields."""
        self.workers[name] = FakeWorker(name, TaskKind.JOB, slots=slots, site=site)
        attributes = HostAttributes(**{"cores": 8, "memory_mib": 16_384, **(attribute_fields or {})})
        self.heartbeat_fields[name] = {"attributes": attributes, "digest": attributes.digest, **heartbeat_fields}
        self.send_heartbeats()

    def kill(self, name: str) -> None:
        del self.workers[name]
        self.running = [attempt for attempt in self.running if attempt.worker != name]

    def send_heartbeats(self) -> None:
        self._last_heartbeat_s = self.now_s
        heartbeats = [
            worker.heartbeat(
                *(attempt.grant for attempt in self.running if attempt.worker == name), **self.heartbeat_fields[name]
            )
            for name, worker in self.workers.items()
        ]
        for harness in self.schedulers:
            self.deliver(harness, *heartbeats)

    def try_submit(
        self, tasks: Mapping[str, Any], owner: str = "me", top: Mapping[str, Any] | None = None, **request_fields: Any
    ) -> SubmissionResult:
        request = RunSubmission(**{"key": str(self.rng.getrandbits(64)), **request_fields})
        message = SubmitMessage(owner=owner, workflow={"workflow": "w", "tasks": tasks, **(top or {})}, runs=[request])
        for harness in self.schedulers:
            harness.now += timedelta(milliseconds=1)
        try:
            return self.first_scheduler.submit_and_get_reply(message).results[0]
        except FencedError:
            self.first_scheduler.acquire_shards()
            return self.first_scheduler.submit_and_get_reply(message).results[0]

    def submit(
        self, tasks: Mapping[str, Any], owner: str = "me", top: Mapping[str, Any] | None = None, **request_fields: Any
    ) -> RunId:
        result = self.try_submit(tasks, owner, top, **request_fields)
        assert result.run is not None, result.problems
        return result.run

    def send_command(self, run: RunId, action: Any, **detail: Any) -> None:
        commands = [NewRunCommand(run, action, self.first_scheduler.now, detail=dump_json(detail) if detail else None)]
        self.first_scheduler.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=commands))))

    def explain(self, run: RunId, task: str = "a") -> TaskExplanationView:
        """Return what `warrener why` says about a task, once the table of workers is up to date."""
        harness = self.first_scheduler
        harness.transact(lambda tx: tx.workers.save(harness.engine.state.fleet.list_rows()))
        return asyncio.run(explain_task(run, task, harness.gateway))

    def list_starts(self, run: RunId) -> list[StartedAttempt]:
        return [start for start in self.starts if start.dispatch.run == run]

    def run_for(self, seconds: float, until: Callable[[], object] = bool) -> None:
        """Advance the simulated time by `seconds`, stopping early once `until` returns true."""
        ends_s = self.now_s + seconds
        while self.now_s < ends_s and not until():
            self.now_s += self.step_s
            for harness in self.schedulers:
                harness.now += timedelta(seconds=self.step_s)
            self._finish_attempts()
            if self.now_s - self._last_heartbeat_s >= 5:
                self.send_heartbeats()
            self._claim_dispatches()

    def deliver(self, harness: PeerScheduler, *bodies: MessageBody) -> None:
        """Run a tick with these messages, and rebalance the limit allocations between the schedulers.

        If the scheduler has lost shards, it reloads its state and repeats the tick.
        """
        try:
            harness.deliver(*bodies)
            if len(self.schedulers) > 1 and harness.engine.state.limits.caps:
                harness.rebalance_limits()
        except (FencedError, AssertionError):
            before = harness.epochs
            harness.acquire_shards()
            if harness.epochs == before:
                raise
            harness.deliver(*bodies)

    def _finish_attempts(self) -> None:
        stopped = {stop.ref for worker in self.workers.values() for stop in worker.stops}
        finished = [
            attempt for attempt in self.running if attempt.ends_s <= self.now_s or attempt.dispatch.ref in stopped
        ]
        self.running = [attempt for attempt in self.running if all(attempt is not other for other in finished)]
        for harness in self.schedulers:
            self.deliver(
                harness,
                *(self._report(item) for item in finished if get_run_shard(item.dispatch.run) in harness.epochs),
            )

    def _report(self, attempt: StartedAttempt) -> ReportBatch:
        fails = attempt.dispatch.body["argv"][0] == "fail" or attempt.ends_s > self.now_s
        attempt.ends_s = self.now_s
        failure_fields = {"outcome": AttemptOutcome.FAILED, "cause": FailureCause.EXIT, "exit_code": 1} if fails else {}
        return self.workers[attempt.worker].report(attempt.grant, seconds=self.now_s - attempt.at_s, **failure_fields)

    def _claim_dispatches(self) -> None:
        """Make the workers claim the dispatches for which they have free slots, highest priority first."""
        free = {name: worker.slots for name, worker in self.workers.items()}
        for attempt in self.running:
            free[attempt.worker] -= attempt.dispatch.slots
        waiting, self.queued, taken = sorted(self.queued, key=lambda item: -item[1].priority), [], []
        for queue, dispatch in waiting:
            eligible = [
                name
                for name in free
                if name not in self.stalled
                and split_name(queue)[0] == get_worker_pool(name)
                and split_name(queue)[1] in (f"worker.{name}", "dedicated" in self.heartbeat_fields[name] or "job")
            ]
            if eligible := [name for name in eligible if free[name] >= dispatch.slots]:
                taken.append((self.workers[self.rng.choice(eligible)], dispatch))
                free[taken[-1][0].name] -= dispatch.slots
            else:
                self.queued.append((queue, dispatch))
        for harness in self.schedulers:
            if claims := [
                worker.claim(dispatch) for worker, dispatch in taken if get_run_shard(dispatch.run) in harness.epochs
            ]:
                self.deliver(harness, *claims)
        grants = {grant.ref: grant for worker in self.workers.values() for grant in worker.grants}
        for worker, dispatch in taken:
            worker.grants.clear()
            if dispatch.ref in grants:
                seconds = float(dispatch.body["argv"][1]) * self.slowness.get(worker.name, 1)
                self.starts.append(
                    StartedAttempt(dispatch, grants[dispatch.ref], worker.name, self.now_s, self.now_s + seconds)
                )
                self.running.append(self.starts[-1])
