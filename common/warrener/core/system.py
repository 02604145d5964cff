"""The operating system's interfaces for processes, memory and files, as far as POSIX does not define them.

Warrener has to run on every build of CPython and on the old kernels of clusters. A Python from conda-forge is compiled
against an old C library, and lacks functions such as `pidfd_open`, `memfd_create` and `copy_file_range` even on a new
kernel. Nothing here uses them, so every host runs the same code. proc(5) describes the files that are read.

Each job's runner imports this file as the top-level module `system`. It therefore imports nothing from warrener, and
only those parts of the standard library that load quickly.
"""

from __future__ import annotations

import _socket
import _thread
import ctypes
import fcntl
import os
import sys
import time

# pathlib and contextlib would take longer to import than all the rest.
# ruff: noqa: PTH101, PTH110, PTH116, PTH208

O_SEARCH = os.O_PATH
"""The flag that opens a file or directory only to refer to it, which needs no permission to read it."""

_LIBC = ctypes.CDLL(None, use_errno=True)
_prlimit, _Limits = _LIBC.prlimit, ctypes.c_ulong * 2  # Otherwise every forked command would create these again.
_SIGKILL = 9
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 1, 4, 15, 36
_RLIMIT_LOCKS = 10
_IN_OPEN = 0x20
_FICLONE = 0x40049409
_SYS_IOPRIO_GET = {"x86_64": 252, "aarch64": 31, "ppc64le": 274}.get(os.uname().machine)
_PAGE_BYTES, _TICKS_PER_S = os.sysconf("SC_PAGE_SIZE"), os.sysconf("SC_CLK_TCK")
_SHARED_MEMORY_PATHS = (b"/dev/zero", b"/dev/shm/", b"/SYSV", b"/memfd:")
_HAS_CHILDREN_FILES = os.path.exists(f"/proc/self/task/{os.getpid()}/children")
_argument_addresses: list[int] = []
_UNAVAILABLE = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The errors for a process that has exited or belongs to another user."""


def _read(path: str) -> bytes:
    """Return a file of the kernel, or nothing if it is unavailable. Raises `OSError` if no descriptor is free."""
    try:
        file, chunks = os.open(path, os.O_RDONLY), []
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


# ── The host ──

BOOT_ID = _read("/proc/sys/kernel/random/boot_id").decode().strip()
"""A value that changes with every reboot."""


def get_uptime_s() -> float:
    """Return the seconds since the machine booted, including time spent suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def count_cpus() -> int:
    """Count the cores that this process may use, within its affinity mask and its Slurm allocation."""
    cores = len(os.sched_getaffinity(0))
    return min(cores, _get_allocated("CPUS_ON_NODE") or cores)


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


def _get_allocated(name: str) -> int:
    """Return an output variable of sbatch(1), or 0 if this process is not on a node of an allocation."""
    value = os.environ.get(f"SLURM_{name}", "")
    return int(value) if value.isdecimal() and "SLURM_CPUS_ON_NODE" in os.environ else 0


def get_pid_namespace() -> int:
    """Return a number that is equal for the processes of this host that see the same process IDs."""
    return os.stat("/proc/self/ns/pid").st_ino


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
        self.parent, self.session = int(fields[1]), int(fields[3])
        self.start_time = fields[19].decode() if tail else ""
        self.started_s = int(fields[19]) / _TICKS_PER_S
        self.is_running = fields[0] not in b"ZX" or int(fields[17]) > 1
        self.cpu_s = sum(map(int, fields[11:15])) / _TICKS_PER_S
        self.caught_signals = int(fields[31])
        self.masked_signals = int(fields[29]) | int(fields[30])


def is_running(pid: int, start_time: str) -> bool:
    """Return whether exactly this process is still running. See `ProcessStatus`."""
    status = ProcessStatus(pid)
    return status.is_running and status.start_time == start_time


def list_pids() -> list[int]:
    """List the processes of this host."""
    return _list_numbers("/proc")


def list_descendants(ancestor: int = 0) -> list[int]:
    """List the descendants of a process, by default of this one, parents first.

    Processes that start or exit during the scan may be missed, so call this repeatedly.
    """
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


def read_arguments(pid: int) -> list[bytes]:
    """Return the command line of a process, or nothing if it is unavailable."""
    return _read(f"/proc/{pid}/cmdline").split(b"\0")[:-1]


def read_environment(pid: int) -> list[bytes]:
    """Return the `NAME=value` entries with which a process was started, or nothing if they are unavailable."""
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
    try:
        return os.path.samestat(os.stat(f"/proc/{pid}/cwd"), os.stat(directory))
    except OSError:
        return False


def has_file_open(pid: int, file: os.stat_result) -> bool:
    """Return whether a process that this user may inspect has a file open."""
    for descriptor in _list_numbers(f"/proc/{pid}/fd"):
        try:
            if os.path.samestat(os.stat(f"/proc/{pid}/fd/{descriptor}"), file):
                return True
        except OSError:
            pass  # The descriptor has just been closed.
    return False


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
    pages = _read(f"/proc/{pid}/statm").split()
    return int(pages[1]) * _PAGE_BYTES if pages else 0


def read_peak_resident_bytes(pid: int) -> int:
    """Return the highest value that `read_resident_bytes` has had."""
    return _read_counter(pid, "status", b"VmHWM") * 1024


def measure_memory_bytes(pids: list[int]) -> int:
    """Return the resident memory that some processes need together. This takes about 10 ms for each GiB.

    As in a cgroup, a page that they share counts once. Mapped files do not count, because the kernel can evict them.
    """
    total_kib = 0
    for pid in pids:
        if _read(f"/proc/{pid}/statm") == _read(f"/proc/{ProcessStatus(pid).parent}/statm"):
            continue  # Between vfork and exec, a child reports its parent's memory as its own.
        is_shared_memory, share_kib = False, 0
        for line in _read(f"/proc/{pid}/smaps").splitlines():
            if line.startswith(b"Pss:"):
                share_kib = int(line.split()[1])
            elif line.startswith(b"Anonymous:"):
                total_kib += share_kib if is_shared_memory else min(share_kib, int(line.split()[1]))
            elif not line[:1].isupper():  # A mapping starts with its address, and ends with its path.
                is_shared_memory = line[line.find(b"/") :].startswith(_SHARED_MEMORY_PATHS)
    return total_kib * 1024


def find_memory_cgroup(pid: int) -> str:
    """Return the directory of a process's memory cgroup, or an empty string."""
    for line in os.fsdecode(_read(f"/proc/{pid}/cgroup")).splitlines():
        _, controller, path = line.split(":", 2)
        if controller in ("", "memory") and os.access(f"/sys/fs/cgroup/{controller}{path}/memory.stat", os.R_OK):
            return f"/sys/fs/cgroup/{controller}{path}"
    return ""


def set_oom_score(score: bytes) -> None:
    """Adjust how likely the OOM killer is to choose this process and its future children."""
    try:
        file = os.open("/proc/self/oom_score_adj", os.O_WRONLY)
        try:
            os.write(file, score)
        finally:
            os.close(file)
    except OSError:
        pass


# ── Controlling processes ──


def set_subreaper(*, enabled: bool) -> None:
    """Choose whether orphaned descendants become children of this process."""
    _LIBC.prctl(_PR_SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0)


def set_inspectable(*, enabled: bool) -> None:
    """Choose whether other processes of the same user can read this one's memory and descriptors."""
    _LIBC.prctl(_PR_SET_DUMPABLE, int(enabled), 0, 0, 0)


def exit_with_parent() -> None:
    """Make the kernel kill this process when its parent dies."""
    _LIBC.prctl(_PR_SET_PDEATHSIG, _SIGKILL, 0, 0, 0)


def open_kill_pipe() -> tuple[int, int]:
    """Return a pipe that makes the kernel kill the process group that owns it (see F_SETOWN) when this process dies.

    `exit_with_parent` alone would not reach the command's children. With O_ASYNC, closing one end of a pipe sends a
    signal to the owner of the other end. Both ends are prepared, because either may be closed first.
    """
    ends = os.pipe()
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETSIG, _SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return ends


def set_process_marker(pid: int, marker: int) -> None:
    """Give a process a number that its descendants inherit, even with a new session and an empty environment.

    The number is the soft RLIMIT_LOCKS, which Linux does not enforce. Nothing happens if the hard limit is lower.
    PID 0 means this process.
    """
    limits = _read_lock_limits(0)
    limits[0] = marker
    _prlimit(pid, _RLIMIT_LOCKS, limits, None)


def has_process_marker(pid: int, marker: int) -> bool:
    """Return whether a process has a number from `set_process_marker`, which must not be 0."""
    return bool(marker and _read_lock_limits(pid)[0] == marker)


def _read_lock_limits(pid: int) -> ctypes.Array[ctypes.c_ulong]:
    limits = _Limits()
    _prlimit(pid, _RLIMIT_LOCKS, None, limits)
    return limits


def read_inherited_settings(session_files: tuple[str, ...] = ("autogroup",)) -> list[object]:
    """Return the settings of this process that another process can change, and that a child would inherit."""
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
    fields = (b"Umask", b"Uid", b"Gid", b"Groups", b"Cap", b"NoNewPrivs", b"Seccomp", b"Cpus_allowed", b"Mems_allowed")
    links = [f"/proc/self/{name}" for name in ("cwd", "root", "ns/mnt", "ns/net", "ns/pid", "ns/user")]
    return [
        *(line for line in _read("/proc/self/status").splitlines() if line.startswith(fields)),
        *((os.readlink(link), os.stat(link).st_ino) for link in links if os.access(link, os.F_OK)),  # noqa: PTH115
        *read_inherited_settings(session_files=()),
    ]


def set_process_title(title: bytes) -> None:
    """Replace the process name and the command line that `ps` shows."""
    _LIBC.prctl(_PR_SET_NAME, title.partition(b" ")[0], 0, 0, 0)
    if not _argument_addresses:
        _argument_addresses.extend(map(int, _read("/proc/self/stat").rpartition(b")")[2].split()[45:47]))
    start, end = _argument_addresses
    if start < end:  # Some sandboxes do not reveal the addresses.
        ctypes.memmove(start, title[: end - start - 1].ljust(end - start, b"\0"), end - start)


# ── Files, pipes and sockets ──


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


def chmod_open_file(file: int, mode: int) -> None:
    """Set the permissions of a file that was opened with `O_SEARCH`. Raises `OSError` on failure."""
    os.chmod(f"/proc/self/fd/{file}", mode)


def allocate_space(file: int, size_bytes: int) -> None:
    """Make an open file occupy disk space. Raises `OSError` on failure."""
    os.posix_fallocate(file, 0, size_bytes)


def sync_data(file: int) -> None:
    """Flush the content of an open file to disk, but not necessarily its times. Raises `OSError` on failure."""
    os.fdatasync(file)


def sync_filesystem(dir_fd: int) -> None:
    """Flush the whole file system that contains a directory, instead of syncing many files one by one.

    Raises:
        OSError: If syncfs(2) fails.
    """
    if _LIBC.syncfs(dir_fd) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def try_reflink(source: int, target: int) -> bool:
    """Make an open file share the blocks of another until either is modified, and return whether that is supported."""
    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:
        return False
    return True


def watch_opening(paths: list[bytes]) -> int | None:
    """Return a descriptor that becomes readable when any process opens one of some files, if that can be observed."""
    events: int = _LIBC.inotify_init1(os.O_CLOEXEC)
    return events if max(_LIBC.inotify_add_watch(events, path, _IN_OPEN) for path in paths) >= 0 else None


def create_message_sockets() -> tuple[int, int]:
    """Return the descriptors of two connected sockets that preserve the boundaries of messages."""
    one, other = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    return one.detach(), other.detach()


def get_peer_user(connection: _socket.socket) -> int:
    """Return the ID of the user at the other end of a Unix socket."""
    return int.from_bytes(connection.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, 12)[4:8], sys.byteorder)


# These constants and structures are described in sock_diag(7).
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, _TCP_LISTEN = 4, 20, 1, 10
_ANY = 0xFFFF_FFFF
_NETLINK_HEADER, _NETLINK_HEADER_BYTES = "=IHHII", 16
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
    import ipaddress
    import socket
    import struct

    try:
        source, destination = ipaddress.ip_address(client[0]), ipaddress.ip_address(server[0])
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
