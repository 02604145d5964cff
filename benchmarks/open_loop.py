"""An open-loop load generator, which submits runs at a fixed rate regardless of how fast they finish.

An open loop reveals delays that a closed loop hides. The worker appends one line to a file for each call that starts,
and `StartDelayLog` reads the new lines from that file.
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
    """Reads the delays from submission to start that the calls of `bench.held` log."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()
        self._read_bytes = 0

    def read_new_delays_s(self) -> list[float]:
        """Return the delays, in seconds, of the calls that have started since the last read."""
        with self.path.open("rb") as file:
            file.seek(self._read_bytes)
            text = file.read()
        whole = text[: text.rfind(b"\n") + 1]
        self._read_bytes += len(whole)
        pairs = (line.split() for line in whole.splitlines())
        return [(int(started_ns) - int(requested_ns)) / 1e9 for requested_ns, started_ns in pairs]


_INTERVAL_S = 0.05


class OpenLoopSubmitter:
    """Submits runs of `bench.held` calls, which log their submission time and start time, and then sleep."""

    def __init__(
        self, installation: BenchmarkInstallation, starts: StartDelayLog, name: str, *, tasks_per_run: int
    ) -> None:
        self._installation, self._starts, self._name, self._tasks_per_run = installation, starts, name, tasks_per_run
        args = {name: f"{{{{ params.{name} }}}}" for name in ("requested_ns", "starts", "seconds")}
        spec = {"function": "bench.held", "args": args}
        self._workflow = {
            "workflow": name,
            "params": {
                "requested_ns": {"type": "integer"}, "starts": {"type": "string"}, "seconds": {"type": "number"},
            },
            "tasks": {f"t{n}": {"call": spec} for n in range(tasks_per_run)},
        }  # fmt: skip
        self._numbers = itertools.count()

    async def submit_run(self, seconds: float) -> None:
        """Submit one run of calls that each take `seconds`, and wait until it is accepted."""
        params = {"requested_ns": time.monotonic_ns(), "starts": str(self._starts.path), "seconds": seconds}
        request = RunSubmission(key=f"{self._name}-{next(self._numbers)}", params=params)
        (answer,) = await self._installation.client.submit(self._workflow, [request])
        if answer.run is None:
            raise SystemExit("\n".join(answer.problems))

    async def submit_at_rate(self, per_second: float, seconds: float, get_duration_s: Callable[[], float]) -> int:
        """Submit `per_second` calls per second for `seconds`. Return their number once the last run is accepted."""
        begun, sent = time.perf_counter(), 0
        async with asyncio.TaskGroup() as group:
            while (elapsed := time.perf_counter() - begun) < seconds:
                while sent < per_second * elapsed:
                    group.create_task(self.submit_run(get_duration_s()))
                    sent += self._tasks_per_run
                await asyncio.sleep(_INTERVAL_S)
        return sent
