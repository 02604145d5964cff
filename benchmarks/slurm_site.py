"""Many jobs at one site: what a worker asks of a real Slurm, and what it costs itself."""

from __future__ import annotations

import asyncio
import os
import re
import statistics
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import islice
from pathlib import Path
from typing import Any, Final

from benchmarks.metrics import cpu_s, cpu_s_of_ended, rss_mib
from tests.support.servers.process import HOST, aside, descendants
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.waiting import until
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailed
from warrener.core.ids import BootId, RunId
from warrener.core.kinds import Kind
from warrener.messages.dispatches import Order
from warrener.targets.base import Target
from warrener.worker.executor import Assignment
from warrener.worker.startup import site_of
from warrener_services.job_submission.executor import JobPerformer
from warrener_services.job_submission.target_factory import JobsPlace

_STEADY_S: Final = 120
_SETTLES_S: Final = 25
_WITHIN_S: Final = 1800
_ALONE: Final = 5
_RELEASED: Final = 1000
_COUNTED: Final = re.compile(
    r"(REQUEST_(?:JOB_INFO|JOB_USER_INFO|PARTITION_INFO|FED_INFO|SUBMIT|KILL)\w*)\s.*count:(\d+)"
)
"""The requests of users' commands, in the words of `sdiag`; nodes have their own."""


class _Site:
    """A worker's part that performs jobs, on a Slurm of its own."""

    def __init__(self, place: JobsPlace, target: Target) -> None:
        settings = place.settings
        self._run, self._site = RunId("0000000000000001"), site_of(settings)
        self._performer = JobPerformer(
            target, settings.state, site=self._site, worker=place.worker, carried=place.carried(target)
        )
        self.assignments: list[Assignment] = []

    async def perform(self, *argv: str) -> str:
        """Perform a job, and return how it ended."""
        order = Order(
            run=self._run, n=len(self.assignments), attempt=1, task_name="t", workflow="w", task_kind=Kind.JOB,
            body={"argv": argv},
        )  # fmt: skip
        assignment = Assignment(order, self._site, "0" * 32, BootId("boot"), None, lambda *_: None)
        self.assignments.append(assignment)
        try:
            await self._performer.perform(assignment)
        except TaskFailed as error:
            return str(error.cause)
        except asyncio.CancelledError:
            return "cancelled"
        finally:
            await self._performer.forget(assignment.ref)
        return "succeeded"


async def site(tasks: int, folder: Path, *, by_ssh: bool) -> Mapping[str, Any]:
    """Many jobs at a time by a real Slurm, most of them held: requests to its controller, memory and CPU time."""
    folder.chmod(0o755)
    slurm = SlurmServer(folder, cpus=64, more={"MaxJobCount": 2 * tasks + 1000})
    sshd = SshServer(folder / "sshd", SetEnv=f"SLURM_CONF={slurm.env['SLURM_CONF']}")
    os.environ.update(slurm.env)

    @asynccontextmanager
    async def worker(name: str, options: str) -> AsyncIterator[_Site]:
        settings = Settings(
            state=folder / name, batch_system="slurm", batch_options=options, ssh=sshd.client,
            jobs_python=sys.executable, jobs_at=f"ssh://{HOST}:{sshd.port}{folder / name}/there" if by_ssh else "",
        )  # fmt: skip
        async with JobsPlace(settings) as place:
            yield _Site(place, (await place.target())[0])

    async with aside(slurm), aside(sshd):
        async with worker("alone", "") as alone:
            idle = await _alone(folder, alone)
        async with worker("many", "--hold") as many:
            return {"by_ssh": by_ssh, **idle, **await _many(many, slurm, sshd, tasks)}


async def _alone(folder: Path, alone: _Site) -> Mapping[str, float]:
    """Measure jobs on an idle site: until they start, and from their end until it is known."""
    times = folder / "times"
    starts_s, ends_s = [], []
    for _ in range(_ALONE):
        begun_s = time.time()
        await alone.perform("/bin/sh", "-c", f"date +%s.%N >{times}; sleep 1; date +%s.%N >>{times}")
        started_s, ended_s = map(float, times.read_text().split())
        starts_s.append(started_s - begun_s)
        ends_s.append(time.time() - ended_s)
    return {"start_s": round(statistics.median(starts_s), 2), "end_seen_s": round(statistics.median(ends_s), 2)}


async def _many(many: _Site, slurm: SlurmServer, sshd: SshServer, tasks: int) -> Mapping[str, Any]:
    before, begun_s, idle_mib = _requests(slurm), time.monotonic(), rss_mib(os.getpid())
    performing = [asyncio.create_task(many.perform("/bin/true")) for _ in range(tasks)]
    await until(lambda: _jobs(slurm), lambda number: number >= tasks, within_s=_WITHIN_S)
    submitted_s, submitted = time.monotonic() - begun_s, _requests(slurm) - before
    await asyncio.sleep(_SETTLES_S)

    there = _programs_behind(sshd)
    before, busy_s, begun_s = _requests(slurm), _cpu_s(there), time.monotonic()
    await asyncio.sleep(_STEADY_S)
    steady, steady_s = (_requests(slurm) - before).total(), time.monotonic() - begun_s
    busy_s, memory_mib, there_mib = _cpu_s(there) - busy_s, rss_mib(os.getpid()), sum(map(rss_mib, there))

    begun_s = time.monotonic()
    released = await asyncio.to_thread(_release, slurm, min(_RELEASED, tasks // 2))
    for ended in islice(asyncio.as_completed(performing), released):
        await ended
    ran_s, before, begun_s = time.monotonic() - begun_s, _requests(slurm), time.monotonic()
    for assignment, task in zip(many.assignments, performing, strict=True):
        if not task.done():
            assignment.stop = "cancelled"
            task.cancel()
    ends = Counter(await asyncio.gather(*performing))
    cancelled = _requests(slurm) - before
    return {
        "jobs": tasks, "ends": dict(ends), "submissions": submitted["REQUEST_SUBMIT_BATCH_JOB"],
        "submitted_s": round(submitted_s, 1), "rss_idle_mib": round(idle_mib),
        "requests_a_minute": round(steady / steady_s * 60, 1), "cpu_percent": round(100 * busy_s / steady_s, 1),
        "rss_mib": round(memory_mib), "rss_there_mib": round(there_mib), "ran_s": round(ran_s, 1),
        "cancelled_s": round(time.monotonic() - begun_s, 1), "cancels": cancelled["REQUEST_KILL_JOB"],
    }  # fmt: skip


def _requests(slurm: SlurmServer) -> Counter[str]:
    """Return how often the controller was asked for each thing."""
    return Counter({found[1]: int(found[2]) for found in _COUNTED.finditer(slurm.run("sdiag"))})


async def _jobs(slurm: SlurmServer) -> int:
    """Return after a moment how many jobs Slurm has; by `sdiag`, which is cheap."""
    await asyncio.sleep(2)
    told = await asyncio.to_thread(slurm.run, "sdiag")
    return sum(map(int, re.findall(r"Jobs (?:pending|running):\s*(\d+)", told)))


def _release(slurm: SlurmServer, least: int) -> int:
    """Let some arrays begin; return how many jobs they have."""
    released = 0
    for array, size in Counter(slurm.run("squeue", "-h", "-r", "-o", "%F").split()).most_common():
        if released < least:
            slurm.run("scontrol", "release", array)
            released += size
    return released


def _programs_behind(sshd: SshServer) -> list[int]:
    """Return the processes of ours that run behind SSH."""
    python = Path(sys.executable).resolve()
    return [pid for pid in descendants(sshd.process.pid) if Path(f"/proc/{pid}/exe").resolve() == python]


def _cpu_s(there: Sequence[int]) -> float:
    """Return the CPU time of this process, of those behind SSH, and of the commands that they have run."""
    return sum(cpu_s(pid) + cpu_s_of_ended(pid) for pid in (os.getpid(), *there))
