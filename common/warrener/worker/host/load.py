"""The load: how many slots a worker keeps empty because its host is busy, or short of memory.

The measure is the number of runnable threads on the whole host, per core, as a mean over the last seconds. A worker's
own tasks must not count against it, so one thread for each taken slot, up to the number of cores, is subtracted. So a
worker that is busy with its own work alone withholds no slot for the cores. Its tasks may have more threads than slots.
But only empty slots are withheld, and they come back when these tasks end, so a worker never stops itself for good.

Memory counts as the share that is free, of the host or of the container's limit, whichever is less. Hosts of more than
32 GiB are judged as if they had 32: there, 3 % of everything would be a lot.

Slots are withheld at once and come back in steps. Each step needs some quiet, and a load that is lower by a margin than
the one that withheld them. So a load that swings a little does not make slots flap.

The load and memory of this host, from `/proc` and the files of control groups.

In a container `/proc/loadavg` and the number of cores are those of the host: they belong together. Memory is the
container's, if it has a limit (control groups of version 2 or 1), else the host's.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

MAX_COUNTED_MEMORY_BYTES = 32 * 1024**3

_LOAD_AVERAGE_WINDOW_S = 5.0
"""The time over which the load is averaged."""
_RESTORE_INTERVAL_S = 5.0
"""How long the host must be quiet before another part of the slots comes back."""
_RESTORE_STEPS = 4
"""The number of steps in which all slots come back."""
_HYSTERESIS_FACTOR = 1.25
"""How far the load must fall below the one that withheld slots."""


@dataclass(frozen=True, slots=True)
class LoadThresholds:
    """The loads at which withholding begins and is complete; see `warrener.config.settings`."""

    load_low: float
    load_high: float
    memory_from: float
    memory_full: float
    min_slots: int = 0
    """How many slots stay, however busy the host is: on one machine there is no other host for the work."""


@dataclass(frozen=True, slots=True)
class HostSample:
    """The state of a host at a moment. `runnable`: threads that run or are ready to, without the one that looks."""

    runnable: float
    cores: int
    memory_free: float
    """The share of memory that is free."""


def compute_withheld_fraction(load: float, memory_free: float, thresholds: LoadThresholds) -> float:
    """Return the share of its slots that a worker should keep empty: 0 to 1."""
    by_load = _interpolate(load, thresholds.load_low, thresholds.load_high)
    by_memory = _interpolate(-memory_free, -thresholds.memory_from, -thresholds.memory_full)
    return max(by_load, by_memory)


def _interpolate(value: float, begin: float, end: float) -> float:
    if value <= begin:
        return 0.0
    return 1.0 if value >= end else (value - begin) / (end - begin)


class LoadThrottle:
    """How many slots are withheld, sample after sample."""

    def __init__(self, thresholds: Callable[[], LoadThresholds]) -> None:
        """`thresholds` returns the present ones."""
        self._thresholds = thresholds
        self._sampled_at_s: float | None = None
        self._quiet_since_s: float | None = None
        self.load = 0.0
        """Runnable threads per core besides the worker's own tasks, as a mean."""
        self.withheld = 0

    def update(self, sample: HostSample, *, slots: int, taken: int, now_s: float) -> int:
        """Take a sample in, and return how many slots to keep empty; `taken`: the slots in use."""
        own = min(max(taken, 0), sample.cores)
        self._update_average(max(0.0, sample.runnable - own) / max(1, sample.cores), now_s)
        wanted = self._compute_withheld_slots(slots, 1.0, sample.memory_free)
        if wanted >= self.withheld:
            self.withheld, self._quiet_since_s = wanted, None
        elif (
            self._compute_withheld_slots(slots, _HYSTERESIS_FACTOR, sample.memory_free / _HYSTERESIS_FACTOR)
            >= self.withheld
        ):
            self._quiet_since_s = None
        elif self._quiet_since_s is None:
            self._quiet_since_s = now_s
        elif now_s - self._quiet_since_s >= _RESTORE_INTERVAL_S:
            self.withheld = max(wanted, self.withheld - math.ceil(slots / _RESTORE_STEPS))
            self._quiet_since_s = now_s
        self.withheld = min(self.withheld, max(0, slots - self._thresholds().min_slots))
        return self.withheld

    def _update_average(self, load: float, now_s: float) -> None:
        elapsed_s = 0.0 if self._sampled_at_s is None else max(0.0, now_s - self._sampled_at_s)
        self._sampled_at_s = now_s
        self.load += (load - self.load) * -math.expm1(-elapsed_s / _LOAD_AVERAGE_WINDOW_S)

    def _compute_withheld_slots(self, slots: int, margin: float, memory_free: float) -> int:
        share = compute_withheld_fraction(self.load * margin, memory_free, self._thresholds())
        return int(share * slots)


_KIB = 1024
_CGROUP_ROOT = Path("/sys/fs/cgroup")
_CGROUP_V2_FILES = ("memory.max", "memory.current", "inactive_file")
_CGROUP_V1_FILES = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file")


def sample_host(proc: Path = Path("/proc"), cgroup_root: Path = _CGROUP_ROOT) -> HostSample | None:
    """Return a sample of this host; None if Linux does not have the figures."""
    try:
        runnable = int((proc / "loadavg").read_text().split()[3].partition("/")[0]) - 1
        memory_free = min(_read_host_free_memory(proc), _read_cgroup_free_memory(proc, cgroup_root))
    except (OSError, ValueError, IndexError, KeyError):
        return None
    return HostSample(max(0, runnable), os.cpu_count() or 1, memory_free)


def _read_host_free_memory(proc: Path) -> float:
    fields = dict(line.split(":", 1) for line in (proc / "meminfo").read_text().splitlines())
    total, available = (int(fields[name].split()[0]) * _KIB for name in ("MemTotal", "MemAvailable"))
    return _compute_free_fraction(available, total)


def _compute_free_fraction(free_bytes: int, total_bytes: int) -> float:
    return max(0, free_bytes) / max(1, min(total_bytes, MAX_COUNTED_MEMORY_BYTES))


def _read_cgroup_free_memory(proc: Path, cgroup_root: Path) -> float:
    """Return the free share of the tightest limit that our control group shows; 1 without a limit."""
    shares = [1.0]
    for line in (proc / "self" / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        top = cgroup_root / "memory" if controllers else cgroup_root
        for directory in (top / path.lstrip("/"), top):  # in a container its own group may be the top
            if (
                share := _read_cgroup_headroom(directory, _CGROUP_V1_FILES if controllers else _CGROUP_V2_FILES)
            ) is not None:
                shares.append(share)
                break
    return min(shares)


def _read_cgroup_headroom(directory: Path, names: tuple[str, str, str]) -> float | None:
    limit_name, usage_name, cache_name = names
    try:
        limit, usage = (directory / limit_name).read_text().strip(), int((directory / usage_name).read_text())
        stat = dict(line.split() for line in (directory / "memory.stat").read_text().splitlines())
    except (OSError, ValueError):
        return None
    if limit == "max" or int(limit) >= 2**60:  # version 1 writes a very large number for no limit
        return None
    return _compute_free_fraction(int(limit) - usage + int(stat.get(cache_name, 0)), int(limit))
