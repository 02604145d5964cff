"""Run the simulation of one seed: create the services, submit work, inject faults, and check the final state.

Everything that happens is derived from the seed. For a while, the simulator injects random faults. Then the faults stop
and all services that are down are restarted. Within a bounded time after that, every accepted run must finish and
nothing may be left over.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterator, Mapping, MutableMapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import structlog
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.simulation import workflows
from tests.simulation.broker import NO_PROCESS_CONTEXT, SimBroker, SimBrokerServer
from tests.simulation.client import SimClient
from tests.simulation.corruption import RowCorruptor
from tests.simulation.events import producers
from tests.simulation.events.invariants import EventInvariantChecker
from tests.simulation.executors import ExecutionLog, SimInProcessExecutor, SimJobExecutor, SimJobRunners, SimSpool
from tests.simulation.faults import FaultRates
from tests.simulation.invariants import InvariantChecker
from tests.simulation.loop import CURRENT_PROCESS, InvariantViolation, SimLoop, SimProcess
from tests.simulation.schedules import list_schedule_violations
from tests.simulation.store import START_TIME, SimDatabase, SimStore
from tests.simulation.trace import Trace
from tests.support.inline_sqlite import InlineSqliteBackend
from tests.support.scheduler_harness import run_sync
from warrener.broker.base import Message
from warrener.broker.memory import DEFAULT_USER
from warrener.broker.topology import CONTROL_EXCHANGE
from warrener.core.cpu_limit import stopped_cpu_clock
from warrener.core.errors import BrokerUnavailableError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import encode
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.signing import ClaimTokenKey, DispatchSigner, SchedulerKeys, SubmissionSigningKey
from warrener.model.ids import DEFAULT_PROJECT, WorkerName, new_instance_id, new_token
from warrener.model.pools import DEFAULT_POOL, format_pool_user, get_worker_pool, qualify_worker
from warrener.model.task_kinds import TaskKind
from warrener.worker.host.load_throttle import HostLoadSample, LoadThresholds
from warrener.worker.instance_context import WorkerConfig, WorkerDependencies
from warrener.worker.models import WorkerIdentity
from warrener.worker.service import WorkerService
from warrener_services.control_plane.db.rows.pools import PoolRow
from warrener_services.control_plane.db.rows.run_commands import CANCEL_ALL_DETAIL
from warrener_services.control_plane.db.store import SqlStore
from warrener_services.gateway.submissions import validation
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.lifecycle import expansion
from warrener_services.scheduler.loop.service import SchedulerService

FINISH_TIMEOUT_S = 900.0
DRAIN_TIMEOUT_S = 400.0
_SIGNER = DispatchSigner(Ed25519PrivateKey.from_private_bytes(bytes(range(32))))
_KEYS = SchedulerKeys(SubmissionSigningKey(b"s" * 32), ClaimTokenKey(b"c" * 32), _SIGNER)
_VERIFIER = _SIGNER.get_verifier()


@dataclass(frozen=True)
class SimulationResult:
    """The outcome of simulating one seed."""

    seed: int
    violation: str | None
    digest: str
    steps: int
    virtual_s: float
    process_starts: int
    runs: int


class SimClock:
    """The clocks of one host. Its wall clock may be skewed, but its uptime advances like that of all other hosts."""

    def __init__(self, loop: SimLoop, ahead: timedelta, read: Callable[[], None] = lambda: None) -> None:
        """Create a clock. `read` is called after each reading and may block, which makes that reading out of date."""
        self._loop, self._ahead, self._read = loop, ahead, read

    def now(self) -> datetime:
        now = START_TIME + self._ahead + timedelta(seconds=self._loop.now_s)
        self._read()
        return now

    def uptime_s(self) -> float:
        now_s = self._loop.now_s
        self._read()
        return now_s


@dataclass(eq=False)
class SimService:
    """A simulated service, across all of its restarts."""

    name: str
    main: Callable[[SimService, SimBroker, SimStore, Random], Coroutine[Any, Any, None]]
    clock: SimClock
    process: SimProcess | None = None
    task: asyncio.Task[Any] | None = None
    broker: SimBroker | None = None
    start_count: int = 0
    stopping: bool = False


class Simulator:
    """The simulation of one seed."""

    def __init__(self, seed: int, *, show: bool = False) -> None:
        self.seed = seed
        self.rng = Random(f"world {seed}")
        self.loop = SimLoop(Random(f"order {seed}"), shuffled=self.rng.random() < 0.2)
        self.trace = Trace(self.loop.time, show=show)
        self.finished = False
        self.faults = FaultRates.draw(self.rng)
        self.shards = self.rng.choice((1, 2, 4))
        self.database = SimDatabase(self.shards)
        self.database.set_limits()
        self.executions = ExecutionLog(self.loop, self.trace)
        self.corruption = RowCorruptor(self.database, Random(f"damage {seed}"), self.trace)
        self.executions.corrupted_runs = self.corruption.runs
        self.checks = InvariantChecker(self.loop, self.database, self.executions, self.trace, self.corruption)
        self._blocks = Random(f"blocks {seed}")
        self.lease_s = self.rng.choice((12.0, 20.0, 30.0))
        self.dispatch_timeout_s = self.rng.choice((15.0, 60.0))
        self.deletes_queues = self.rng.random() < 0.4
        self.pools = ("lab", "west") if seed % 4 == 3 else (DEFAULT_POOL,)
        """The worker pools that serve the project of all runs."""
        self.executions.pools = self.pools
        self.services: list[SimService] = []
        self._workers: dict[str, WorkerIdentity] = {}
        self.spools: dict[str, SimSpool] = {}
        self.runners: dict[str, SimJobRunners] = {}
        self.load: dict[str, float] = {}
        self.process_starts = 0
        self._background_jobs: list[Coroutine[Any, Any, None]] = []
        self._background_tasks: list[asyncio.Task[Any]] = []

    # ── The phases of a simulation ───────────────────────────────────────────────────────────────────────────

    def run(self) -> SimulationResult:
        structlog.configure(processors=[self._handle_log_event], cache_logger_on_first_use=False)
        logging.getLogger("asyncio").setLevel(logging.CRITICAL)
        violation: str | None = None
        asyncio.set_event_loop(self.loop)
        try:
            with (
                _maybe_force_chunking(Random(f"parts {self.seed}")),
                patch.object(validation, "_rng", Random(f"ids {self.seed}")),
            ):
                self.loop.run_until_complete(self._run_scenario())
            if self.loop.violation is not None:
                raise self.loop.violation
        except InvariantViolation as broken:
            violation = str(broken)
            self.trace.add("checks", "VIOLATION", violation)
        finally:
            self.finished = True
            self.loop.on_step = lambda process: None
            self.loop.close_abandoned_tasks()
            asyncio.set_event_loop(None)
            self.loop.close()
            self.database.close()
        runs = len(self.checks.accepted)
        return SimulationResult(
            self.seed, violation, self.trace.digest(), self.loop.steps, self.loop.now_s, self.process_starts, runs
        )

    async def _run_scenario(self) -> None:
        self.broker_server = SimBrokerServer(self.loop, Random(f"broker {self.seed}"), self.faults, self.trace)
        self._gossip_link = self.broker_server.connect(SimProcess("gossip"))
        self._create_services()
        self._save_pools()
        if self.seed % 3 == 2:
            await SqlStore(InlineSqliteBackend(self.database.engine)).transact(
                lambda tx: producers.set_up(tx, self.shards)
            )
            self.checks.events = EventInvariantChecker(self.database.connection, self.loop)
        for service in self.services:
            self._start(service)
        client = self._admin = self._make_client()
        client_tasks = [asyncio.ensure_future(client.listen()), asyncio.ensure_future(client.answer_approvals())]
        if self.checks.events:
            client_tasks.append(asyncio.ensure_future(client.complete(self.executions.tokens, self.corruption.runs)))
        self._plan_work(client)
        gossip = asyncio.ensure_future(self._run_gossip())
        self.loop.on_step = self._maybe_inject_fault
        await asyncio.sleep(self.rng.choice((20.0, 60.0, 100.0)))
        self._stop_faults()
        for task in self._background_tasks:
            await task
        await self._wait_until_empty("not final", FINISH_TIMEOUT_S, lambda: self._ensure_final(client))
        if not self.deletes_queues:
            await self._wait_until_empty(
                "confirmed submissions are not there", FINISH_TIMEOUT_S, lambda: self._list_missing_submissions(client)
            )
            await self._wait_until_empty("not final", FINISH_TIMEOUT_S, lambda: self._ensure_final(client))
        if self.seed % 3 == 1:
            await self._wait_until_empty(
                "the ledger is wrong", FINISH_TIMEOUT_S, lambda: list_schedule_violations(self.database)
            )
        if data := self.checks.events:
            await self._wait_until_empty(
                "the data are wrong", FINISH_TIMEOUT_S, lambda: self._ensure_final(client) or data.list_violations()
            )
        await self._wait_until_empty("left over", DRAIN_TIMEOUT_S, self._list_leftovers)
        for task in (gossip, *client_tasks):
            task.cancel()
        await asyncio.wait([gossip, *client_tasks])

    async def _wait_until_empty(self, description: str, within_s: float, remaining: Callable[[], Any]) -> None:
        until_s = self.loop.now_s + within_s
        while left := remaining():
            if self.loop.now_s > until_s:
                self.loop.violate(f"{description} {within_s:g} s after the faults stopped: {left}")
            await asyncio.sleep(5)

    def _list_missing_submissions(self, client: SimClient) -> list[str]:
        return sorted(key for key in client.confirmed if not self.checks.has_run("tester", key))

    def _ensure_final(self, client: SimClient) -> list[str]:
        left = self.checks.list_unfinished()
        for run in self.checks.list_held():
            # Act as the operator that `on_lost: hold` waits for. Only a second cancellation ends a `finally` task.
            again = CANCEL_ALL_DETAIL if run in self._cancelled_held_runs else None
            self._cancelled_held_runs.add(run)
            self._background_tasks.append(asyncio.ensure_future(client.send_command(run, "cancel", again)))
        return left

    def _list_leftovers(self) -> dict[str, Any]:
        left: dict[str, Any] = dict(self.checks.count_leftovers())
        left |= self.broker_server.count_durable_messages()
        if self.broker_server.attacker.has_sent:
            left.pop("dead_letters", None)  # The attacker's messages remain as dead letters for an operator to inspect.
        schedulers = [service.name for service in self.services if service.name.startswith("scheduler-")]
        if uneven := self.checks.find_shard_imbalance(schedulers):
            left["shards"] = uneven
        left |= {f"spool {name}": list(spool.entries) for name, spool in self.spools.items() if spool.entries}
        left |= {f"jobs {name}": list(runners.jobs) for name, runners in self.runners.items() if runners.jobs}
        if self.executions.active:
            left["doing"] = [str(ref) for ref in self.executions.active]
        return left

    # ── Services ─────────────────────────────────────────────────────────────────────────────────────────────

    def _create_services(self) -> None:
        rng = self.rng
        self._cancelled_held_runs: set[str] = set()
        for n in range(rng.choice((1, 2, 2, 3))):
            self._add_service(f"scheduler-{n}", self._run_scheduler)
        sites = rng.choice((["here"], ["here"], ["here", "there"]))
        for kind in (TaskKind.JOB, TaskKind.STAGE):
            for n in range(max(len(sites), rng.choice((1, 2, 2)))):
                self._add_worker(self._name_worker(kind, n), kind, sites[n % len(sites)], ())
        for n in range(rng.choice((1, 2))):
            self._add_worker(self._name_worker(TaskKind.CALL, n), TaskKind.CALL, "here", ("app",))
        if DEFAULT_POOL not in self.pools:  # These workers must get nothing.
            self._add_worker("job-other", TaskKind.JOB, "here", ())
            self._add_worker("call-other", TaskKind.CALL, "here", ("app",))

    def _name_worker(self, kind: TaskKind, number: int) -> str:
        return qualify_worker(self.pools[number % len(self.pools)], f"{kind}-{number}")

    def _save_pools(self, revoked: str | None = None) -> None:
        """Store the named pools. A pool that was revoked before is accepted again."""
        store = SqlStore(InlineSqliteBackend(self.database.engine))
        for name in self.pools if DEFAULT_POOL not in self.pools else ():
            row = PoolRow(name, (DEFAULT_PROJECT,), revoked_at=START_TIME if name == revoked else None)
            self.trace.add("pools", name, "is revoked" if row.revoked_at else "is active")
            run_sync(store.transact(lambda tx, row=row: tx.pools.save(row)))

    async def _revoke_pool(self) -> None:
        await asyncio.sleep(self.rng.uniform(0, 40))
        self._save_pools(revoked=self.rng.choice(self.pools))
        await asyncio.sleep(self.rng.choice((2.0, 15.0, 60.0)))
        self._save_pools()

    def _add_service(self, name: str, main: Any) -> None:
        skew = timedelta(seconds=self.rng.choice((0.0, 0.0, self.rng.uniform(-5, 5))))
        self.services.append(SimService(name, main, SimClock(self.loop, skew, self._maybe_block)))

    def _add_worker(self, name: str, kind: TaskKind, site: str, apps: tuple[str, ...]) -> None:
        self.spools[name] = SimSpool(Random(f"spool {name} {self.seed}"), self.faults)
        if kind is TaskKind.JOB:
            rng = Random(f"jobs {name} {self.seed}")
            self.runners[name] = SimJobRunners(name, self.loop, self.executions, rng)
        first = not any(f"{kind}-" in service.name for service in self.services) or len(apps) == 0
        # Some worker must be able to run the tasks that need two slots.
        slots = self.rng.choice((2, 3, 4) if first else (1, 2, 4))

        async def main(service: SimService, broker: SimBroker, store: SimStore, rng: Random) -> None:
            layout = SiteLayout(site, Path("/dev/null/nowhere"))  # No file can be created below this path.
            executor = (
                SimJobExecutor(self.runners[name], layout, self.loop, rng)
                if kind is TaskKind.JOB
                else SimInProcessExecutor(kind, name, self.executions, rng)
            )
            instance_id = new_instance_id(service.clock.now(), rng)
            identity = WorkerIdentity(
                WorkerName(name), instance_id, kind, tuple(apps), layout, slots, name, f"host-{name}"
            )
            if get_worker_pool(name) in self.pools:
                self._workers[name] = identity
            dependencies = WorkerDependencies(
                broker, _VERIFIER, service.clock, rng, self.spools[name],
                sample_host=lambda: HostLoadSample(self.load.get(name, 0.0), 1, 1.0),
            )  # fmt: skip
            worker_config = WorkerConfig(
                self.lease_s,
                grace_s=10.0,
                thresholds=lambda: LoadThresholds(3.0, 8.0, 0.0, 0.0),
                keep_jobs=Random(instance_id).random() < 0.5,
            )
            await WorkerService(executor, identity, dependencies, worker_config).run()

        self._add_service(name, main)

    async def _run_scheduler(self, service: SimService, broker: SimBroker, store: SimStore, rng: Random) -> None:
        config = SchedulerConfig(
            _KEYS, self.shards, timedelta(seconds=self.lease_s), timedelta(seconds=self.dispatch_timeout_s), rng,
            name=service.name, cpu_clock=stopped_cpu_clock,
        )  # fmt: skip
        await SchedulerService(store, broker, service.clock, config).run()

    def _make_client(self) -> SimClient:
        rng = Random(f"client {self.seed}")
        process = SimProcess("client")
        return SimClient(
            self.broker_server.connect(process),
            self._make_store(rng),
            self.checks,
            key=_KEYS.submit,
            rng=rng,
            trace=self.trace,
            clock=SimClock(self.loop, timedelta()),
            shards=self.shards,
        )

    def _make_store(self, rng: Random) -> SimStore:
        return SimStore(self.database, rng, self.faults, self.trace, self.checks.check_commit)

    # ── Workload ─────────────────────────────────────────────────────────────────────────────────────────────

    def _plan_work(self, client: SimClient) -> None:
        rng = self.rng
        number = 0
        if len(self.pools) > 1:
            self._run_in_background(self._revoke_pool())
        if self.seed % 3 == 1:
            self._background_tasks.append(asyncio.ensure_future(client.deploy(self.seed)))
        if self.checks.events:
            self._background_tasks.append(asyncio.ensure_future(client.feed()))
        for _ in range(rng.randint(2, 5)):
            workflow = workflows.generate_workflow(rng, with_data=bool(self.checks.events))
            keys = [f"key-{number + n}" for n in range(rng.choice((1, 1, 2)))]
            number += len(keys)
            background_job = self._submit_and_intervene(client, workflow, keys, rng.uniform(0, 40))
            self._background_tasks.append(asyncio.ensure_future(background_job))
        if self.seed % 4 == 0:
            workflow = workflows.generate_short_jobs(rng)
            background_job = self._submit_and_intervene(client, workflow, [f"key-{number}"], rng.uniform(0, 40))
            self._background_tasks.append(asyncio.ensure_future(background_job))

    async def _submit_and_intervene(
        self, client: SimClient, workflow: dict[str, Any], keys: list[str], after_s: float
    ) -> None:
        rng = self.rng
        cancel_after_s = rng.choice((None, None, None, 0.5, 5.0, 20.0, 40.0))
        retry_after_s = rng.choice((None, None, 20.0, 60.0))
        transports = rng.choice((["reply"], ["store"], ["blind"], ["reply", "reply"], ["store", "reply"]))
        await asyncio.sleep(after_s)
        await asyncio.gather(*(client.submit(workflow, keys, transport) for transport in transports))
        for _ in range(rng.choice((0, 0, 1, 2))):
            await asyncio.sleep(rng.choice((0.2, 1.0, 4.0)))
            await client.override(keys[-1], rng.choice(("change", "skip")), rng.choice([*workflow["tasks"]]))
        if cancel_after_s is not None:
            await asyncio.sleep(cancel_after_s)
            await client.cancel(keys[0], rng.choice(("store", "message")))
        for _ in range(rng.choice((0, 0, 0, 1, 3))):
            await asyncio.sleep(rng.choice((0.2, 3.0, 30.0)))
            await client.intervene(keys[0], rng.choice(("rerun", "pause", "pause")))
        if retry_after_s is not None:
            await asyncio.sleep(retry_after_s)
            if rng.random() < 0.75:
                await client.retry(keys[0])
            else:
                await client.override(keys[0], "skip", rng.choice([*workflow["tasks"]]))

    # ── Fault injection ──────────────────────────────────────────────────────────────────────────────────────

    def _maybe_inject_fault(self, process: SimProcess | None) -> None:
        """Occasionally inject a fault after a step. The process that ran the step is the likeliest victim."""
        if self.rng.random() >= self.faults.per_step:
            return
        rng = self.rng
        victims = [service for service in self.services if service.process is process and process is not None]
        service = victims[0] if victims and rng.random() < 0.6 else rng.choice(self.services)
        fault = rng.choices(
            (
                "crash",
                "freeze",
                "cut",
                "stop",
                "outage",
                "store",
                "delete",
                "false-membership",
                "load",
                "drain",
                "attacker",
                "corrupt",
            ),
            (30, 15, 20, 8, 5, 5, 8, 9, 5, 5, 20, 2),
        )[0]
        if fault in ("crash", "freeze", "cut", "stop", "load", "drain"):
            self._inject_service_fault(service, fault)
        else:
            self._inject_infrastructure_fault(fault)

    def _inject_service_fault(self, service: SimService, fault: str) -> None:
        """Inject a fault into one service."""
        rng = self.rng
        match fault:
            case "crash":
                self._crash(service)
            case "freeze":
                self._freeze(service)
            case "cut" if service.broker is not None:
                service.broker.cut(rng.choice((0.0, 1.0, 15.0, 40.0, 90.0)) * rng.uniform(0.5, 1.0))
            case "stop":
                self._stop(service)
            case "load":
                self.load[service.name] = rng.choice((0.0, 0.0, 5.0, 20.0))
            case "drain" if service.name in self.spools:
                self._run_in_background(self._drain(service.name, rng.uniform(0, 30)))

    def _inject_infrastructure_fault(self, fault: str) -> None:
        """Inject a fault into the broker, the store or the membership updates."""
        rng = self.rng
        match fault:
            case "outage" if self.broker_server.up:
                self.broker_server.crash()
                self.loop.call_later(rng.choice((1.0, 10.0, 50.0)), self.broker_server.restart)
            case "store" if self.database.up:
                self._store_outage(rng.choice((1.0, 10.0, 40.0)))
            case "delete" if self.deletes_queues:
                self.broker_server.delete_some_queue()
            case "false-membership":
                self._run_in_background(self._publish_members(rng.random() < 0.5))
            case "attacker":
                for _ in range(rng.randint(1, 5)):
                    self.broker_server.inject_forged_message()
            case "corrupt" if self.database.up:
                self.corruption.corrupt_one()

    def _run_in_background(self, background_job: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine outside of any simulated process, so that it survives the process whose step started it."""
        self._background_tasks.append(self.loop.create_task(background_job, context=NO_PROCESS_CONTEXT.copy()))

    async def _drain(self, worker: str, for_s: float) -> None:
        await self._admin.drain(worker)
        await asyncio.sleep(for_s)
        await self._admin.undrain(worker)

    def _start(self, service: SimService) -> None:
        if service.process is not None:
            return
        service.start_count += 1
        self.process_starts += 1
        process = service.process = SimProcess(service.name)
        user = format_pool_user(get_worker_pool(service.name), 1) if service.name in self.spools else DEFAULT_USER
        service.broker = self.broker_server.connect(process, user)
        rng = Random(f"{service.name} {service.start_count} {self.seed}")
        service.stopping = False
        self.trace.add(service.name, "starts", service.start_count)
        service.task = self.loop.spawn(process, service.main(service, service.broker, self._make_store(rng), rng))
        service.task.add_done_callback(lambda task: self._handle_exit(service, process, task))

    def _handle_exit(self, service: SimService, process: SimProcess, task: asyncio.Task[Any]) -> None:
        """Handle the exit of a service. It is a violation unless the service was asked to stop and raised no error."""
        if service.process is not process:
            return
        error = None if task.cancelled() else task.exception()
        self.trace.add(service.name, "ended", repr(error))
        if not service.stopping or error is not None:
            self.loop.violate(f"{service.name} ended by itself: {_format_error(error)}")
        self._schedule_restart(service, 0.0)

    def _maybe_block(self) -> None:
        """Occasionally block the process that has just read the clock, possibly for longer than a lease."""
        if self._blocks.random() < self.faults.block and not self.database.in_transaction:
            for_s = self._blocks.choice((2.0, 15.0, 60.0)) * self._blocks.random()
            self.trace.add(CURRENT_PROCESS.get(), "blocks", f"{for_s:.1f} s")
            self.loop.block(for_s)

    def _crash(self, service: SimService) -> None:
        if service.process is None or service.process.blocked:
            return
        self.trace.add(service.name, "crashes")
        self.loop.kill(service.process)
        self.executions.handle_process_death(service.process)
        self._schedule_restart(service, self.rng.choice((0.0, 0.0, 20.0)) * self.rng.random())

    def _schedule_restart(self, service: SimService, noticed_after_s: float) -> None:
        assert service.broker is not None
        self.loop.kill(service.process)
        self.broker_server.disconnect_later(service.broker, noticed_after_s)
        service.process = service.broker = service.task = None
        back_s = self.rng.choice((0.0, 0.5, 5.0, 60.0)) * self.rng.random()
        self.loop.call_later(back_s, self._start, service)

    def _freeze(self, service: SimService) -> None:
        process = service.process
        if process is None or process.frozen:
            return
        self.trace.add(service.name, "freezes")
        self.loop.freeze(process)
        for_s = self.rng.choice((1.0, 12.0, 45.0, 90.0)) * self.rng.random()
        self.loop.call_later(for_s, self._thaw, process)
        if for_s > 20 and self.rng.random() < 0.5:  # The broker closes the connection because of missed heartbeats.
            self.loop.call_later(20, self._miss_heartbeats, process, service.broker)

    def _miss_heartbeats(self, process: SimProcess, broker: SimBroker) -> None:
        if process.frozen and not process.dead:
            broker.cut(1.0)

    def _thaw(self, process: SimProcess) -> None:
        if process.frozen and not process.dead and not process.blocked:
            self.trace.add(process.name, "thaws")
            self.loop.thaw(process)

    def _stop(self, service: SimService) -> None:
        if service.task is not None and not service.stopping and service.process and not service.process.blocked:
            self.trace.add(service.name, "is stopped")
            service.stopping = True
            service.task.cancel()

    def _store_outage(self, for_s: float) -> None:
        self.trace.add("store", "outage")
        self.database.up = False
        self.loop.call_later(for_s, self._end_store_outage)

    def _end_store_outage(self) -> None:
        self.database.up = True

    def _stop_faults(self) -> None:
        """Stop injecting faults, and restore the store, the broker and all services."""
        self.trace.add("faults", "end")
        self.faults.stop()
        self.load.clear()
        self.database.up = True
        for service in self.services:
            if service.process is not None:
                self._thaw(service.process)
            self._start(service)
        if not self.broker_server.up:
            self.broker_server.restart()

    # ── Membership ───────────────────────────────────────────────────────────────────────────────────────────

    async def _run_gossip(self) -> None:
        while True:
            await self._publish_members(True)
            await asyncio.sleep(10)

    async def _publish_members(self, truth: bool) -> None:
        """Publish a membership update, with random statuses unless `truth` is set."""
        members = [
            GossipMemberInfo(
                name=f"host-{service.name}",
                status="alive" if service.process is not None and not service.process.frozen else "failed",
            )
            for service in self.services
        ]  # fmt: skip
        if not truth:
            lies = ("alive", "failed", "left", "leaving")
            members = [GossipMemberInfo(name=member.name, status=self.rng.choice(lies)) for member in members]
        body = MembershipUpdate(members=members, is_snapshot=True)
        message = Message(
            CONTROL_EXCHANGE, "member", body.KIND, encode(body), new_token(self.rng), durable=False, mandatory=False
        )
        with contextlib.suppress(BrokerUnavailableError):
            await self._gossip_link.publish(message)

    # ── Logging ──────────────────────────────────────────────────────────────────────────────────────────────

    def _handle_log_event(self, _logger: Any, method: str, event: MutableMapping[str, Any]) -> Mapping[str, Any]:
        process = CURRENT_PROCESS.get()
        if self.finished:
            raise structlog.DropEvent
        facts = " ".join(f"{key}={value}" for key, value in event.items() if key not in ("event", "exc_info"))
        self.trace.add(process, f"[{method}]", event["event"], facts)
        if self.corruption.explains_log_event(event):
            raise structlog.DropEvent
        if method in ("error", "exception", "critical") and "spool" not in str(event["event"]) and process is not None:
            import traceback

            traceback_text = traceback.format_exc() if method == "exception" else ""
            self.loop.violate(f"{process} logged an error: {dict(event)} {traceback_text}")
        raise structlog.DropEvent


@contextmanager
def _maybe_force_chunking(rng: Random) -> Iterator[None]:
    """In some seeds, treat every run as large, so that it is expanded in chunks of one or two tasks."""
    with contextlib.ExitStack() as patches:
        if rng.random() < 0.25:
            patches.enter_context(patch.multiple(expansion, LARGE_RUN_TASKS=0, CHUNK_ROWS=rng.choice((1, 2))))
        yield


def _format_error(error: BaseException | None) -> str:
    import traceback

    return "no error" if error is None else "".join(traceback.format_exception(error))
