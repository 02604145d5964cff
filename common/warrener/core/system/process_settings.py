"""Manages the settings of this process, such as its priority or its resource limits."""

from __future__ import annotations

import ctypes
import os
import sys

from warrener.core.system.base import (
    INITIAL_UMASK,
    IS_PORTABLE,
    LIBC,
    PYTHON_OPTIONS,
    call_prctl,
    query_process,
    read_kernel_file,
)

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

if IS_PORTABLE:
    import resource

    import psutil

MAX_OPEN_FILES = 10_240 if IS_PORTABLE else 65_536
"""A server's soft limit. Jobs inherit it, and some close every possible descriptor. macOS may refuse a higher one."""
_PR_SET_DUMPABLE = 4
_PR_SET_NAME = 15
_SYS_IOPRIO_GET = {"x86_64": 252, "aarch64": 31, "ppc64le": 274}.get(os.uname().machine)
_INHERITED_LIMITS = ("AS", "CPU", "DATA", "FSIZE", "MEMLOCK", "NOFILE", "NPROC", "RSS", "STACK")
"""Core dumps stay off, because they may contain secrets. `set_process_marker` needs RLIMIT_LOCKS."""
_argument_addresses: list[int] = []


def raise_open_file_limit() -> int:
    """Raise this process's soft limit on open files towards `MAX_OPEN_FILES`, and return the new limit."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = max(soft, min(hard, MAX_OPEN_FILES))
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    return limit


def restrict_cpus(positions: list[int], total: int) -> None:
    """Bind this process to some of its cores, given by their positions, if it has exactly `total` cores."""
    if sys.platform == "linux" and len(cores := sorted(os.sched_getaffinity(0))) == total:
        os.sched_setaffinity(0, [cores[position] for position in positions])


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


def set_inspectable(*, enabled: bool) -> None:
    """Choose whether other processes of the same user can read this one's memory and descriptors."""
    call_prctl(_PR_SET_DUMPABLE, int(enabled))


def get_umask() -> int:
    """Return the process's umask. `os.umask` would change it for a moment, while other threads create files."""
    if IS_PORTABLE:
        return INITIAL_UMASK
    return int((read_kernel_file("/proc/self/status").partition(b"Umask:")[2] or b"022").split()[0], 8)


def read_inherited_settings(session_files: tuple[str, ...] = ("autogroup",)) -> list[object]:
    """Return the settings of this process that another process can change, and that a child would inherit."""
    if IS_PORTABLE:
        limits = [resource.getrlimit(kind) for name, kind in vars(resource).items() if name.startswith("RLIMIT_")]
        return [*limits, os.getpriority(os.PRIO_PROCESS, 0)]
    files = ("limits", "cgroup", "oom_score_adj", *session_files, "coredump_filter", "timerslack_ns")
    return [
        *(read_kernel_file(f"/proc/self/{name}") for name in files),
        os.getpriority(os.PRIO_PROCESS, 0),
        os.sched_getaffinity(0),
        LIBC.sched_getscheduler(0),
        _SYS_IOPRIO_GET and LIBC.syscall(_SYS_IOPRIO_GET, 1, 0),
    ]


def read_process_context() -> list[object]:
    """Return what a child in a new session would inherit, apart from the environment variables and open files."""
    if IS_PORTABLE:
        directory = query_process(os.getpid(), psutil.Process.cwd, ""), os.stat(".").st_ino
        return [get_umask(), os.geteuid(), os.getegid(), sorted(os.getgroups()), directory, *read_inherited_settings()]
    fields = (b"Umask", b"Uid", b"Gid", b"Groups", b"Cap", b"NoNewPrivs", b"Seccomp", b"Cpus_allowed", b"Mems_allowed")
    links = [f"/proc/self/{name}" for name in ("cwd", "root", "ns/mnt", "ns/net", "ns/pid", "ns/user")]
    return [
        *(line for line in read_kernel_file("/proc/self/status").splitlines() if line.startswith(fields)),
        *((os.readlink(link), os.stat(link).st_ino) for link in links if os.access(link, os.F_OK)),
        *read_inherited_settings(session_files=()),
    ]


def read_process_settings() -> list[str]:
    """Return this process's group, nice value, cores and resource limits, each as `NAME=NUMBER,NUMBER,...`."""
    import resource

    settings = {"group": [os.getegid()], "nice": [os.getpriority(os.PRIO_PROCESS, 0)]}
    if not IS_PORTABLE:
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
    elif not IS_PORTABLE and name == "cores":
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
    library_parent = __file__.rpartition("/warrener/")[0]
    script = (
        f"import os, sys; sys.path.append({library_parent!r}); from {__name__} import apply_process_settings; "
        f"os.umask({umask}); apply_process_settings({settings!r}); os.execvp(sys.argv[1], sys.argv[1:])"
    )
    return [sys.executable, *PYTHON_OPTIONS, "-c", script, *argv]


def set_process_title(title: bytes) -> None:
    """Replace the process name and the command line that `ps` shows."""
    if IS_PORTABLE:
        return
    call_prctl(_PR_SET_NAME, title.partition(b" ")[0])
    if not _argument_addresses:
        _argument_addresses.extend(map(int, read_kernel_file("/proc/self/stat").rpartition(b")")[2].split()[45:47]))
    start, end = _argument_addresses
    if start < end:  # Some sandboxes do not reveal the addresses.
        ctypes.memmove(start, title[: end - start - 1].ljust(end - start, b"\0"), end - start)
