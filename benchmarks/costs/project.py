"""Runs the cases on a server of their own, and reads its counts."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.waiting import wait_until_sync
from warrener.config.state_directory import read_record

SIZES = {"job": (30, 130), "call": (30, 130), "step": (5, 25), "unchanged": (30, 130)}
_SETTLING_S = 0.5
"""The worker removes the last directories after the run has ended."""

_PIPELINE = """
workflow: costs
tasks:
  copy:
    for_each: data/{name}.txt
    inputs: data/{{ name }}.txt
    outputs: out/{{ name }}.txt
    shell: rev {{ inputs }} > {{ outputs }}
"""
_PROGRAM = """
from warrener import task, workflow

@task
def step(x: int) -> int:
    return x + 1

@workflow
def main(n: int = 1, chain: bool = False) -> int:
    if not chain:
        return sum(step.map(range(n)))
    x = 0
    for _ in range(n):
        x = step(x)
    return x
"""


class Project:
    """A project below an empty directory, with its own home directory and server. Call `stop` at the end."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._directory = root / "project"
        for name in ("project/data", "probe", "home"):
            (root / name).mkdir(parents=True)
        (self._directory / "flow.yaml").write_text(_PIPELINE)
        (self._directory / "flow.py").write_text(_PROGRAM)
        shutil.copy(Path(__file__).with_name("probe.py"), root / "probe/sitecustomize.py")
        self._env = {
            "PATH": os.environ["PATH"],
            "HOME": str(root / "home"),
            "LC_ALL": "C.UTF-8",
            "PYTHONPATH": str(root / "probe"),
            "WARRENER_SLOTS": "2",
            "WARRENER_LOAD_THROTTLE": "false",
            "WARRENER_IDLE_TIMEOUT": "10m",
        }

    def measure(self, case: str) -> dict[str, float]:
        """Return how often one more task calls each function, by its file and name, and makes SQL statements."""
        self._run(*self._prepare(case, 10))  # The scheduler batches only what it knows to be short.
        return _divide(case, *(self._count_calls(case, size) for size in SIZES[case]))

    def measure_syscalls(self, case: str) -> dict[str, float]:
        """Return the system calls of one more task, with those of its job. This needs strace, and `measure` first."""
        return _divide(case, *(self._count_syscalls(case, size) for size in SIZES[case]))

    def stop(self) -> None:
        self._run("down")

    def _run(self, *args: str) -> None:
        command = [str(Path(sys.executable).with_name("warrener")), *args]
        done = subprocess.run(command, cwd=self._directory, env=self._env, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"warrener {' '.join(args)} has failed:\n{done.stdout}{done.stderr}")

    def _prepare(self, case: str, size: int) -> list[str]:
        """Prepare a run, and return its arguments."""
        if case in ("call", "step"):
            return ["run", "--quiet", "flow.py", "-p", f"n={size}", "-p", f"chain={json.dumps(case == 'step')}"]
        for old in self._directory.glob("data/*"):
            old.unlink()
        batch = os.urandom(4).hex()
        for number in range(size):
            (self._directory / f"data/{batch}-{number:04}.txt").write_text(f"{batch} {number}\n")
        args = ["run", "--quiet", "flow.yaml"]
        if case == "unchanged":
            self._run(*args)
        return args

    def _get_server_pid(self) -> int:
        record = read_record(self._directory / ".warrener")
        assert record is not None
        return record.pid

    def _count_calls(self, case: str, size: int) -> Counter[str]:
        args = self._prepare(case, size)
        before = self._read_counts()
        self._run(*args)
        return self._read_counts() - before

    def _read_counts(self) -> Counter[str]:
        time.sleep(_SETTLING_S)
        path = self._root / "counts.json"
        path.unlink(missing_ok=True)
        os.kill(self._get_server_pid(), signal.SIGRTMAX)
        wait_until_sync(path.exists, bool, timeout_s=60)
        return Counter(json.loads(path.read_text()))

    def _count_syscalls(self, case: str, size: int) -> Counter[str]:
        args = self._prepare(case, size)
        path = self._root / "strace.txt"
        with _trace_tree(self._get_server_pid(), path):
            self._run(*args)
        found = Counter({name: int(count) for name, count in re.findall(r"(?m)^(\w+) +(\d+)$", path.read_text())})
        if not found:
            raise RuntimeError("strace could not attach to the server")
        waits = found["futex"] + found["epoll_pwait"] + found["restart_syscall"]
        syncs = found["fsync"] + found["fdatasync"] + found["syncfs"]
        return Counter(syscalls=found["total"] - waits, fsyncs=syncs, mkdirs=found["mkdir"] + found["mkdirat"])


@contextmanager
def _trace_tree(pid: int, path: Path) -> Iterator[None]:
    """Write the number of each system call of a process and its descendants to a file."""
    pids = [pid]
    for parent in pids:  # The list grows.
        for file in Path(f"/proc/{parent}/task").glob("*/children"):
            pids += map(int, file.read_text().split())
    command = ["strace", "-qq", "-f", "-c", "-U", "name,calls", "-o", str(path), "-p", ",".join(map(str, pids))]
    with subprocess.Popen(command) as strace:
        try:
            time.sleep(1)  # It does not say when it has attached.
            yield
            time.sleep(_SETTLING_S)
        finally:
            strace.terminate()


def _divide(case: str, small: Counter[str], large: Counter[str]) -> dict[str, float]:
    more_tasks = SIZES[case][1] - SIZES[case][0]
    return {name: (large[name] - small[name]) / more_tasks for name in large | small}
