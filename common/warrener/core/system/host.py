"""Describes the host on which this process runs."""

from __future__ import annotations

import ctypes
import os
import sys
import time

from warrener.core.system.base import IS_PORTABLE, LIBC, PROC_DIR, check_c_result, read_kernel_file

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

if IS_PORTABLE:
    import subprocess

_host_names: list[str] = []


def _read_boot_id() -> str:
    if sys.platform == "darwin":  # The time of the boot would change whenever the clock is set.
        text = ctypes.create_string_buffer(64)
        size = ctypes.c_size_t(64)
        check_c_result(LIBC.sysctlbyname(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t(0)))
        return text.value.decode()
    return read_kernel_file(f"{PROC_DIR}/sys/kernel/random/boot_id").decode().strip()


BOOT_ID = _read_boot_id()
"""A value that changes with every reboot."""


def get_host_name() -> str:
    """Return a name for this host that stays the same when it joins another network."""
    if sys.platform == "darwin" and not _host_names:
        done = subprocess.run(["/usr/sbin/scutil", "--get", "LocalHostName"], capture_output=True, check=False)
        _host_names.append("" if done.returncode else os.fsdecode(done.stdout).strip())
    return (_host_names[0] if _host_names else "") or os.uname().nodename


def has_display() -> bool:
    """Return whether this process can open a window."""
    return sys.platform == "darwin" or bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))


def read_mounts() -> list[str]:
    """Return the lines of proc_pid_mountinfo(5), which only Linux has."""
    return [*map(os.fsdecode, read_kernel_file("/proc/self/mountinfo").splitlines())]


def get_uptime_s() -> float:
    """Return the seconds since the machine booted, including time spent suspended."""
    return time.clock_gettime(time.CLOCK_MONOTONIC if IS_PORTABLE else time.CLOCK_BOOTTIME)


def count_cpus() -> int:
    """Count the cores that this process may use, within its affinity mask and its Slurm allocation."""
    cores = (os.cpu_count() or 1) if IS_PORTABLE else len(os.sched_getaffinity(0))
    return min(cores, get_slurm_allocation("CPUS_ON_NODE") or cores)


def get_slurm_allocation(name: str) -> int:
    """Return an output variable of sbatch(1), or 0 if this process is not on a node of an allocation."""
    value = os.environ.get(f"SLURM_{name}", "")
    return int(value) if value.isdecimal() and "SLURM_CPUS_ON_NODE" in os.environ else 0


def get_pid_namespace() -> int:
    """Return a number that is equal for the processes of this host that see the same process IDs."""
    return 0 if IS_PORTABLE else os.stat("/proc/self/ns/pid").st_ino
