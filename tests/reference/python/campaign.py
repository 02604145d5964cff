"""Runs generated programs on `warrener up`, and compares their results and effects with those of plain Python."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.reference.python.generator import generate
from tests.support.waiting import wait_until_sync
from warrener import Client, TaskFailedError, UnavailableError
from warrener.client.sync_client import Run

_TIMEOUT_S = 300.0
_MAX_KILLS = 2
"""A task that is running at three crashes of its worker fails as poison."""


class Campaign:
    """Checks programs in a directory. With `kills`, the server and the workflow functions get SIGKILL at random times.

    Attributes:
        counts: How many calls, failed runs and kills there have been.
    """

    def __init__(self, directory: Path, *, kills: bool) -> None:
        self._directory, self._kills, self.counts = directory, kills, Counter[str]()
        self._server: subprocess.Popen[bytes] | None = None
        self._accepted: dict[tuple[int, str], int] = {}
        """How often each task that was known to have ended had been executed by then."""
        self._client = Client(f"unix:{directory / '.warrener/gateway.sock'}")

    @contextmanager
    def start(self) -> Iterator[None]:
        """Run the server until the context ends."""
        try:
            self._start_server()
            yield
        finally:
            self._client.close()
            if self._server is not None:
                self._server.terminate()
                self._server.wait()

    def check(self, seeds: Sequence[int]) -> list[str]:
        """Run some programs at the same time, and return what is wrong."""
        runs = {seed: self._submit(seed) for seed in seeds}
        pauses = random.Random(seeds[0])
        for _ in range(_MAX_KILLS * self._kills):
            time.sleep(pauses.uniform(0.1, 1.0))
            if all(run.status().finished_at for run in runs.values()):
                break
            self._note_accepted(runs)
            self._start_server()
        return [f"seed {seed}: {problem}" for seed, run in runs.items() if (problem := self._compare(seed, run))]

    def _start_server(self) -> None:
        if self._server is not None:
            self._server.kill()
            self._server.wait()
            self.counts["kills of the server"] += 1
        env = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
        with (self._directory / "server.log").open("ab") as log:
            self._server = subprocess.Popen(
                [Path(sys.executable).with_name("warrener"), "up"],
                cwd=self._directory, stdout=log, stderr=log,
                env=env | {"WARRENER_STATE": str(self._directory / ".warrener"), "WARRENER_LOAD_THROTTLE": "false"},
            )  # fmt: skip
        wait_until_sync(self._client.list_runs, lambda _: True, ignore=UnavailableError, timeout_s=_TIMEOUT_S)

    def _submit(self, seed: int) -> Run:
        source = generate(seed, crashes=self._kills).workflow
        (path := self._directory / f"program{seed}.py").write_text(f"EFFECTS = 'effects{seed}'\n{source}")
        return self._client.submit(f"{path}:main")

    def _read_effects(self, name: str) -> list[tuple[str, str]]:
        """Return the effects in a file, each with the task that it comes from."""
        with suppress(FileNotFoundError):
            return [line.partition("\t")[::2] for line in (self._directory / name).read_text().splitlines()]
        return []

    def _note_accepted(self, runs: dict[int, Run]) -> None:
        for seed, run in runs.items():
            ended = [task.name for task in run.status().tasks if task.finished_at]
            executions = Counter(task for _, task in self._read_effects(f"effects{seed}"))
            self._accepted = {(seed, name): executions[name] for name in ended} | self._accepted

    def _compare(self, seed: int, run: Run) -> str:
        namespace = {"EFFECTS": str(self._directory / f"plain{seed}"), "__name__": __name__}
        exec(generate(seed, crashes=self._kills).plain, namespace)
        try:
            expected = repr(namespace["main"]())  # type: ignore[operator]
        except (ValueError, KeyError) as error:
            expected = f"{type(error).__name__}: {error}"
        try:
            found = repr(run.result(timeout=_TIMEOUT_S))
        except TaskFailedError:
            self.counts["failed runs"] += 1
            found = str(self._client.get_task(run.id, "workflow").message)
            found = expected if found.endswith(expected) else found
        if found != expected:
            return f"expected {expected}, got {found}"
        effects, plain = self._read_effects(f"effects{seed}"), self._read_effects(f"plain{seed}")
        self.counts.update(
            {"calls": len(plain), "kills of a function": len([*self._directory.glob(f"effects{seed}.*")])}
        )
        executions = Counter(task for _, task in effects)
        if repeated := [name for name, count in executions.items() if self._accepted.get((seed, name), count) != count]:
            return f"{repeated} ran again after they had ended"
        # A task that was running at a kill may be executed again. It never becomes another task.
        wanted, got = (Counter(effect for effect, _ in one) for one in (plain, {*effects} if self._kills else effects))
        self.counts["interrupted calls that ran again"] += len(effects) - got.total()
        return "" if wanted == got else f"missing effects {[*wanted - got]}, unexpected effects {[*got - wanted]}"
