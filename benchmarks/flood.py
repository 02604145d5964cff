"""The `flood` benchmark: the memory use when runs are submitted faster than they can be accepted."""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from benchmarks.installation import BenchmarkInstallation, wait_for_gateway
from tests.support.servers.installation import LocalInstallation
from warrener.api.runs import RunRequest
from warrener.client.async_client import AsyncClient
from warrener.core.errors import OverloadedError, QueueFullError
from warrener.messages.submissions import RunSubmission

DURATION_S = 30.0
"""How long each transport is flooded."""
RUNS_PER_SUBMISSION = 20
_UNACKNOWLEDGED_RUNS = 1_000
_CONCURRENCY = 200
"""The number of concurrent submissions. It is high enough that the gateway rejects some of them."""
_APP = "nobody"
_SAMPLE_INTERVAL_S = 0.25

Submit = Callable[[str], Awaitable[int]]
"""Submits runs whose keys start with the given prefix, and returns how many were accepted."""


async def flood(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure the peak memory while flooding AMQP, and the gateway with `--on fleet`, with submissions of 20 runs.

    Afterwards, a client that does not wait for replies sends large submissions over AMQP, which fills the queue until
    the broker rejects them. In that phase, `accepted` counts what the broker accepted, and not what was committed.

    No worker serves the tasks' app, so this measures only the cost of accepting runs and of holding a backlog.
    """
    workflow = {"workflow": "flood", "tasks": {"t": {"call": {"function": f"{_APP}.noop", "args": {}}}}}

    async def by_amqp(key: str) -> int:
        answers = await installation.client.submit(
            workflow, [RunSubmission(key=f"{key}-{n}") for n in range(RUNS_PER_SUBMISSION)]
        )
        return sum(answer.run is not None for answer in answers)

    memory = MemorySampler(installation, "scheduler", "bench")
    metrics = await _flood_transport("amqp", by_amqp, tasks, memory)
    metrics["amqp_refused"] = installation.client.refused
    if installation.fleet is not None:
        installation.fleet.start("gateway")
        memory = MemorySampler(installation, "scheduler", "bench", "gateway")
        metrics |= await _flood_gateway(installation.fleet, workflow, tasks, memory)
    rejections = itertools.count()

    async def submit_without_reply(key: str) -> int:
        try:
            await installation.client.submit_without_reply(
                workflow, [RunSubmission(key=f"{key}-{n}") for n in range(_UNACKNOWLEDGED_RUNS)]
            )
        except QueueFullError:
            next(rejections)
            return 0
        return _UNACKNOWLEDGED_RUNS

    metrics |= await _flood_transport("no_reply", submit_without_reply, tasks * RUNS_PER_SUBMISSION, memory)
    metrics["no_reply_refused"] = next(rejections)
    return metrics


async def _flood_gateway(
    fleet: LocalInstallation, workflow: dict[str, Any], tasks: int, memory: MemorySampler
) -> dict[str, float]:
    refused = itertools.count()

    def note_refusal(_error: OverloadedError, _pause_s: float) -> None:
        next(refused)

    address = f"unix:{fleet.state / 'gateway.sock'}"
    async with (
        AsyncClient(address, token="", on_busy=note_refusal) as one,
        AsyncClient(address, token="", on_busy=note_refusal) as other,  # One client has only 100 connections.
    ):
        await wait_for_gateway(one)
        clients = itertools.cycle([one, other])

        async def by_gateway(key: str) -> int:
            with suppress(OverloadedError):
                request = [RunRequest(key=f"{key}-{n}") for n in range(RUNS_PER_SUBMISSION)]
                return len(await next(clients).submit_many(workflow, request, owner="bench"))
            return 0

        metrics = await _flood_transport("gateway", by_gateway, tasks, memory)
        metrics["gateway_refused"] = next(refused)
    return metrics


async def _flood_transport(transport: str, submit: Submit, maximum: int, memory: MemorySampler) -> dict[str, float]:
    """Submit for `DURATION_S`, or until `maximum` runs are sent, while sampling the memory use."""
    accepted = 0
    numbers = itertools.count()
    started_s = time.monotonic()

    async def submit_loop() -> None:
        nonlocal accepted
        while time.monotonic() - started_s < DURATION_S and (number := next(numbers)) * RUNS_PER_SUBMISSION < maximum:
            runs = await submit(f"flood-{transport}-{number}")
            accepted += runs

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(memory.watch())
        async with asyncio.TaskGroup() as submitting:
            for _ in range(_CONCURRENCY):
                submitting.create_task(submit_loop())
        watching.cancel()
    seconds = time.monotonic() - started_s
    return {
        f"{transport}_accepted": accepted,
        f"{transport}_accepted_per_s": round(accepted / seconds),
        **{f"{transport}_{name}": value for name, value in memory.get_metrics().items()},
    }


class MemorySampler:
    """Samples the resident memory of an installation's processes and of its broker."""

    def __init__(self, installation: BenchmarkInstallation, *services: str) -> None:
        self._pids = _get_pids(installation, services)
        self._samples: dict[str, list[float]] = {name: [] for name in self._pids}

    async def watch(self) -> None:
        """Take samples periodically until cancelled."""
        while True:
            for name, pid in self._pids.items():
                self._samples[name].append(_get_tree_rss_mib(pid))
            await asyncio.sleep(_SAMPLE_INTERVAL_S)

    def get_metrics(self) -> dict[str, float]:
        """Return each process's peak memory, and how much that peak grew during the second half of the samples."""
        metrics: dict[str, float] = {}
        for name, seen in self._samples.items():
            half = max(seen[: max(1, len(seen) // 2)])
            metrics[f"{name}_peak_mib"] = round(max(seen))
            metrics[f"{name}_second_half_mib"] = round(max(seen) - half, 1)
            seen.clear()
        return metrics


def _get_pids(installation: BenchmarkInstallation, services: Iterable[str]) -> dict[str, int]:
    if installation.fleet is None:
        return {"process": os.getpid()}
    return {name: installation.fleet.pid(name) for name in services} | {"rabbitmq": installation.fleet.rabbitmq.pid}


def _get_tree_rss_mib(pid: int) -> float:
    """Return the resident memory of a process and its descendants."""
    own = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return own + sum(_get_tree_rss_mib(int(child)) for child in children)
