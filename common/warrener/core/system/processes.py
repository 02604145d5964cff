"""Inspects the processes of this host."""

from __future__ import annotations

import ctypes
import os
import sys
import time

from warrener.core.system.base import (
    IS_PORTABLE,
    LIBC,
    PROC_DIR,
    list_numbered_entries,
    query_process,
    read_kernel_file,
    read_process_counter,
)
from warrener.core.system.host import get_uptime_s

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

if IS_PORTABLE:
    import psutil

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_HAS_CHILDREN_FILES = os.path.exists(f"/proc/self/task/{os.getpid()}/children")
_orphan_markers: set[bytes] = set()
_seen_descendants: set[psutil.Process] = set()


class ProcessStatus:
    """A snapshot of a process. If the process does not exist, it is not running and its `start_time` is empty.

    Attributes:
        name: The name of its program.
        start_time: An opaque text. Together with the PID, it identifies the process until the next reboot.
        started_s: When it started, on the clock of `get_uptime_s`.
        is_running: Whether any of its threads has not exited.
        is_busy: Whether its main thread is running, or waits for a core or a disk.
        cpu_s: Its CPU time, including that of the children that it has waited for.
        caught_signals: A mask in which bit N - 1 is set if the process has a handler for signal N.
        ignored_signals: The same for the signals that it ignores.
        masked_signals: The same for the signals that it blocks or ignores.

    Raises:
        OSError: If no file descriptor is free.
    """

    def __init__(self, pid: int) -> None:
        head, _, tail = read_kernel_file(f"/proc/{pid}/stat").rpartition(b")")
        fields = tail.split() or [b"X", *[b"0"] * 31]
        self.name = head.partition(b"(")[2].decode(errors="replace")
        self.parent = int(fields[1])
        self.session = int(fields[3])
        self.start_time = fields[19].decode() if tail else ""
        self.started_s = int(fields[19]) / _TICKS_PER_S
        self.is_running = fields[0] not in b"ZX" or int(fields[17]) > 1
        self.is_busy = fields[0] in b"RD"
        self.cpu_s = sum(map(int, fields[11:15])) / _TICKS_PER_S
        self.caught_signals = int(fields[31])
        self.ignored_signals = int(fields[30])
        self.masked_signals = int(fields[29]) | self.ignored_signals
        if IS_PORTABLE:
            query_process(pid, self._read_portably, None)

    def _read_portably(self, process: psutil.Process) -> None:
        with process.oneshot():
            self.parent = process.ppid()
            self.session = os.getsid(process.pid)
            self.started_s = get_uptime_s() - (time.time() - process.create_time())
            # Unlike `create_time`, psutil's own identity of a process is not adjusted when the clock is set.
            self.start_time = str(hash(process))
            self.is_running = process.status() != psutil.STATUS_ZOMBIE
            self.is_busy = process.status() in (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP)
            self.ignored_signals, self.caught_signals = _read_signal_masks(process.pid)
            self.masked_signals = self.ignored_signals
            try:
                self.cpu_s = sum(process.cpu_times()[:4])
                self.name = process.name()
            except (OSError, SystemError):
                pass  # See `read_environment`.


def _read_signal_masks(pid: int) -> tuple[int, int]:
    """Return the signals that a process ignores, and those that it catches."""
    if sys.platform == "darwin":
        name = (ctypes.c_int * 4)(1, 14, 1, pid)  # CTL_KERN, KERN_PROC and KERN_PROC_PID in <sys/sysctl.h>.
        info = (ctypes.c_uint32 * 162)()
        size = ctypes.c_size_t(648)
        LIBC.sysctl(name, 4, info, ctypes.byref(size), None, ctypes.c_size_t(0))
        return info[58], info[59]  # `p_sigignore` and `p_sigcatch` in `struct kinfo_proc`.
    ignored, caught = read_kernel_file(f"{PROC_DIR}/{pid}/stat").rpartition(b")")[2].split()[30:32] or (b"0", b"0")
    return int(ignored), int(caught)


def is_running(pid: int, start_time: str) -> bool:
    """Return whether exactly this process is still running. See `ProcessStatus`."""
    status = ProcessStatus(pid)
    return status.is_running and status.start_time == start_time


def list_pids() -> list[int]:
    """List the processes of this host."""
    return [*filter(None, psutil.pids())] if IS_PORTABLE else list_numbered_entries("/proc")  # macOS has a process 0.


def list_descendants(ancestor: int = 0) -> list[int]:
    """List the descendants of a process, by default of this one, parents first.

    Processes that start or exit during the scan may be missed, so call this repeatedly.
    """
    if IS_PORTABLE:
        return _scan_descendants(ancestor)
    # Not every kernel lists children. A scan of the whole host is too slow for every job on those that do.
    scanned: dict[int, list[int]] = {}
    for pid in () if _HAS_CHILDREN_FILES else list_pids():
        scanned.setdefault(ProcessStatus(pid).parent, []).append(pid)
    found = [ancestor or os.getpid()]
    for pid in found:
        found += scanned.pop(pid, ())
        for thread in list_numbered_entries(f"/proc/{pid}/task") if _HAS_CHILDREN_FILES else ():
            found += map(int, read_kernel_file(f"/proc/{pid}/task/{thread}/children").split())
    return found[1:]


def _scan_descendants(ancestor: int) -> list[int]:
    root = ancestor or os.getpid()
    tracks_orphans = not ancestor and bool(_orphan_markers)
    children = dict[int, list[psutil.Process]]()
    orphans = []
    started_s = psutil.Process().create_time() - 1

    def add(process: psutil.Process) -> None:
        if process.pid != root and process.status() != psutil.STATUS_ZOMBIE:
            children.setdefault(process.ppid(), []).append(process)
            if tracks_orphans and (
                process in _seen_descendants
                or os.getsid(process.pid) == root
                or (process.create_time() >= started_s and _orphan_markers.intersection(read_environment(process.pid)))
            ):
                orphans.append(process)

    for pid in list_pids():
        query_process(pid, add, None)
    found = [*children.pop(root, ()), *sorted(orphans, key=psutil.Process.create_time)]
    for process in found:
        found += children.pop(process.pid, ())
    if tracks_orphans:
        _seen_descendants.clear()
        _seen_descendants.update(found)
    return [*dict.fromkeys(process.pid for process in found)]


def track_orphans(env_marker: bytes) -> None:
    """Make `list_descendants` include the orphans of this process even where `set_subreaper` has no effect.

    These are the processes that are in its session, have been listed before, or have this `NAME=value` variable.
    """
    _orphan_markers.clear()
    _orphan_markers.add(env_marker)


def has_orphans() -> bool:
    """Return whether this process, which has no children, still has descendants. See `track_orphans`."""
    return IS_PORTABLE and bool(list_descendants())


def read_arguments(pid: int) -> list[bytes]:
    """Return the command line of a process, or nothing if it is unavailable."""
    return read_kernel_file(f"/proc/{pid}/cmdline").split(b"\0")[:-1]


def read_command_line(pid: int) -> list[bytes]:
    """Return the same as `read_arguments`, which is cheap enough for a scan of the host, but needs Linux."""
    if not IS_PORTABLE:
        return read_arguments(pid)
    try:
        return [*map(os.fsencode, query_process(pid, psutil.Process.cmdline, list[str]()))]
    except (OSError, SystemError):  # See `read_environment`.
        return []


def read_environment(pid: int) -> list[bytes]:
    """Return the `NAME=value` entries with which a process was started, or nothing if they are unavailable."""
    if IS_PORTABLE:
        try:
            variables = query_process(pid, psutil.Process.environ, dict[str, str]())
        except (OSError, SystemError):  # macOS has various errors for a process that is starting or exiting.
            return []
        return [os.fsencode(f"{name}={value}") for name, value in variables.items()]
    return read_kernel_file(f"/proc/{pid}/environ").split(b"\0")[:-1]


def read_user(pid: int) -> int:
    """Return the real user ID of a process, or 0 if it is unavailable."""
    return read_process_counter(pid, "status", b"Uid")


def read_io_bytes(pid: int) -> tuple[int, int]:
    """Return how much a process and the children that it has waited for have read from disks and written to them."""
    return read_process_counter(pid, "io", b"read_bytes"), read_process_counter(pid, "io", b"write_bytes")


def has_working_dir(pid: int, directory: os.PathLike[str]) -> bool:
    """Return whether a directory is the working directory of a process."""
    path = query_process(pid, psutil.Process.cwd, "") if IS_PORTABLE else f"/proc/{pid}/cwd"
    try:
        return os.path.samestat(os.stat(path), os.stat(directory))
    except OSError:
        return False


def has_file_open(pid: int, file: os.stat_result) -> bool:
    """Return whether a process that this user may inspect has a file open."""
    if IS_PORTABLE:
        paths = query_process(pid, lambda process: [opened.path for opened in process.open_files()], list[str]())
    else:
        paths = [f"/proc/{pid}/fd/{descriptor}" for descriptor in list_numbered_entries(f"/proc/{pid}/fd")]
    for path in paths:
        try:
            if os.path.samestat(os.stat(path), file):
                return True
        except OSError:
            pass  # The descriptor has just been closed.
    return False


def list_files_open_for_writing(pid: int) -> list[os.stat_result]:
    """Return the status of the files that a process has opened for writing, even deleted ones. This needs Linux."""
    files = []
    for descriptor in list_numbered_entries(f"/proc/{pid}/fd"):
        link = f"/proc/{pid}/fd/{descriptor}"
        try:
            if os.lstat(link).st_mode & 0o200:  # The permissions of the link show how the file was opened.
                files.append(os.stat(link))
        except OSError:
            pass  # The descriptor has just been closed.
    return files


def count_threads(pid: int) -> int:
    """Count the threads of a process, or return 1 if that is unavailable."""
    return len(list_numbered_entries(f"/proc/{pid}/task")) or 1


def list_thread_names() -> list[str]:
    """Return the names of this process's threads, including those of compiled libraries. This needs Linux."""
    names = (read_kernel_file(f"/proc/self/task/{thread}/comm") for thread in list_numbered_entries("/proc/self/task"))
    return [name.decode(errors="replace").strip() for name in names if name]


def find_lock_holder(file: os.stat_result) -> int | None:
    """Return the process that has taken an `flock` on a file and still has the file open, if it is visible."""
    for line in read_kernel_file("/proc/locks").decode().splitlines():
        fields = line.split()  # The position, kind, mode, access, PID and `MAJOR:MINOR:INODE` of a lock.
        if fields[1:2] == ["FLOCK"] and fields[5].endswith(f":{file.st_ino}") and has_file_open(int(fields[4]), file):
            return int(fields[4])
    return None
