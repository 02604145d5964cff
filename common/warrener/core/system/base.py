"""The access to the kernel that the modules of this package share."""

from __future__ import annotations

import ctypes
import os
import sys

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Literal, TypeVar

    _T = TypeVar("_T")

if sys.platform == "linux":
    IS_PORTABLE = os.path.exists("/proc/portable")
else:
    IS_PORTABLE: Literal[True] = True
PROC_DIR = "/proc/portable" if IS_PORTABLE else "/proc"
"""Where Linux reads the values for which macOS has a call of its own."""
INITIAL_UMASK = 0
"""On the portable path, the umask that this process had when it imported this module."""
if IS_PORTABLE:
    try:
        import psutil
    except ModuleNotFoundError:  # The helper of an SSH target does not bring it along.
        raise ImportError(f"this host does not run Linux, so install psutil for {sys.executable}") from None
    vars(psutil)["PROCFS_PATH"] = PROC_DIR
    INITIAL_UMASK = os.umask(0o077)
    os.umask(INITIAL_UMASK)

PYTHON_OPTIONS = ("-P",) if IS_PORTABLE else ("-I", "-S")
"""The options with which an interpreter loads no more than this package needs."""

LIBC = ctypes.CDLL(None, use_errno=True)
_UNAVAILABLE = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The errors for a process that has exited or belongs to another user."""


def read_kernel_file(path: str) -> bytes:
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


def list_numbered_entries(directory: str) -> list[int]:
    """Return the numbers that name entries of a directory, or nothing if it is unavailable."""
    try:
        return [int(name) for name in os.listdir(directory) if name.isdecimal()]
    except _UNAVAILABLE:
        return []


def read_process_counter(pid: int, file: str, name: bytes) -> int:
    """Return the number in a `name: value` line of a file in `/proc/PID`, or 0 if it is unavailable."""
    rest = read_kernel_file(f"/proc/{pid}/{file}").partition(b"\n%s:" % name)[2]
    return int(rest.split()[0]) if rest else 0


def query_process(pid: int, read: Callable[[psutil.Process], _T], default: _T) -> _T:
    """Return what psutil knows about a process, or a default if that is unavailable."""
    try:
        return read(psutil.Process(pid)) if pid else default
    except (psutil.Error, *_UNAVAILABLE):
        return default


def check_c_result(result: int) -> None:
    """Raise `OSError` unless a function of `LIBC` has returned 0."""
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def call_prctl(option: int, value: int | bytes) -> None:
    """Call prctl(2), except on the portable path."""
    if not IS_PORTABLE:
        LIBC.prctl(option, value, 0, 0, 0)
