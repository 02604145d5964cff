"""The operating system's interfaces for processes, memory and files, as far as POSIX does not define them.

Warrener has to run on every build of CPython and on the old kernels of clusters. A Python from conda-forge is compiled
against an old C library, and lacks functions such as `pidfd_open`, `memfd_create` and `copy_file_range` even on a new
kernel. Nothing here uses them, so every Linux host runs the same code. proc(5) describes the files that are read.

macOS takes the *portable path*, which uses POSIX and psutil. So that it can be tested, Linux takes it too if the proc
file system has been moved to `/proc/portable`. Unlike a variable, that switch reaches every process. Only the few
branches that name `darwin` need a Mac.

Each job's runner imports this file. It therefore imports nothing from warrener, and on Linux
only those parts of the standard library that load quickly.
"""

from __future__ import annotations

import _thread
import ctypes
import fcntl
import os
import sys
import time

# pathlib and contextlib would take longer to import than all the rest.
# ruff: noqa: PTH101, PTH110, PTH116, PTH208
# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket
    from collections.abc import Callable
    from typing import Literal, TypeVar

    _T = TypeVar("_T")

if sys.platform == "linux":
    _IS_PORTABLE = os.path.exists("/proc/portable")
else:
    _IS_PORTABLE: Literal[True] = True
_PROC = "/proc/portable" if _IS_PORTABLE else "/proc"
"""Where Linux reads the values for which macOS has a call of its own."""
if _IS_PORTABLE:
    import resource
    import subprocess

    try:
        import psutil
    except ModuleNotFoundError:  # The helper of an SSH target does not bring it along.
        raise ImportError(f"this host does not run Linux, so install psutil for {sys.executable}") from None
    vars(psutil)["PROCFS_PATH"] = _PROC
    _UMASK = os.umask(0o077)
    os.umask(_UMASK)

O_SEARCH: int = os.O_RDONLY if _IS_PORTABLE else os.O_PATH
"""The flag that opens a directory only to refer to it. On Linux, that needs no permission to read it."""
MAX_SOCKET_PATH_BYTES = 103 if _IS_PORTABLE else 107
MAX_OPEN_FILES = 10_240 if _IS_PORTABLE else 65_536
"""A server's soft limit. Jobs inherit it, and some close every possible descriptor. macOS may refuse a higher one."""
MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024
PYTHON_OPTIONS = ("-P",) if _IS_PORTABLE else ("-I", "-S")
"""The options with which an interpreter loads no more than this module needs."""
SUPPORTS_FORK_SERVERS = not _IS_PORTABLE
"""The system libraries of macOS can crash after a fork, and its kernel can close a socket that is being passed on."""
SHUTDOWN_EXIT_CODES = (-15, -1, 143, 129)
"""How a process ends in a shutdown of its host: by SIGTERM or SIGHUP, or with the code that a shell makes of them."""
SHUTDOWN_WAIT_S = 2.0
"""The longest expected time between the first and the last process that a shutdown signals."""

_LIBC = ctypes.CDLL(None, use_errno=True)
_prlimit: Callable[..., int]
if not _IS_PORTABLE:
    _prlimit = _LIBC.prlimit  # Otherwise every forked command would create this and the next again.
_Limits = ctypes.c_ulong * 2
_SIGKILL = 9
_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36
_RLIMIT_LOCKS = 10
_IN_OPEN = 0x20
_FICLONE = 0x40049409
_SYS_IOPRIO_GET = {"x86_64": 252, "aarch64": 31, "ppc64le": 274}.get(os.uname().machine)
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_SHARED_MEMORY_PATHS = (b"/dev/zero", b"/dev/shm/", b"/SYSV", b"/memfd:")
_HAS_CHILDREN_FILES = os.path.exists(f"/proc/self/task/{os.getpid()}/children")
_WATCHDOG_SCRIPT = 'exec 3<&0; { read -r owner && { read -r _; kill -s KILL -- "$owner"; }; } <&3 &'
_argument_addresses: list[int] = []
_host_names: list[str] = []
_orphan_markers: set[bytes] = set()
_seen_descendants: set[psutil.Process] = set()
_UNAVAILABLE = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The errors for a process that has exited or belongs to another user."""


def raise_open_file_limit() -> int:
    """Raise this process's soft limit on open files towards `MAX_OPEN_FILES`, and return the new limit."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = max(soft, min(hard, MAX_OPEN_FILES))
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    return limit


def _read(path: str) -> bytes:
    """Return a file of the kernel, or nothing if it is unavailable. Raises `OSError` if no descriptor is free."""
    try:
        file = os.open(path, os.O_RDONLY)
        chunks = []
        try:
            while chunk := os.read(file, 16 * 1024):
                chunks.append(chunk)
        finally:
            os.close(file)
        return b"".join(chunks)
    except _UNAVAILABLE:
        return b""


def _list_numbers(directory: str) -> list[int]:
    try:
        return [int(name) for name in os.listdir(directory) if name.isdecimal()]
    except _UNAVAILABLE:
        return []


def _query(pid: int, read: Callable[[psutil.Process], _T], default: _T) -> _T:
    """Return what psutil knows about a process, or a default if that is unavailable."""
    try:
        return read(psutil.Process(pid)) if pid else default
    except (psutil.Error, *_UNAVAILABLE):
        return default


def _check_result(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _prctl(option: int, value: int | bytes) -> None:
    if not _IS_PORTABLE:
        _LIBC.prctl(option, value, 0, 0, 0)


# ── The host ──


def _read_boot_id() -> str:
    if sys.platform == "darwin":  # The time of the boot would change whenever the clock is set.
        text = ctypes.create_string_buffer(64)
        size = ctypes.c_size_t(64)
        _check_result(_LIBC.sysctlbyname(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t(0)))
        return text.value.decode()
    return _read(f"{_PROC}/sys/kernel/random/boot_id").decode().strip()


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
    return [*map(os.fsdecode, _read("/proc/self/mountinfo").splitlines())]


def get_uptime_s() -> float:
    """Return the seconds since the machine booted, including time spent suspended."""
    return time.clock_gettime(time.CLOCK_MONOTONIC if _IS_PORTABLE else time.CLOCK_BOOTTIME)


def count_cpus() -> int:
    """Count the cores that this process may use, within its affinity mask and its Slurm allocation."""
    cores = (os.cpu_count() or 1) if _IS_PORTABLE else len(os.sched_getaffinity(0))
    return min(cores, _get_allocated("CPUS_ON_NODE") or cores)


def restrict_cpus(positions: list[int], total: int) -> None:
    """Bind this process to some of its cores, given by their positions, if it has exactly `total` cores."""
    if sys.platform == "linux" and len(cores := sorted(os.sched_getaffinity(0))) == total:
        os.sched_setaffinity(0, [cores[position] for position in positions])


def get_memory_limit_bytes() -> int:
    """Return the memory that this process and its children may use, within their cgroups and their Slurm allocation."""
    allocated_mib = (
        _get_allocated("MEM_PER_NODE")
        or _get_allocated("MEM_PER_CPU") * _get_allocated("CPUS_ON_NODE")
        or _get_allocated("MEM_PER_GPU") * _get_allocated("GPUS_ON_NODE")
    )
    limits = [os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES, allocated_mib * 1024 * 1024]
    group = find_memory_cgroup(os.getpid()) or "/sys/fs/cgroup/memory"  # A container sees its cgroup as the root.
    while group.startswith("/sys/fs/cgroup"):
        values = (_read(f"{group}/{name}").strip() for name in ("memory.max", "memory.limit_in_bytes"))
        limits += [int(value) for value in values if value.isdigit()]
        group = group.rpartition("/")[0]
    return min(filter(None, limits))


def measure_disk(directory: str | bytes | os.PathLike[str]) -> tuple[int, int, int]:
    """Return the size of a directory's disk, its free space, and the reserve that must stay free, in bytes.

    The reserve is for the database and the broker, which may share the disk. It is a twentieth, and at most 2 GiB.
    """
    disk = os.statvfs(directory)
    size_bytes = disk.f_blocks * disk.f_frsize
    return size_bytes, disk.f_bavail * disk.f_frsize, min(size_bytes // 20, 2 * 1024**3)


def _get_allocated(name: str) -> int:
    """Return an output variable of sbatch(1), or 0 if this process is not on a node of an allocation."""
    value = os.environ.get(f"SLURM_{name}", "")
    return int(value) if value.isdecimal() and "SLURM_CPUS_ON_NODE" in os.environ else 0


def get_pid_namespace() -> int:
    """Return a number that is equal for the processes of this host that see the same process IDs."""
    return 0 if _IS_PORTABLE else os.stat("/proc/self/ns/pid").st_ino


# ── Inspecting processes ──


class ProcessStatus:
    """A snapshot of a process. If the process does not exist, it is not running and its `start_time` is empty.

    Attributes:
        name: The name of its program.
        start_time: An opaque text. Together with the PID, it identifies the process until the next reboot.
        started_s: When it started, on the clock of `get_uptime_s`.
        is_running: Whether any of its threads has not exited.
        cpu_s: Its CPU time, including that of the children that it has waited for.
        caught_signals: A mask in which bit N - 1 is set if the process has a handler for signal N.
        masked_signals: The same for the signals that it blocks or ignores.

    Raises:
        OSError: If no file descriptor is free.
    """

    def __init__(self, pid: int) -> None:
        head, _, tail = _read(f"/proc/{pid}/stat").rpartition(b")")
        fields = tail.split() or [b"X", *[b"0"] * 31]
        self.name = head.partition(b"(")[2].decode(errors="replace")
        self.parent = int(fields[1])
        self.session = int(fields[3])
        self.start_time = fields[19].decode() if tail else ""
        self.started_s = int(fields[19]) / _TICKS_PER_S
        self.is_running = fields[0] not in b"ZX" or int(fields[17]) > 1
        self.cpu_s = sum(map(int, fields[11:15])) / _TICKS_PER_S
        self.caught_signals = int(fields[31])
        self.masked_signals = int(fields[29]) | int(fields[30])
        if _IS_PORTABLE:
            _query(pid, self._read_portably, None)

    def _read_portably(self, process: psutil.Process) -> None:
        with process.oneshot():
            self.parent = process.ppid()
            self.session = os.getsid(process.pid)
            self.started_s = get_uptime_s() - (time.time() - process.create_time())
            # Unlike `create_time`, psutil's own identity of a process is not adjusted when the clock is set.
            self.start_time = str(hash(process))
            self.is_running = process.status() != psutil.STATUS_ZOMBIE
            self.masked_signals, self.caught_signals = _read_signal_masks(process.pid)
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
        _LIBC.sysctl(name, 4, info, ctypes.byref(size), None, ctypes.c_size_t(0))
        return info[58], info[59]  # `p_sigignore` and `p_sigcatch` in `struct kinfo_proc`.
    ignored, caught = _read(f"{_PROC}/{pid}/stat").rpartition(b")")[2].split()[30:32] or (b"0", b"0")
    return int(ignored), int(caught)


def is_running(pid: int, start_time: str) -> bool:
    """Return whether exactly this process is still running. See `ProcessStatus`."""
    status = ProcessStatus(pid)
    return status.is_running and status.start_time == start_time


def list_pids() -> list[int]:
    """List the processes of this host."""
    return [*filter(None, psutil.pids())] if _IS_PORTABLE else _list_numbers("/proc")  # macOS has a process 0.


def list_descendants(ancestor: int = 0) -> list[int]:
    """List the descendants of a process, by default of this one, parents first.

    Processes that start or exit during the scan may be missed, so call this repeatedly.
    """
    if _IS_PORTABLE:
        return _scan_descendants(ancestor)
    # Not every kernel lists children. A scan of the whole host is too slow for every job on those that do.
    scanned: dict[int, list[int]] = {}
    for pid in () if _HAS_CHILDREN_FILES else list_pids():
        scanned.setdefault(ProcessStatus(pid).parent, []).append(pid)
    found = [ancestor or os.getpid()]
    for pid in found:
        found += scanned.pop(pid, ())
        for thread in _list_numbers(f"/proc/{pid}/task") if _HAS_CHILDREN_FILES else ():
            found += map(int, _read(f"/proc/{pid}/task/{thread}/children").split())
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
        _query(pid, add, None)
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
    return _IS_PORTABLE and bool(list_descendants())


def read_arguments(pid: int) -> list[bytes]:
    """Return the command line of a process, or nothing if it is unavailable."""
    return _read(f"/proc/{pid}/cmdline").split(b"\0")[:-1]


def read_environment(pid: int) -> list[bytes]:
    """Return the `NAME=value` entries with which a process was started, or nothing if they are unavailable."""
    if _IS_PORTABLE:
        try:
            variables = _query(pid, psutil.Process.environ, dict[str, str]())
        except (OSError, SystemError):  # macOS has various errors for a process that is starting or exiting.
            return []
        return [os.fsencode(f"{name}={value}") for name, value in variables.items()]
    return _read(f"/proc/{pid}/environ").split(b"\0")[:-1]


def read_user(pid: int) -> int:
    """Return the real user ID of a process, or 0 if it is unavailable."""
    return _read_counter(pid, "status", b"Uid")


def read_io_bytes(pid: int) -> tuple[int, int]:
    """Return how much a process and the children that it has waited for have read from disks and written to them."""
    return _read_counter(pid, "io", b"read_bytes"), _read_counter(pid, "io", b"write_bytes")


def _read_counter(pid: int, file: str, name: bytes) -> int:
    rest = _read(f"/proc/{pid}/{file}").partition(b"\n%s:" % name)[2]
    return int(rest.split()[0]) if rest else 0


def has_working_dir(pid: int, directory: os.PathLike[str]) -> bool:
    """Return whether a directory is the working directory of a process."""
    path = _query(pid, psutil.Process.cwd, "") if _IS_PORTABLE else f"/proc/{pid}/cwd"
    try:
        return os.path.samestat(os.stat(path), os.stat(directory))
    except OSError:
        return False


def has_file_open(pid: int, file: os.stat_result) -> bool:
    """Return whether a process that this user may inspect has a file open."""
    if _IS_PORTABLE:
        paths = _query(pid, lambda process: [opened.path for opened in process.open_files()], list[str]())
    else:
        paths = [f"/proc/{pid}/fd/{descriptor}" for descriptor in _list_numbers(f"/proc/{pid}/fd")]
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
    for descriptor in _list_numbers(f"/proc/{pid}/fd"):
        link = f"/proc/{pid}/fd/{descriptor}"
        try:
            if os.lstat(link).st_mode & 0o200:  # The permissions of the link show how the file was opened.
                files.append(os.stat(link))
        except OSError:
            pass  # The descriptor has just been closed.
    return files


def count_threads(pid: int) -> int:
    """Count the threads of a process, or return 1 if that is unavailable."""
    return len(_list_numbers(f"/proc/{pid}/task")) or 1


def list_thread_names() -> list[str]:
    """Return the names of this process's threads, including those of compiled libraries. This needs Linux."""
    names = (_read(f"/proc/self/task/{thread}/comm") for thread in _list_numbers("/proc/self/task"))
    return [name.decode(errors="replace").strip() for name in names if name]


def list_shared_mappings() -> set[bytes]:
    """Return the memory that this process can write, and would share with a forked one. This needs Linux."""
    return {line for line in _read("/proc/self/maps").splitlines() if b" rw-s " in line or b" rwxs " in line}


def find_lock_holder(file: os.stat_result) -> int | None:
    """Return the process that has taken an `flock` on a file and still has the file open, if it is visible."""
    for line in _read("/proc/locks").decode().splitlines():
        match line.split():
            case [_, "FLOCK", _, _, pid, lock_id, *_] if lock_id.endswith(f":{file.st_ino}"):
                if has_file_open(int(pid), file):
                    return int(pid)
    return None


# ── Memory ──


def read_resident_bytes(pid: int) -> int:
    """Return the resident set size of a process, or 0. It includes mapped files, and pages that others share."""
    if _IS_PORTABLE:
        return _query(pid, lambda process: int(process.memory_info().rss), 0)
    pages = _read(f"/proc/{pid}/statm").split()
    return int(pages[1]) * _PAGE_BYTES if pages else 0


def read_peak_resident_bytes(pid: int) -> int:
    """Return the highest value that `read_resident_bytes` has had."""
    return _read_counter(pid, "status", b"VmHWM") * 1024


def measure_memory_bytes(pids: list[int]) -> int:
    """Return the resident memory that some processes need together. This takes about 10 ms for each GiB.

    As in a cgroup, a page that they share counts once. Mapped files do not count, because the kernel can evict them.
    """
    if sys.platform == "darwin":
        return sum(map(_read_footprint_bytes, pids))
    total_kib = 0
    for pid in pids:
        if _read(f"{_PROC}/{pid}/statm") == _read(f"{_PROC}/{ProcessStatus(pid).parent}/statm"):
            continue  # Between vfork and exec, a child reports its parent's memory as its own.
        is_shared_memory = False
        share_kib = 0
        for line in _read(f"{_PROC}/{pid}/smaps").splitlines():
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
    _LIBC.proc_pid_rusage(pid, 0, usage)
    return int(usage[9])  # `ri_phys_footprint` in `struct rusage_info_v0` of <sys/resource.h>.


def find_memory_cgroup(pid: int) -> str:
    """Return the directory of a process's memory cgroup, or an empty string."""
    for line in os.fsdecode(_read(f"/proc/{pid}/cgroup")).splitlines():
        _, controller, path = line.split(":", 2)
        if controller in ("", "memory") and os.access(f"/sys/fs/cgroup/{controller}{path}/memory.stat", os.R_OK):
            return f"/sys/fs/cgroup/{controller}{path}"
    return ""


def set_idle_priority() -> None:
    """Give this process and its future children the lowest claim to the cores among the processes of their cgroup."""
    os.nice(19)
    if sys.platform == "linux":  # This has a fifth of the weight that the highest nice value has.
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))


def set_oom_score(score: bytes) -> bytes:
    """Adjust how likely the OOM killer is to choose this process and its future children. Return the earlier score."""
    try:
        file = os.open("/proc/self/oom_score_adj", os.O_RDWR)
        try:
            earlier = os.pread(file, 16, 0)
            os.write(file, score)
            return earlier
        finally:
            os.close(file)
    except OSError:
        return b"0"


def set_subreaper(*, enabled: bool) -> None:
    """Choose whether orphaned descendants become children of this process."""
    _prctl(_PR_SET_CHILD_SUBREAPER, int(enabled))


def set_inspectable(*, enabled: bool) -> None:
    """Choose whether other processes of the same user can read this one's memory and descriptors."""
    _prctl(_PR_SET_DUMPABLE, int(enabled))


def exit_with_parent() -> None:
    """Make the kernel kill this process when its parent dies."""
    _prctl(_PR_SET_PDEATHSIG, _SIGKILL)


def open_kill_pipe() -> tuple[int, int]:
    """Return a pipe that kills its owner (see `set_kill_pipe_owner`) when it is closed, or when this process dies.

    `exit_with_parent` alone would not reach the command's children. With O_ASYNC, closing one end of a pipe sends a
    signal to the owner of the other end. Both ends are prepared, because either may be closed first. On the
    portable path, a shell outside this process's session waits for the end of the pipe.
    """
    ends = os.pipe()
    if _IS_PORTABLE:
        watchdog = ["/bin/sh", "-c", _WATCHDOG_SCRIPT]
        subprocess.run(watchdog, stdin=ends[0], cwd="/", env={}, start_new_session=True, check=True)  # noqa: S603
        return ends
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETSIG, _SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return ends


def set_kill_pipe_owner(ends: tuple[int, ...], pid: int) -> None:
    """Choose the process that a pipe from `open_kill_pipe` kills, or the process group if `pid` is negative."""
    if _IS_PORTABLE:
        os.write(ends[1], b"%d\n" % pid)
        return
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETOWN, pid)


def kill_group_on_hangup(descriptor: int, *, enabled: bool) -> None:
    """Make the kernel kill this process's group when a socket becomes readable or is closed. This needs Linux."""
    fcntl.fcntl(descriptor, getattr(fcntl, "F_SETSIG"), _SIGKILL)  # noqa: B009 - macOS lacks it
    fcntl.fcntl(descriptor, fcntl.F_SETOWN, -os.getpgrp())
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC if enabled else 0)


def set_process_marker(pid: int, marker: int) -> int:
    """Give a process a number that its descendants inherit, even with a new session and an empty environment.

    The number is the soft RLIMIT_LOCKS, which Linux does not enforce. Nothing happens if the hard limit is lower.
    PID 0 means this process, whose earlier number is returned.
    """
    if _IS_PORTABLE:
        return 0
    limits = _read_lock_limits(0)
    earlier, limits[0] = limits[0], marker
    _prlimit(pid, _RLIMIT_LOCKS, limits, None)
    return int(earlier)


def has_process_marker(pid: int, marker: int) -> bool:
    """Return whether a process has a number from `set_process_marker`, which must not be 0."""
    return not _IS_PORTABLE and bool(marker and _read_lock_limits(pid)[0] == marker)


def _read_lock_limits(pid: int) -> ctypes.Array[ctypes.c_ulong]:
    limits = _Limits()
    _prlimit(pid, _RLIMIT_LOCKS, None, limits)
    return limits


def read_inherited_settings(session_files: tuple[str, ...] = ("autogroup",)) -> list[object]:
    """Return the settings of this process that another process can change, and that a child would inherit."""
    if _IS_PORTABLE:
        limits = [resource.getrlimit(kind) for name, kind in vars(resource).items() if name.startswith("RLIMIT_")]
        return [*limits, os.getpriority(os.PRIO_PROCESS, 0)]
    files = ("limits", "cgroup", "oom_score_adj", *session_files, "coredump_filter", "timerslack_ns")
    return [
        *(_read(f"/proc/self/{name}") for name in files),
        os.getpriority(os.PRIO_PROCESS, 0),
        os.sched_getaffinity(0),
        _LIBC.sched_getscheduler(0),
        _SYS_IOPRIO_GET and _LIBC.syscall(_SYS_IOPRIO_GET, 1, 0),
    ]


def read_process_context() -> list[object]:
    """Return what a child in a new session would inherit, apart from the environment variables and open files."""
    if _IS_PORTABLE:
        directory = _query(os.getpid(), psutil.Process.cwd, ""), os.stat(".").st_ino
        return [get_umask(), os.geteuid(), os.getegid(), sorted(os.getgroups()), directory, *read_inherited_settings()]
    fields = (b"Umask", b"Uid", b"Gid", b"Groups", b"Cap", b"NoNewPrivs", b"Seccomp", b"Cpus_allowed", b"Mems_allowed")
    links = [f"/proc/self/{name}" for name in ("cwd", "root", "ns/mnt", "ns/net", "ns/pid", "ns/user")]
    return [
        *(line for line in _read("/proc/self/status").splitlines() if line.startswith(fields)),
        *((os.readlink(link), os.stat(link).st_ino) for link in links if os.access(link, os.F_OK)),  # noqa: PTH115
        *read_inherited_settings(session_files=()),
    ]


_INHERITED_LIMITS = ("AS", "CPU", "DATA", "FSIZE", "MEMLOCK", "NOFILE", "NPROC", "RSS", "STACK")
"""Core dumps stay off, because they may contain secrets. `set_process_marker` needs RLIMIT_LOCKS."""


def read_process_settings() -> list[str]:
    """Return this process's group, nice value, cores and resource limits, each as `NAME=NUMBER,NUMBER,...`."""
    import resource

    settings = {"group": [os.getegid()], "nice": [os.getpriority(os.PRIO_PROCESS, 0)]}
    if not _IS_PORTABLE:
        settings["cores"] = sorted(os.sched_getaffinity(0))
    for name in _INHERITED_LIMITS:
        settings[f"RLIMIT_{name}"] = [*resource.getrlimit(getattr(resource, f"RLIMIT_{name}"))]
    return [f"{name}={','.join(map(str, numbers))}" for name, numbers in settings.items()]


def apply_process_settings(settings: list[str]) -> None:
    """Give this process the result of `read_process_settings` in another, and warn about what it cannot get.

    The settings may also have `umask=NUMBER`. Without privileges, a process cannot change its group, raise a hard
    limit, or lower its nice value.
    """
    refused = []
    for setting in settings:
        name, _, numbers = setting.partition("=")
        try:
            _apply_process_setting(name, [*map(int, numbers.split(","))])
        except (OSError, ValueError):
            if name != "nice":  # A lower priority changes no result.
                refused.append(name)
    if refused:
        message = (
            f"warning: this job has the server's {' and '.join(refused)} instead of your command's, because another "
            "command has started the server; to change that, use `warrener down` when its runs have finished\n"
        )
        os.write(2, message.encode())


def _apply_process_setting(name: str, numbers: list[int]) -> None:
    import resource

    if name == "group":
        if numbers[0] != os.getegid():
            os.setgid(numbers[0])
    elif name == "umask":
        os.umask(numbers[0])
    elif name == "nice":
        os.setpriority(os.PRIO_PROCESS, 0, numbers[0])
    elif not _IS_PORTABLE and name == "cores":
        os.sched_setaffinity(0, numbers)
    else:
        kind = getattr(resource, name)
        soft, hard = numbers
        highest = resource.getrlimit(kind)[1]

        def exceeds_highest(limit: int) -> bool:
            return highest != resource.RLIM_INFINITY and (limit == resource.RLIM_INFINITY or limit > highest)

        if exceeds_highest(soft):
            resource.setrlimit(kind, (highest, highest))
            raise PermissionError
        resource.setrlimit(kind, (soft, highest if exceeds_highest(hard) else hard))


def wrap_with_process_settings(argv: list[str], umask: int, settings: list[str]) -> list[str]:
    """Return a command that executes another with a umask and the result of `read_process_settings`."""
    script = (
        f"import os, sys; sys.path.append({os.path.dirname(__file__)!r}); import system; "  # noqa: PTH120
        f"os.umask({umask}); system.apply_process_settings({settings!r}); os.execvp(sys.argv[1], sys.argv[1:])"
    )
    return [sys.executable, *PYTHON_OPTIONS, "-c", script, *argv]


def set_process_title(title: bytes) -> None:
    """Replace the process name and the command line that `ps` shows."""
    if _IS_PORTABLE:
        return
    _prctl(_PR_SET_NAME, title.partition(b" ")[0])
    if not _argument_addresses:
        _argument_addresses.extend(map(int, _read("/proc/self/stat").rpartition(b")")[2].split()[45:47]))
    start, end = _argument_addresses
    if start < end:  # Some sandboxes do not reveal the addresses.
        ctypes.memmove(start, title[: end - start - 1].ljust(end - start, b"\0"), end - start)


# ── Files, pipes and sockets ──


def get_umask() -> int:
    """Return the process's umask. `os.umask` would change it for a moment, while other threads create files."""
    if _IS_PORTABLE:
        return _UMASK
    return int((_read("/proc/self/status").partition(b"Umask:")[2] or b"022").split()[0], 8)


def get_new_file_group(directory: os.stat_result, process_group: int) -> int:
    """Return the group of a file that a process creates in a directory. On macOS, it is always the directory's."""
    is_inherited = sys.platform == "darwin" or directory.st_mode & 0o2000
    return directory.st_gid if is_inherited else process_group


def close_descriptors(first: int) -> None:
    """Close all file descriptors from a number on."""
    # macOS, and a Python that was built without `close_range`, try each number in the range.
    os.closerange(first, max(_list_numbers("/dev/fd"), default=os.sysconf("SC_OPEN_MAX")) + 1)


def read_extended_attribute(path: os.PathLike[str], name: str) -> bytes:
    """Return an extended attribute of a file, or nothing if it is unavailable."""
    try:
        return b"" if _IS_PORTABLE else os.getxattr(path, name)
    except OSError:
        return b""


def flush_c_streams() -> None:
    """Write what compiled libraries have buffered, which `os._exit` would discard."""
    _LIBC.fflush(None)


def open_input_pipe(data: bytes) -> int:
    """Return a descriptor from which another process can read some data, which never touches a disk.

    A thread writes what does not fit into the pipe, until the reader has either read it or closed the pipe.
    """
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    if rest := data[os.write(writing, data) :]:
        _thread.start_new_thread(_write_and_close, (writing, rest))
    else:
        os.close(writing)
    return reading


def _write_and_close(pipe: int, data: bytes) -> None:
    os.set_blocking(pipe, True)
    try:
        with open(pipe, "wb") as file:
            file.write(data)
    except BrokenPipeError:
        pass


def open_unnamed_file(directory: str) -> int:
    """Create a file that `link_open_file` can name later. Raises `OSError` if the file system does not support that."""
    return os.open(directory, getattr(os, "O_TMPFILE", os.O_DIRECTORY) | os.O_WRONLY | os.O_CLOEXEC, 0o600)


def link_open_file(file: int, name: str, dir_fd: int) -> None:
    """Create a hard link to an open file. Raises `OSError` on failure."""
    os.link(f"/proc/self/fd/{file}", name, dst_dir_fd=dir_fd, follow_symlinks=True)


def chmod_directory(name: str, mode: int, dir_fd: int) -> None:
    """Set the permissions of a directory, without following a symbolic link. Raises `OSError` on failure."""
    if _IS_PORTABLE:
        os.chmod(name, mode, dir_fd=dir_fd, follow_symlinks=False)  # Old C libraries for Linux cannot do this.
        return
    handle = os.open(name, O_SEARCH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=dir_fd)
    try:
        os.chmod(f"/proc/self/fd/{handle}", mode)
    finally:
        os.close(handle)


def allocate_space(file: int, size_bytes: int) -> None:
    """Make an empty, open file occupy disk space. Raises `OSError` on failure."""
    if _IS_PORTABLE:
        with open(file, "wb", closefd=False) as stream:
            stream.write(bytes(size_bytes))
        return
    os.posix_fallocate(file, 0, size_bytes)


def sync_data(file: int) -> None:
    """Flush the content of an open file to disk, but not necessarily its times. Raises `OSError` on failure."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)  # `fsync` leaves the data in the drive's cache.
        except OSError:  # Not every file system supports it.
            os.fsync(file)
    elif _IS_PORTABLE:
        os.fsync(file)
    else:
        os.fdatasync(file)


def sync_filesystem(dir_fd: int) -> None:
    """Flush the whole file system that contains a directory, instead of syncing many files one by one.

    Raises:
        OSError: If syncfs(2) fails.
    """
    if sys.platform != "darwin":
        _check_result(_LIBC.syncfs(dir_fd))
    elif _LIBC.fsync_volume_np(dir_fd, 3) != 0:  # SYNC_VOLUME_FULLSYNC and SYNC_VOLUME_WAIT in <unistd.h>.
        os.sync()
        sync_data(dir_fd)


def try_reflink(source: int, target: int) -> bool:
    """Make an open file share the blocks of another until either is modified, and return whether that is supported."""
    if _IS_PORTABLE:
        return False
    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:
        return False
    return True


def try_copy_range(source: int, target: int, offset: int, size_bytes: int) -> int:
    """Let the kernel copy a part of an open file to the same offset of another. Return how much, or 0 if it cannot."""
    if _IS_PORTABLE:
        return 0
    os.lseek(target, offset, os.SEEK_SET)
    try:
        return os.sendfile(target, source, offset, size_bytes)
    except OSError:
        return 0


def watch_opening(paths: list[bytes]) -> int | None:
    """Return a descriptor that becomes readable when any process opens one of some files, if that can be observed."""
    if _IS_PORTABLE:
        return None
    events: int = _LIBC.inotify_init1(os.O_CLOEXEC)
    return events if max(_LIBC.inotify_add_watch(events, path, _IN_OPEN) for path in paths) >= 0 else None


def send_without_signal(connection: socket.socket, data: bytes) -> None:
    """Send all of some data. Where the system allows it, a closed peer causes no SIGPIPE."""
    import socket

    connection.sendall(data, getattr(socket, "MSG_NOSIGNAL", 0))


def get_peer_user(connection: socket.SocketType) -> int:
    """Return the ID of the user at the other end of a Unix socket."""
    if sys.platform == "darwin":
        user = ctypes.c_uint32()
        group = ctypes.c_uint32()
        _check_result(_LIBC.getpeereid(connection.fileno(), ctypes.byref(user), ctypes.byref(group)))
        return user.value
    else:  # noqa: RET505 - mypy skips a branch for another platform only if it is explicit
        from socket import SO_PEERCRED, SOL_SOCKET

        return int.from_bytes(connection.getsockopt(SOL_SOCKET, SO_PEERCRED, 12)[4:8], sys.byteorder)


# These constants and structures are described in sock_diag(7).
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_TCP_LISTEN = 10
_ANY = 0xFFFF_FFFF
_NETLINK_HEADER = "=IHHII"
_NETLINK_HEADER_BYTES = 16
_DIAG_RESPONSE = "=xB62xII"
"""The state, the user and the inode in `struct inet_diag_msg`."""


def find_local_peer_user(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the ID of the user who owns the client's end of a TCP connection within this host.

    Args:
        client: The IP address and port of the client.
        server: The IP address and port that the client has connected to.

    Returns:
        The user's ID, or `None` if the client is on another host or has closed its socket, or if the kernel does not
        provide this information.
    """
    if _IS_PORTABLE:
        return None
    import ipaddress
    import socket
    import struct

    try:
        source = ipaddress.ip_address(client[0])
        destination = ipaddress.ip_address(server[0])
        family = socket.AF_INET if isinstance(source, ipaddress.IPv4Address) else socket.AF_INET6
        request = (
            struct.pack("=BBxxI", family, socket.IPPROTO_TCP, _ANY)
            + struct.pack("!HH16s16s", client[1], server[1], source.packed, destination.packed)
            + struct.pack("=III", 0, _ANY, _ANY)
        )
        header = struct.pack(
            _NETLINK_HEADER, _NETLINK_HEADER_BYTES + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0
        )
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(header + request)
            response = kernel.recv(4096, socket.MSG_DONTWAIT)  # The kernel has already answered during `send`.
        if struct.unpack_from(_NETLINK_HEADER, response)[1] != _SOCK_DIAG_BY_FAMILY:
            return None
        state, user, inode = struct.unpack_from(_DIAG_RESPONSE, response, _NETLINK_HEADER_BYTES)
    except (OSError, ValueError, struct.error):
        return None
    # The kernel reports a closed socket as root's, and falls back to a listening socket that has the client's port.
    return int(user) if inode and state != _TCP_LISTEN else None
