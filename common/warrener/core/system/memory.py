"""Measures the memory of processes, including how much they may use."""

from __future__ import annotations

import ctypes
import os
import sys

from warrener.core.system.base import IS_PORTABLE, LIBC, PROC_DIR, query_process, read_kernel_file, read_process_counter
from warrener.core.system.host import get_slurm_allocation
from warrener.core.system.processes import ProcessStatus

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_SHARED_MEMORY_PATHS = (b"/dev/zero", b"/dev/shm/", b"/SYSV", b"/memfd:")


def get_memory_limit_bytes() -> int:
    """Return the memory that this process and its children may use, within their cgroups and their Slurm allocation."""
    allocated_mib = (
        get_slurm_allocation("MEM_PER_NODE")
        or get_slurm_allocation("MEM_PER_CPU") * get_slurm_allocation("CPUS_ON_NODE")
        or get_slurm_allocation("MEM_PER_GPU") * get_slurm_allocation("GPUS_ON_NODE")
    )
    limits = [os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES, allocated_mib * 1024 * 1024]
    group = find_memory_cgroup(os.getpid()) or "/sys/fs/cgroup/memory"  # A container sees its cgroup as the root.
    while group.startswith("/sys/fs/cgroup"):
        values = (read_kernel_file(f"{group}/{name}").strip() for name in ("memory.max", "memory.limit_in_bytes"))
        limits += [int(value) for value in values if value.isdigit()]
        group = group.rpartition("/")[0]
    return min(filter(None, limits))


def read_resident_bytes(pid: int) -> int:
    """Return the resident set size of a process, or 0. It includes mapped files, and pages that others share."""
    if IS_PORTABLE:
        return query_process(pid, lambda process: int(process.memory_info().rss), 0)
    pages = read_kernel_file(f"/proc/{pid}/statm").split()
    return int(pages[1]) * _PAGE_BYTES if pages else 0


def read_peak_resident_bytes(pid: int) -> int:
    """Return the highest value that `read_resident_bytes` has had."""
    return read_process_counter(pid, "status", b"VmHWM") * 1024


def measure_memory_bytes(pids: list[int]) -> int:
    """Return the resident memory that some processes need together. This takes about 10 ms for each GiB.

    As in a cgroup, a page that they share counts once. Mapped files do not count, because the kernel can evict them.
    """
    if sys.platform == "darwin":
        return sum(map(_read_footprint_bytes, pids))
    total_kib = 0
    for pid in pids:
        if read_kernel_file(f"{PROC_DIR}/{pid}/statm") == read_kernel_file(
            f"{PROC_DIR}/{ProcessStatus(pid).parent}/statm"
        ):
            continue  # Between vfork and exec, a child reports its parent's memory as its own.
        is_shared_memory = False
        share_kib = 0
        for line in read_kernel_file(f"{PROC_DIR}/{pid}/smaps").splitlines():
            if line.startswith(b"Pss:"):
                share_kib = int(line.split()[1])
            elif line.startswith(b"Anonymous:"):
                total_kib += share_kib if is_shared_memory else min(share_kib, int(line.split()[1]))
            elif not line[:1].isupper():  # A mapping starts with its address, and ends with its path.
                is_shared_memory = line[line.find(b"/") :].startswith(_SHARED_MEMORY_PATHS)
    return total_kib * 1024


def _read_footprint_bytes(pid: int) -> int:
    """Return the memory of a process as the Activity Monitor of macOS shows it."""
    usage = (ctypes.c_uint64 * 12)()
    LIBC.proc_pid_rusage(pid, 0, usage)
    return int(usage[9])  # `ri_phys_footprint` in `struct rusage_info_v0` of <sys/resource.h>.


def find_memory_cgroup(pid: int) -> str:
    """Return the directory of a process's memory cgroup, or an empty string."""
    for line in os.fsdecode(read_kernel_file(f"/proc/{pid}/cgroup")).splitlines():
        _, controller, path = line.split(":", 2)
        if controller in ("", "memory") and os.access(f"/sys/fs/cgroup/{controller}{path}/memory.stat", os.R_OK):
            return f"/sys/fs/cgroup/{controller}{path}"
    return ""


def list_shared_mappings() -> set[bytes]:
    """Return the memory that this process can write, and would share with a forked one. This needs Linux."""
    return {line for line in read_kernel_file("/proc/self/maps").splitlines() if b" rw-s " in line or b" rwxs " in line}
