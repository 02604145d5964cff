"""Time whole commands in a project directory. Servers that a command leaves running count towards its resources."""

from __future__ import annotations

import filecmp
import os
import re
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from benchmarks.everyday.workflows import SLOTS
from benchmarks.metrics import get_cpu_s, get_tree_cpu_s
from benchmarks.orchestrators.systems import SYSTEMS
from tests.support.servers.process import list_descendants

_SHUTDOWN_TIMEOUT_S = 10
_SETTINGS = {
    "LC_ALL": "C.UTF-8",
    "DO_NOT_TRACK": "1",
    "WARRENER_SLOTS": str(SLOTS),
    "WARRENER_LOAD_THROTTLE": "false",  # The other systems do not leave slots unused on a busy machine either.
    "PREFECT_LOGGING_LEVEL": "WARNING",
    "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
    "PREFECT_SERVER_EPHEMERAL_ENABLED": "true",
    "PREFECT_SERVER_EPHEMERAL_STARTUP_TIMEOUT_SECONDS": "300",
    "PREFECT_CLOUD_ENABLE_ORCHESTRATION_TELEMETRY": "false",
}
_PIPELINE_COMMANDS = {
    "warrener": ["warrener", "run", "flow.yaml"],
    "snakemake": ["snakemake", "--scheduler", "greedy", "--cores", str(SLOTS)],
    "make": ["make", "-j", str(SLOTS)],
}


@dataclass(slots=True)
class Measurement:
    """One command. Its figures are valid only if it has no `problem`."""

    row: str
    duration_s: float
    cpu_s: float
    peak_mib: int
    output: str
    problem: str

    def require(self, condition: object, problem: str) -> None:
        """Record the problem if the condition is false, unless there is an earlier problem."""
        if not condition and not self.problem:
            self.problem = problem


class Project:
    """A new project directory of one system.

    Args:
        system: A key of `SYSTEMS`.
        python: The interpreter of the system's environment.
        home: The home directory, which the projects of a system share, as those of one user do.
        timeout_s: The time that one command may take.
    """

    def __init__(self, system: str, python: Path, home: Path, timeout_s: float) -> None:
        self.product = SYSTEMS[system].product
        self.directory = Path(tempfile.mkdtemp(dir=home))
        self.result_file = self.directory / ("results/total.txt" if self.product == "warrener" else "total.txt")
        self._ledger, self._log = home / "ledger", home / "log"
        self._timeout_s, self._keeps_server = timeout_s, system == "warm"
        self.env = _SETTINGS | {
            "PATH": f"{python.parent}:{os.defpath}",
            "HOME": str(home),
            "BENCH_LEDGER": str(self._ledger),
        }
        if self._keeps_server:
            (self.directory / "other.yaml").write_text("workflow: other\ntasks: {only: {shell: 'true'}}\n")
            self._run("", ["warrener", "run", "other.yaml"])

    def run_program(self, row: str, executions: int, expected: int) -> Measurement:
        """Run `flow.py`, which must execute this many tasks and print the expected number."""
        argv = ["warrener", "run", "flow.py"] if self.product == "warrener" else ["python", "flow.py"]
        measurement = self._measure(row, argv, executions)
        measurement.require(re.search(rf"\b{expected}\b", measurement.output), "wrong result")
        return measurement

    def run_pipeline(self, row: str, executions: int, pattern: str) -> Measurement:
        """Run the pipeline, which must execute this many tasks and leave a result that matches the pattern."""
        measurement = self._measure(row, _PIPELINE_COMMANDS[self.product], executions)
        is_correct = self.result_file.exists() and re.fullmatch(pattern, self.result_file.read_text())
        measurement.require(is_correct, "wrong result")
        return measurement

    def copy_through_pipeline(self, row: str, executions: int, source: Path) -> Measurement:
        """Run the pipeline, which must execute this many tasks and leave a copy of a file as its result."""
        measurement = self._measure(row, _PIPELINE_COMMANDS[self.product], executions)
        is_correct = self.result_file.exists() and filecmp.cmp(source, self.result_file, shallow=False)
        measurement.require(is_correct, "wrong result")
        return measurement

    def plan_pipeline(self, row: str, count: int) -> Measurement:
        """Make a dry run, which must announce this many tasks and execute none."""
        measurement = self._measure(row, [*_PIPELINE_COMMANDS[self.product], "--dry-run"], 0)
        output = measurement.output.replace(",", "")
        is_correct = {
            "warrener": re.search(rf"\b{count} to run", output),
            "snakemake": re.search(rf"total +{count + 1}\b", output),
            "make": output.count("BENCH_LEDGER") == count,
        }
        measurement.require(is_correct[self.product], "wrong plan")
        return measurement

    def _measure(self, row: str, argv: Sequence[str], executions: int) -> Measurement:
        if not self._keeps_server:
            stop_descendants()
        had_server = _has_children()
        self._ledger.write_text("")
        measurement = self._run(row, argv)
        count = self._ledger.read_text().count("\n")
        measurement.require(count == executions, f"{count} tasks ran instead of {executions}")
        measurement.require(had_server == self._keeps_server, f"{'a' if had_server else 'no'} server was running")
        return measurement

    def _run(self, row: str, argv: Sequence[str]) -> Measurement:
        cpu_before_s, started_s = _get_descendants_cpu_s(), time.perf_counter()
        with self._log.open("wb") as log:
            process = subprocess.Popen(
                argv, cwd=self.directory, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        exited, elapsed_s, peak_mib = threading.Event(), 0.0, 0
        threading.Thread(target=_set_on_exit, args=(process, exited), daemon=True).start()
        while elapsed_s < self._timeout_s and not exited.wait(min(0.5, 0.1 + elapsed_s / 5)):
            peak_mib, elapsed_s = max(peak_mib, _get_descendants_pss_mib()), time.perf_counter() - started_s
        elapsed_s = time.perf_counter() - started_s
        problem = "timed out" if process.poll() is None else f"exit code {process.returncode}"
        process.kill()
        problem = problem if process.wait() else ""
        cpu_s = _get_descendants_cpu_s() - cpu_before_s
        return Measurement(row, elapsed_s, cpu_s, peak_mib, self._log.read_text(errors="replace"), problem)


def _set_on_exit(process: subprocess.Popen[bytes], exited: threading.Event) -> None:
    process.wait()  # With a timeout, this would poll, and add up to 50 ms to the measurement.
    exited.set()


def stop_descendants() -> None:
    """Stop the processes that earlier commands have left running, and wait for them."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        for pid in list_descendants(os.getpid()):
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        deadline_s = time.monotonic() + _SHUTDOWN_TIMEOUT_S
        while _has_children() and time.monotonic() < deadline_s:
            time.sleep(0.02)


def _has_children() -> bool:
    """Reap the children that have exited, and return whether any others remain."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def _get_descendants_cpu_s() -> float:
    return get_tree_cpu_s(os.getpid()) - get_cpu_s(os.getpid())


def _get_descendants_pss_mib() -> int:
    total_kib = 0
    for pid in list_descendants(os.getpid()):
        with suppress(OSError):
            total_kib += sum(map(int, re.findall(r"\nPss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text())))
    return total_kib // 1024
