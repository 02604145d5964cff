"""Read the CPU time and memory of processes from Linux's /proc, and compute percentiles."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import quantiles

from tests.support.servers.process import list_descendants

EXIT_GOAL_MISSED = 3
"""The exit code of a benchmark whose results are valid but miss its goal."""

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_SERVERS = {"beam.smp": "broker", "postgres": "database"}
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_PR_SET_CHILD_SUBREAPER = 36


def become_subreaper() -> None:
    """Keep processes that detach themselves as descendants of this one, so that their CPU time is counted."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def get_cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used, excluding its children."""
    return _read_ticks(pid, 11) / _TICKS_PER_S


def get_children_cpu_s(pid: int) -> float:
    """Return the CPU time of the descendants of a process that have exited and been waited for."""
    return _read_ticks(pid, 13) / _TICKS_PER_S


def get_tree_cpu_s(root: int) -> float:
    """Return the CPU time of a process and all its descendants, including those that have exited."""
    total_s = 0.0
    for pid in (root, *list_descendants(root)):
        with suppress(OSError):
            total_s += get_cpu_s(pid) + get_children_cpu_s(pid)
    return total_s


def _read_ticks(pid: int, field: int) -> int:
    """Return the sum of the user time in this field of /proc/PID/stat and the system time in the next field."""
    fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    return int(fields[field]) + int(fields[field + 1])


def list_server_cpu_s() -> Iterator[tuple[str, float]]:
    """Yield "broker" or "database", and the CPU time, for each server process that descends from this process."""
    for pid in list_descendants(os.getpid()):
        with suppress(OSError):
            server = _SERVERS.get(Path(f"/proc/{pid}/comm").read_text(errors="replace").strip())
            if server is not None:
                yield server, get_cpu_s(pid)


def get_rss_mib(pid: int) -> float:
    """Return the resident memory of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE_BYTES / 2**20


def percentile(values: Sequence[float], percent: int) -> float:
    """Return a percentile, rounded to two decimals. For a single value, return that value."""
    if len(values) == 1:
        return round(values[0], 2)
    return round(quantiles(values, n=100, method="inclusive")[percent - 1], 2)
