"""Load-based throttling: how many slots a worker keeps empty because its host is busy or short of memory.

Load is the number of runnable threads per core on the whole host, averaged over the last few seconds. The worker's own
tasks must not count, so one thread is subtracted for each occupied slot, up to the number of cores. A worker that is
only busy with its own work therefore withholds no slots. Its tasks may use more threads than slots, but only empty
slots are withheld and they return when those tasks end, so a worker never throttles itself permanently.

Memory is measured as the free fraction of the host's memory or of the container's limit, whichever is lower. Hosts with
more than 32 GiB are treated as having 32 GiB, because even 3 % of their memory would be a lot.

Slots are withheld immediately but restored in steps. Each step requires a quiet period with a load that is clearly
below the one that withheld the slots. This hysteresis keeps small fluctuations from making the slot count flap.

The figures come from `/proc` and from cgroup files (v1 or v2). In a container, both `/proc/loadavg` and the core count
refer to the host, so they are consistent with each other.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import psutil
from cachetools.func import ttl_cache

MAX_COUNTED_MEMORY_BYTES = 32 * 1024**3

SAMPLE_INTERVAL_S = 1.0
"""The time between two samples of a host that is close to a threshold."""
_LOAD_AVERAGE_WINDOW_S = 5.0
"""The time over which the load is averaged."""
_RESTORE_INTERVAL_S = 5.0
"""How long the host must stay quiet before the next group of slots is restored."""
_RESTORE_STEPS = 4
"""The number of steps in which all slots are restored."""
_HYSTERESIS_FACTOR = 1.25
"""The factor by which the load must fall below the level at which slots were withheld."""


@dataclass(frozen=True, slots=True)
class LoadThresholds:
    """The load and free memory at which throttling starts and reaches its maximum. See `warrener.config.settings`."""

    load_low: float
    load_high: float
    free_memory_low: float
    free_memory_critical: float
    min_slots: int = 0
    """The number of slots that are never withheld. A single-machine installation has no other host for the work."""


@dataclass(frozen=True, slots=True)
class HostLoadSample:
    """One measurement of a host. `runnable` counts running and ready threads, except the one that measures."""

    runnable: float
    cores: int
    memory_free: float
    """The fraction of memory that is free."""


def compute_withheld_fraction(load: float, memory_free: float, thresholds: LoadThresholds) -> float:
    """Return the fraction of its slots, from 0 to 1, that a worker should keep empty."""
    by_load = _interpolate(load, thresholds.load_low, thresholds.load_high)
    by_memory = _interpolate(-memory_free, -thresholds.free_memory_low, -thresholds.free_memory_critical)
    return max(by_load, by_memory)


def _interpolate(value: float, begin: float, end: float) -> float:
    if value <= begin:
        return 0.0
    return 1.0 if value >= end else (value - begin) / (end - begin)


class LoadThrottle:
    """Decides how many slots a worker keeps empty, from a series of measurements of its host's load and memory."""

    def __init__(self, thresholds: Callable[[], LoadThresholds]) -> None:
        """Create the throttle. `thresholds` returns the current thresholds, which may change at run time."""
        self._thresholds = thresholds
        self._sampled_at_s: float | None = None
        self._quiet_since_s: float | None = None
        self.load = 0.0
        """The moving average of runnable threads per core, excluding the worker's own tasks."""
        self.withheld = 0
        self.is_quiet = True
        """Whether no slot is withheld, and none would be if the latest sample lasted."""

    def can_withhold(self, slots: int) -> bool:
        """Return whether samples matter at all. They do not if throttling is turned off."""
        return self.withheld > 0 or slots > self._thresholds().min_slots

    def update(self, sample: HostLoadSample, *, slots: int, taken: int, now_s: float) -> int:
        """Add a sample, and return how many slots to keep empty. `taken` is the number of slots in use."""
        own = min(max(taken, 0), sample.cores)
        load = max(0.0, sample.runnable - own) / max(1, sample.cores)
        self._update_average(load, now_s)
        target = self._compute_withheld_slots(slots, 1.0, sample.memory_free)
        if target >= self.withheld:
            self.withheld = target
            self._quiet_since_s = None
        elif (
            self._compute_withheld_slots(slots, _HYSTERESIS_FACTOR, sample.memory_free / _HYSTERESIS_FACTOR)
            >= self.withheld
        ):
            self._quiet_since_s = None
        elif self._quiet_since_s is None:
            self._quiet_since_s = now_s
        elif now_s - self._quiet_since_s >= _RESTORE_INTERVAL_S:
            self.withheld = max(target, self.withheld - math.ceil(slots / _RESTORE_STEPS))
            self._quiet_since_s = now_s
        self.withheld = min(self.withheld, max(0, slots - self._thresholds().min_slots))
        fraction = compute_withheld_fraction(load, sample.memory_free, self._thresholds())
        self.is_quiet = not self.withheld and not fraction
        return self.withheld

    def _update_average(self, load: float, now_s: float) -> None:
        elapsed_s = 0.0 if self._sampled_at_s is None else max(0.0, now_s - self._sampled_at_s)
        elapsed_s = min(elapsed_s, 2 * SAMPLE_INTERVAL_S)  # One sample after a long pause may be only a spike.
        self._sampled_at_s = now_s
        self.load += (load - self.load) * -math.expm1(-elapsed_s / _LOAD_AVERAGE_WINDOW_S)

    def _compute_withheld_slots(self, slots: int, margin: float, memory_free: float) -> int:
        share = compute_withheld_fraction(self.load * margin, memory_free, self._thresholds())
        return int(share * slots)


_CGROUP_ROOT = Path("/sys/fs/cgroup")
_CGROUP_V2_FILES = ("memory.max", "memory.current", "inactive_file")
_CGROUP_V1_FILES = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file")


def sample_host(proc: Path = Path("/proc"), cgroup_root: Path = _CGROUP_ROOT) -> HostLoadSample | None:
    """Measure this host's load and free memory. Returns `None` if the figures are not available."""
    try:
        runnable = int((proc / "loadavg").read_text().split()[3].partition("/")[0]) - 1
        memory = psutil.virtual_memory()
        memory_free = min(
            _compute_free_fraction(memory.available, memory.total), _read_cgroup_free_memory(proc, cgroup_root)
        )
    except (OSError, ValueError, IndexError, KeyError):
        return None
    return HostLoadSample(max(0, runnable), os.cpu_count() or 1, memory_free)


@ttl_cache(maxsize=1, ttl=SAMPLE_INTERVAL_S / 2)
def sample_host_for_process() -> HostLoadSample | None:
    """Return a recent result of `sample_host`, which all the workers in this process share."""
    return sample_host()


def _compute_free_fraction(free_bytes: int, total_bytes: int) -> float:
    return max(0, free_bytes) / max(1, min(total_bytes, MAX_COUNTED_MEMORY_BYTES))


def _read_cgroup_free_memory(proc: Path, cgroup_root: Path) -> float:
    """Return the free fraction of this process's tightest cgroup memory limit, or 1 if there is no limit."""
    shares = [1.0]
    for line in (proc / "self" / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        top = cgroup_root / "memory" if controllers else cgroup_root
        # In a container, the process's own cgroup may be mounted as the root.
        for directory in (top / path.lstrip("/"), top):
            if (
                share := _read_cgroup_headroom(directory, _CGROUP_V1_FILES if controllers else _CGROUP_V2_FILES)
            ) is not None:
                shares.append(share)
                break
    return min(shares)


def _read_cgroup_headroom(directory: Path, names: tuple[str, str, str]) -> float | None:
    limit_name, usage_name, cache_name = names
    try:
        limit = (directory / limit_name).read_text().strip()
        usage = int((directory / usage_name).read_text())
        stat = dict(line.split() for line in (directory / "memory.stat").read_text().splitlines())
    except (OSError, ValueError):
        return None
    if limit == "max" or int(limit) >= 2**60:  # cgroup v1 represents "no limit" as a very large number.
        return None
    return _compute_free_fraction(int(limit) - usage + int(stat.get(cache_name, 0)), int(limit))
