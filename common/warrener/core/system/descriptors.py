"""Inspects the file descriptors of other processes."""

from __future__ import annotations

import os
import stat
import sys

from warrener.core.system.base import PROC_DIR, list_numbered_entries, read_kernel_file

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

_LSOF_TIMEOUT_S = 30.0


class OpenFile:
    """A pipe or a regular file that a process has open.

    Attributes:
        identity: The device and the inode of a file. For a pipe, it is a value that both of its ends have.
        is_pipe: Whether it is a pipe, with or without a name.
        is_writable: Whether the process can write to it.
    """

    def __init__(self, identity: tuple[int, int], *, is_pipe: bool, is_writable: bool) -> None:
        self.identity = identity
        self.is_pipe = is_pipe
        self.is_writable = is_writable


def list_open_files(pids: list[int]) -> dict[int, dict[int, OpenFile]]:
    """Return the pipes and regular files of each process by their descriptors, as far as this user may inspect them."""
    if sys.platform == "darwin" and pids:
        return _list_with_lsof(pids)
    return {pid: _list_in_proc(pid) for pid in pids}


def read_file_position(pid: int, descriptor: int) -> int:
    """Return the offset of a descriptor in its file, or 0 if it is unavailable. This needs Linux."""
    words = read_kernel_file(f"/proc/{pid}/fdinfo/{descriptor}").split()
    return int(words[1]) if words else 0


def _list_in_proc(pid: int) -> dict[int, OpenFile]:
    files = {}
    for descriptor in list_numbered_entries(f"{PROC_DIR}/{pid}/fd"):
        link = f"{PROC_DIR}/{pid}/fd/{descriptor}"
        try:
            is_writable = bool(os.lstat(link).st_mode & stat.S_IWUSR)  # The link shows how the file was opened.
            status = os.stat(link)
        except OSError:
            continue  # The descriptor has just been closed.
        is_pipe = stat.S_ISFIFO(status.st_mode)
        if is_pipe or stat.S_ISREG(status.st_mode):
            files[descriptor] = OpenFile((status.st_dev, status.st_ino), is_pipe=is_pipe, is_writable=is_writable)
    return files


def _list_with_lsof(pids: list[int]) -> dict[int, dict[int, OpenFile]]:
    """Ask `lsof`, which is a part of macOS. psutil knows neither pipes nor modes of access there."""
    import subprocess  # A runner on Linux starts without it.

    argv = ["lsof", "-n", "-P", "-w", "-F", "0fatdDin", "-p", ",".join(map(str, pids))]
    env = {"PATH": "/usr/sbin:/usr/bin:/bin"}
    done = subprocess.run(argv, env=env, capture_output=True, timeout=_LSOF_TIMEOUT_S, check=False)  # noqa: S603
    found: dict[int, dict[int, OpenFile]] = {pid: {} for pid in pids}
    files: dict[int, OpenFile] = {}
    for line in done.stdout.split(b"\0\n"):
        fields = {field[:1]: field[1:] for field in line.split(b"\0")}
        if b"p" in fields:
            files = found[int(fields[b"p"])]
        elif fields.get(b"f", b"").isdigit() and (file := _parse_lsof_file(fields)):
            files[int(fields[b"f"])] = file
    return found


def _parse_lsof_file(fields: dict[bytes, bytes]) -> OpenFile | None:
    kind = fields.get(b"t")
    if kind == b"PIPE":  # On macOS, each end has an address, and is named after that of the other end, if that is open.
        addresses = [int(text.removeprefix(b"->") or b"0", 16) for text in (fields[b"d"], fields.get(b"n", b""))]
        return OpenFile((min(addresses), max(addresses)), is_pipe=True, is_writable=fields[b"f"] != b"0")
    if kind not in (b"FIFO", b"REG"):
        return None
    identity = (int(fields.get(b"D", b"0"), 16), int(fields.get(b"i", b"0")))
    return OpenFile(identity, is_pipe=kind == b"FIFO", is_writable=fields.get(b"a") in (b"w", b"u"))
