"""Runs submitted at a pace, whatever becomes of them: an open loop, which shows delays that a closed one hides.

When calls started, as the worker wrote it down: a line for each start in one file, read from where it was left.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable
from pathlib import Path

from benchmarks.installation import BenchmarkInstallation
from warrener.messages.submissions import RunSubmission


class StartDelayLog:
    """The delays between being asked for and starting, of calls of `bench.held`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()
        self._read_bytes = 0

    def read_new_delays_s(self) -> list[float]:
        """Return the delays, in seconds, of the starts since the last time."""
        with self.path.open("rb") as file:
            file.seek(self._read_bytes)
            text = file.read()
        whole = text[: text.rfind(b"\n") + 1]
        self._read_bytes += len(whole)
        pairs = (line.split() for line in whole.splitlines())
        return [(int(started_ns) - int(requested_ns)) / 1e9 for requested_ns, started_ns in pairs]


_INTERVAL_S = 0.05


class OpenLoopSubmitter:
    """Submits runs of `held` calls, which note their start and then wait; each knows when it was asked for."""

    def __init__(
        self, installation: BenchmarkInstallation, starts: StartDelayLog, name: str, *, tasks_per_run: int
    ) -> None:
        self._installation, self._starts, self._name, self._tasks_per_run = installation, starts, name, tasks_per_run
        args = {name: f"{{{{ params.{name} }}}}" for name in ("asked_ns", "starts", "seconds")}
        spec = {"function": "bench.held", "args": args}
        self._workflow = {
            "workflow": name,
            "params": {
                "asked_ns": {"type": "integer"}, "starts": {"type": "string"}, "seconds": {"type": "number"},
            },
            "tasks": {f"t{n}": {"call": spec} for n in range(tasks_per_run)},
        }  # fmt: skip
        self._numbers = itertools.count()

    async def submit_run(self, seconds: float) -> None:
        """Submit one run now, of calls that take so long; returns when it is accepted."""
        params = {"asked_ns": time.monotonic_ns(), "starts": str(self._starts.path), "seconds": seconds}
        request = RunSubmission(key=f"{self._name}-{next(self._numbers)}", params=params)
        (answer,) = await self._installation.client.submit(self._workflow, [request])
        if answer.run is None:
            raise SystemExit("\n".join(answer.problems))

    async def submit_at_rate(self, per_second: float, seconds: float, get_duration_s: Callable[[], float]) -> int:
        """Submit so many calls per second; return their number when the last run is accepted."""
        begun, sent = time.perf_counter(), 0
        async with asyncio.TaskGroup() as group:
            while (elapsed := time.perf_counter() - begun) < seconds:
                while sent < per_second * elapsed:
                    group.create_task(self.submit_run(get_duration_s()))
                    sent += self._tasks_per_run
                await asyncio.sleep(_INTERVAL_S)
        return sent
