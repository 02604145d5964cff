"""Run the systems in turns (A B C A B C …), one at a time, each from a fresh start on the same servers."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.installation import BenchmarkInstallation, make_call_workflow, start_services
from benchmarks.metrics import percentile
from benchmarks.publishing import CHECKOUT, describe_conditions
from benchmarks.queues.client_calls import CALLERS, measure_client_calls
from benchmarks.queues.compared_systems import WARRENER_UNBATCHED, ComparedSystem
from benchmarks.queues.results import METRIC_NAMES, RoundMetrics, SystemResult
from benchmarks.submission import SubmitMode, submit
from benchmarks.suite import throughput
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ManagedProcess, ServerError, list_descendants

ENVIRONMENT = CHECKOUT / ".warrener" / "peers" / "queues"
_ROUND_TIMEOUT_S = 120.0
"""The time limit for one system in one round. A system that takes longer is hanging."""


@dataclass(frozen=True, slots=True)
class RunLimits:
    """The size of the comparison: at most `rounds` rounds, and no round that would probably end after `budget_s`."""

    rounds: int
    tasks: int
    singles: int
    budget_s: float

    def get_task_count(self, system: ComparedSystem) -> int:
        """Return the system's number of tasks per round, as a multiple of the 100 tasks in one of Warrener's runs."""
        return max(100, round(self.tasks * system.share / 100) * 100)


async def measure_systems(
    fleet: LocalInstallation, systems: Sequence[ComparedSystem], limits: RunLimits, report: Callable[[str], None]
) -> tuple[SystemResult, ...]:
    """Measure all systems in turns. A system that fails is dropped from later rounds, and the others continue."""
    conditions = describe_conditions()
    rows = {
        system.name: SystemResult(system, limits.get_task_count(system), conditions=conditions) for system in systems
    }
    begun, longest_s = time.monotonic(), 0.0
    for number in range(limits.rounds):
        since = time.monotonic()
        if since - begun + longest_s > limits.budget_s:
            report(f"no time for round {number + 1} of {limits.rounds} within {limits.budget_s:g} s")
            break
        for name, row in rows.items():
            if not row.problem:
                rows[name] = result = await _run_round(fleet, row, number, limits)
                report(f"round {number + 1}: {name}: {result.problem or _format_metrics(result.rounds[-1])}")
        longest_s = max(longest_s, time.monotonic() - since)
    return tuple(rows.values())


async def _run_round(fleet: LocalInstallation, row: SystemResult, number: int, limits: RunLimits) -> SystemResult:
    measure = _measure_other_system if row.system.command else _measure_warrener
    try:
        async with asyncio.timeout(_ROUND_TIMEOUT_S):
            metrics = await measure(fleet, row, number, limits)
    except TimeoutError:
        return replace(row, problem=f"not finished within {_ROUND_TIMEOUT_S:g} s; its logs were in {fleet.directory}")
    except (Exception, SystemExit) as problem:  # noqa: BLE001 - The other systems are measured even if one fails.
        return replace(row, problem=str(problem) or repr(problem))
    return replace(row, rounds=(*row.rounds, metrics))


async def _measure_warrener(
    fleet: LocalInstallation, row: SystemResult, _number: int, limits: RunLimits
) -> RoundMetrics:
    broker, store = await asyncio.to_thread(create_vhost_and_database, fleet)
    async with start_services(fleet, broker, store) as installation:
        if row.system in CALLERS:
            return await measure_client_calls(installation, row.system, row.tasks, limits.singles)
        starts = await _measure_start_latency(installation, limits.singles)
        metrics = {
            **starts,
            **await (_measure_single_submissions if row.system is WARRENER_UNBATCHED else throughput)(
                installation, row.tasks
            ),
        }
    return RoundMetrics(**{name: metrics[name] for name in METRIC_NAMES})


async def _measure_start_latency(installation: BenchmarkInstallation, samples: int) -> dict[str, float]:
    """Measure the time from an AMQP submission to the start of its call, as the driver does for the task queues."""
    workflow, starts_ms = make_call_workflow("stamp", 1), []
    for number in range(samples):
        started_ns = time.monotonic_ns()
        (task,) = await installation.list_tasks(await installation.run(workflow, f"latency-{number}"))
        starts_ms.append((int(task.output or 0) - started_ns) / 1e6)
        await asyncio.sleep(0.02)  # Let the system become idle again.
    return {"start_p50_ms": percentile(starts_ms, 50), "start_p99_ms": percentile(starts_ms, 99)}


async def _measure_single_submissions(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    metrics = await submit(installation, tasks, SubmitMode("amqp", clients=100))
    ours_ms = sum(float(str(metrics[f"{name}_ms_per_run"])) for name in ("client", "scheduler", "worker"))
    return {"tasks_per_s": float(str(metrics["runs_per_s"])), "cpu_s_per_1000": ours_ms}


async def _measure_other_system(
    fleet: LocalInstallation, row: SystemResult, number: int, limits: RunLimits
) -> RoundMetrics:
    program = ENVIRONMENT / "bin" / row.system.command[0]
    if not program.exists():
        missing = program.relative_to(CHECKOUT)
        raise ServerError(f"not installed: {missing} is missing; run: scripts/setup peer-queues")
    broker, store = await asyncio.to_thread(create_vhost_and_database, fleet)
    directory = fleet.directory / f"{row.system.name}-{number}"
    (directory / "counters").mkdir(parents=True)
    env = {
        "BENCH_BROKER": broker,
        "BENCH_COUNTER_DIR": str(directory / "counters"),
        "BENCH_RESULTS": store.replace("postgresql://", "db+postgresql+psycopg2://") if row.system.results else "",
        "BENCH_THREADS": str(row.system.threads),
        "PYTHONPATH": str(CHECKOUT),
    }
    worker = ManagedProcess.start(
        row.system.name, [program, *row.system.command[1:]], log=directory / "worker.log", env=env, cwd=directory
    )
    try:
        await _run_driver(worker, row, limits, directory, env)
    finally:
        await asyncio.to_thread(stop_process_tree, worker)
    return RoundMetrics(**json.loads((directory / "metrics.json").read_text()))


async def _run_driver(
    worker: ManagedProcess, row: SystemResult, limits: RunLimits, directory: Path, env: dict[str, str]
) -> None:
    """Run the driver until it has written its metrics."""
    command = [
        ENVIRONMENT / "bin" / "python", "-m", "benchmarks.queues.driver", row.system.app, "--tasks", row.tasks,
        "--singles", limits.singles, "--worker", worker.pid, "--metrics-file", directory / "metrics.json",
    ]  # fmt: skip
    driver = ManagedProcess.start(
        f"the driver of {row.system.name}", command, log=directory / "driver.log", env=env, cwd=directory
    )
    try:
        await asyncio.to_thread(worker.wait_until, lambda: not driver.running, timeout_s=_ROUND_TIMEOUT_S)
        await asyncio.to_thread(driver.wait)
    finally:
        await asyncio.to_thread(stop_process_tree, driver)


def create_vhost_and_database(fleet: LocalInstallation) -> tuple[str, str]:
    """Return the URLs of an empty virtual host and an empty database."""
    assert fleet.postgresql is not None
    return fleet.rabbitmq.create_vhost(), fleet.postgresql.create_database()


def stop_process_tree(process: ManagedProcess) -> None:
    """Stop a process, and kill any descendants that it leaves behind."""
    children = list_descendants(process.pid)
    process.stop(grace_s=10.0)
    for pid in children:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _format_metrics(metrics: RoundMetrics) -> str:
    return (
        f"{metrics.tasks_per_s:,.0f} tasks/s, {metrics.cpu_s_per_1000:.2f} CPU s per 1,000,"
        f" start {metrics.start_p50_ms:.1f} / {metrics.start_p99_ms:.1f} ms"
    )
