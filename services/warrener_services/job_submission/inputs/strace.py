"""Runs commands under `strace`, and turns its output into a list of the paths that they have used."""

from __future__ import annotations

import os
import posixpath
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Literal, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError

_OPTIONS = ("-D", "-f", "--seccomp-bpf", "-qq", "-y", "-xx", "-I3", "-esignal=none", "-etrace=%file,%process,fchdir")
"""With `-D`, the command stays the runner's child, so that signals and exit codes work as usual. `-y` adds the paths of
file descriptors, and `-xx` prints every path in hexadecimal, so that no file name can be mistaken for syntax."""
_HEX = r"((?:\\x[0-9a-f]{2})*)"
_CALL_PATTERN = re.compile(rf"(\w+)\((.*)\) += (-?\d+)(?:<{_HEX}| (E[A-Z]+))?")
_PATH_PATTERN = re.compile(rf'(?:<{_HEX}>[^,]*, )?"{_HEX}"')
_DESCRIPTOR_PATTERN = re.compile(rf"<{_HEX}")
_GIT_INDEX_PATTERN = re.compile(r"/\.git/(.+/)?index$")
_UNFINISHED = " <unfinished ...>"
_FORKS = ("clone", "fork", "vfork")
_WRITES = ("creat", "mkdir", "mknod", "rename", "link", "symlink", "unlink", "rmdir")


class FileAccess(NamedTuple):
    """One use of a path.

    Attributes:
        kind: A file was `read` or executed, a directory was `listed`, a path was `missing`, or it was `written`, which
            includes creating and deleting it.
        path: The absolute path, which still has the `.`, `..` and symbolic links that the program has used.
        real_path: The path without those, if the file was opened.
        is_writable: Whether a file that was read was opened for writing too.
    """

    kind: Literal["read", "listed", "missing", "written"]
    path: str
    real_path: str = ""
    is_writable: bool = False


@cache
def find_strace(search_path: str | None) -> tuple[str, ...]:
    """Return `strace` with its options. Raise `TaskFailedError` if it does not work on this host. This blocks."""
    if (program := shutil.which("strace", path=search_path)) is None:
        message = (
            "--check-inputs needs strace on the PATH of the job's host; install it, as in `apt install strace`. "
            "macOS has no strace, so run this check on Linux"
        )
        raise TaskFailedError(FailureCause.REJECTED, message)
    command = (program, *_OPTIONS)
    done = subprocess.run([*command, "/bin/sh", "-c", ""], capture_output=True, text=True, check=False)  # noqa: S603
    if done.returncode or "execve(" not in done.stderr:
        reason = done.stderr.strip().rpartition("\n")[2].removeprefix(f"{program}: ")
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"--check-inputs cannot use strace ({reason}); it needs version 5.3 or newer, and permission for ptrace: "
            "set kernel.yama.ptrace_scope to 1, or give the container the capability SYS_PTRACE",
        )
    return command


def parse_trace(lines: Iterable[str], directory: str) -> Iterator[FileAccess]:
    """Yield the accesses in the trace of a command that has started in `directory`, in no particular order."""
    directories: dict[str, list[str]] = {}  # Threads share the list that holds their working directory.
    early: dict[str, list[re.Match[str]]] = {}  # A child's calls can precede the return of the call that creates it.
    git_pids = set[str]()  # Once Git has opened its index, it examines the whole work tree for changes.

    def handle(pid: str, call: re.Match[str]) -> Iterator[FileAccess]:
        (name, arguments, result) = call.groups()[:3]
        current = directories[pid]
        if name.startswith(_FORKS):
            directories[result] = current if "CLONE_FS" in arguments else [*current]
            for waiting in early.pop(result, ()):
                yield from handle(result, waiting)
        elif name in ("chdir", "fchdir") and result == "0":
            opened = [*map(_decode, _DESCRIPTOR_PATTERN.findall(arguments))]
            current[:] = opened or _list_paths(arguments, current[0]) or current
        elif pid not in git_pids and (paths := _list_paths(arguments.partition("[")[0], current[0])):
            git_pids.update([pid] if name.startswith("open") and _GIT_INDEX_PATTERN.search(paths[0]) else ())
            yield from _classify(call, paths)

    for pid, call in _iter_calls(lines):
        if not directories:
            directories[pid] = [directory]
        if pid in directories:
            yield from handle(pid, call)
        else:
            early.setdefault(pid, []).append(call)
    while early:  # The parent was killed, or knows the child by its number in another namespace.
        pid = next(iter(early))
        directories[pid] = [directory]
        for call in early.pop(pid):
            yield from handle(pid, call)


def _iter_calls(lines: Iterable[str]) -> Iterator[tuple[str, re.Match[str]]]:
    """Yield each completed call with its process ID. A call takes two lines if another process has interrupted it."""
    unfinished: dict[str, str] = {}
    for line in lines:
        pid, _, text = map(str.strip, line.partition(" "))
        if text.startswith("<..."):
            text = unfinished.pop(pid, "") + text.partition("resumed>")[2]
        if text.endswith(_UNFINISHED):
            unfinished[pid] = text.removesuffix(_UNFINISHED)
        elif call := _CALL_PATTERN.match(text):
            yield pid, call


def _classify(call: re.Match[str], paths: list[str]) -> Iterator[FileAccess]:
    name, arguments, _, opened, error = call.groups("")
    if name.startswith(_WRITES) or re.search(r"O_(WRONLY|TRUNC|EXCL)", arguments):
        yield FileAccess("written", paths[-1])
    elif error == "ENOENT":
        yield FileAccess("missing", paths[0])
    if name.startswith(("open", "exec", "link")) and not error and not re.search(r"O_(WRONLY|PATH|TMPFILE)", arguments):
        yield FileAccess(
            "listed" if "O_DIRECTORY" in arguments else "read", paths[0], _decode(opened), "O_RDWR" in arguments
        )


def _list_paths(arguments: str, directory: str) -> list[str]:
    return [
        posixpath.join(_decode(base) or directory, _decode(name)) for base, name in _PATH_PATTERN.findall(arguments)
    ]


def _decode(text: str) -> str:
    return os.fsdecode(bytes.fromhex(text.replace("\\x", "")))
