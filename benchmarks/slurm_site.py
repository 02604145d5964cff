"""The `site` benchmark: the load that a worker with many jobs puts on a real Slurm, and its own resource use."""

from __future__ import annotations

import asyncio
import os
import re
import statistics
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from itertools import islice
from pathlib import Path
from typing import Any, Final

from benchmarks.metrics import get_children_cpu_s, get_cpu_s, get_rss_mib
from tests.support.servers.process import HOST, list_descendants, run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener.worker.startup import get_site
from warrener.worker.targets import create_provider
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.factory import open_executor

_STEADY_S: Final = 120
_SETTLES_S: Final = 25
_TIMEOUT_S: Final = 1800
_CLOSE_TIMEOUT_S: Final = 30
_IDLE_SAMPLES: Final = 5
_RELEASED: Final = 1000
_RPC_COUNT_PATTERN: Final = re.compile(
    r"(REQUEST_(?:JOB_INFO|JOB_USER_INFO|PARTITION_INFO|FED_INFO|SUBMIT|KILL)\w*)\s.*count:(\d+)"
)
"""Matches the counts in the output of `sdiag` for the RPCs of user commands, but not for those of nodes."""


class _SlurmWorker:
    """The job executor of a worker, connected to a private Slurm cluster."""

    def __init__(self, settings: Settings, executor: JobExecutor) -> None:
        self._run, self._site = RunId("0000000000000001"), get_site(settings)
        self._executor = executor
        self.assignments: list[AssignedAttempt] = []
        self._executions: list[asyncio.Task[str]] = []

    def start_job(self, *argv: str) -> asyncio.Task[str]:
        """Start a job, and return a task whose result is its outcome.

        Await it with `asyncio.shield`. The executor defers cancellations, so a direct `await` would defer a timeout.
        """
        dispatch = Dispatch(
            run=self._run, n=len(self.assignments), attempt=1, task_name="t", workflow="w", task_kind=TaskKind.JOB,
            body={"argv": argv},
        )  # fmt: skip
        assignment = AssignedAttempt(dispatch, self._site, "0" * 32, InstanceId("boot"), None, lambda *_: None)
        self.assignments.append(assignment)
        self._executions.append(asyncio.create_task(self._execute(assignment)))
        return self._executions[-1]

    async def aclose(self) -> None:
        """Abandon the unfinished jobs, as a worker does when it shuts down."""
        for assignment, execution in zip(self.assignments, self._executions, strict=True):
            assignment.stop_reason = None
            execution.cancel()
        if self._executions:
            await asyncio.wait(self._executions, timeout=_CLOSE_TIMEOUT_S)

    async def _execute(self, assignment: AssignedAttempt) -> str:
        outcome = "succeeded"
        try:
            await self._executor.execute(assignment)
        except TaskFailedError as error:
            outcome = str(error.cause)
        except asyncio.CancelledError:
            if assignment.stop_reason is None:
                raise  # A cleanup would wait forever for servers that have been stopped.
            outcome = "cancelled"
        await self._executor.clean_up(assignment.ref)
        return outcome


async def site(tasks: int, directory: Path, *, by_ssh: bool) -> Mapping[str, Any]:
    """Measure controller requests, memory and CPU time with many concurrent jobs on Slurm, most of them held."""
    directory.chmod(0o755)
    slurm = SlurmServer(directory, cpus=64, extra_config={"MaxJobCount": 2 * tasks + 1000})
    sshd = SshServer(directory / "sshd", SetEnv=f"SLURM_CONF={slurm.env['SLURM_CONF']}")
    os.environ.update(slurm.env)

    @asynccontextmanager
    async def worker(name: str, options: str) -> AsyncIterator[_SlurmWorker]:
        settings = Settings(
            state=directory / name,
            batch_options=options,
            ssh=sshd.client,
            target_python=sys.executable,
            target=f"slurm+ssh://{HOST}:{sshd.port}{directory / name}/there" if by_ssh else "slurm",
        )
        async with (
            create_provider(settings) as provider,
            open_executor(provider, await provider.create_target()) as executor,
            aclosing(_SlurmWorker(settings, executor)) as opened,
        ):
            yield opened

    async with run_server(slurm), run_server(sshd):
        async with worker("alone", "") as alone:
            idle = await _measure_idle(directory, alone)
        async with worker("many", "--hold") as many:
            return {"by_ssh": by_ssh, **idle, **await _measure_under_load(many, slurm, sshd, tasks)}


async def _measure_idle(directory: Path, worker: _SlurmWorker) -> Mapping[str, float]:
    """Measure on an idle site how long a job takes to start, and how long the worker takes to notice its end."""
    times = directory / "times"
    starts_s, ends_s = [], []
    for _ in range(_IDLE_SAMPLES):
        submitted_s = time.time()
        await asyncio.shield(worker.start_job("/bin/sh", "-c", f"date +%s.%N >{times}; sleep 1; date +%s.%N >>{times}"))
        started_s, ended_s = map(float, times.read_text().split())
        starts_s.append(started_s - submitted_s)
        ends_s.append(time.time() - ended_s)
    return {"start_s": round(statistics.median(starts_s), 2), "end_seen_s": round(statistics.median(ends_s), 2)}


async def _measure_under_load(
    worker: _SlurmWorker, slurm: SlurmServer, sshd: SshServer, tasks: int
) -> Mapping[str, Any]:
    before, started_s, idle_mib = _count_rpcs(slurm), time.monotonic(), get_rss_mib(os.getpid())
    executions = [worker.start_job("/bin/true") for _ in range(tasks)]
    await wait_until(lambda: _count_jobs(slurm), lambda number: number >= tasks, timeout_s=_TIMEOUT_S)
    submitted_s, submitted = time.monotonic() - started_s, _count_rpcs(slurm) - before
    await asyncio.sleep(_SETTLES_S)

    remote_pids = _list_remote_pids(sshd)
    before, busy_s, started_s = _count_rpcs(slurm), _get_cpu_s(remote_pids), time.monotonic()
    await asyncio.sleep(_STEADY_S)
    steady, steady_s = (_count_rpcs(slurm) - before).total(), time.monotonic() - started_s
    busy_s, memory_mib, remote_mib = (
        _get_cpu_s(remote_pids) - busy_s,
        get_rss_mib(os.getpid()),
        sum(map(get_rss_mib, remote_pids)),
    )

    started_s = time.monotonic()
    released = await asyncio.to_thread(_release_arrays, slurm, min(_RELEASED, tasks // 2))
    for ended in islice(asyncio.as_completed(executions), released):
        await ended
    ran_s, before, started_s = time.monotonic() - started_s, _count_rpcs(slurm), time.monotonic()
    for assignment, task in zip(worker.assignments, executions, strict=True):
        if not task.done():
            assignment.stop_reason = "cancelled"
            task.cancel()
    ends = Counter(await asyncio.shield(asyncio.gather(*executions)))
    cancelled = _count_rpcs(slurm) - before
    return {
        "jobs": tasks, "ends": dict(ends), "submissions": submitted["REQUEST_SUBMIT_BATCH_JOB"],
        "submitted_s": round(submitted_s, 1), "rss_idle_mib": round(idle_mib),
        "requests_a_minute": round(steady / steady_s * 60, 1), "cpu_percent": round(100 * busy_s / steady_s, 1),
        "rss_mib": round(memory_mib), "remote_rss_mib": round(remote_mib), "ran_s": round(ran_s, 1),
        "cancelled_s": round(time.monotonic() - started_s, 1), "cancels": cancelled["REQUEST_KILL_JOB"],
    }  # fmt: skip


def _count_rpcs(slurm: SlurmServer) -> Counter[str]:
    """Return the number of requests of each type that the controller has received."""
    return Counter({found[1]: int(found[2]) for found in _RPC_COUNT_PATTERN.finditer(slurm.run("sdiag"))})


async def _count_jobs(slurm: SlurmServer) -> int:
    """Wait briefly, and return the number of pending and running jobs. This uses `sdiag`, which is cheap."""
    await asyncio.sleep(2)
    output = await asyncio.to_thread(slurm.run, "sdiag")
    return sum(map(int, re.findall(r"Jobs (?:pending|running):\s*(\d+)", output)))


def _release_arrays(slurm: SlurmServer, minimum: int) -> int:
    """Release held job arrays with at least `minimum` jobs in total, and return the number of jobs released."""
    released = 0
    for array, size in Counter(slurm.run("squeue", "-h", "-r", "-o", "%F").split()).most_common():
        if released < minimum:
            slurm.run("scontrol", "release", array)
            released += size
    return released


def _list_remote_pids(sshd: SshServer) -> list[int]:
    """Return the IDs of Warrener's processes on the remote side of the SSH connection."""
    python = Path(sys.executable).resolve()
    return [pid for pid in list_descendants(sshd.process.pid) if Path(f"/proc/{pid}/exe").resolve() == python]


def _get_cpu_s(remote_pids: Sequence[int]) -> float:
    """Return the CPU time of this process, of the remote processes, and of the commands that they have run."""
    return sum(get_cpu_s(pid) + get_children_cpu_s(pid) for pid in (os.getpid(), *remote_pids))
