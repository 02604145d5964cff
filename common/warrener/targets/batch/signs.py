"""The files of an attempt that runs on a node, as its worker reads them."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from warrener.files.regular import entered, read_regular
from warrener.target import Ended
from warrener.targets import attempt_folder as disk
from warrener.targets.batch.system import BatchMember
from warrener.targets.runner import TOLD_BY_OTHERS

_SIGNALLED = frozenset(code for number in (signal.SIGTERM, signal.SIGKILL) for code in (-number, 128 + number))
"""The exit codes of commands that a batch system has ended: its signal may reach them before their runner."""


class Owner(NamedTuple):
    """The job that has an attempt, by its place and its number, and the node that it runs on."""

    member: BatchMember
    id: str
    node: str = ""


class Signs(NamedTuple):
    """An attempt, by its files. `asks`: its member waits for secrets; `told`: it was told to end.

    `owner` is None for an attempt that has begun, and whose job has damaged that file. `shown` changes as long as its
    runner lives.
    """

    end: Ended | None
    has_begun: bool
    owner: Owner | None
    asks: bool
    told: bool
    shown: int

    @property
    def is_over(self) -> bool:
        """Tell whether the end is known, and who has caused it."""
        if self.end is None or self.end.stopped is not None:
            return self.end is not None
        return self.end.error != TOLD_BY_OTHERS and self.end.exit_code not in _SIGNALLED


def read_signs(folder: Path) -> Signs:
    """Read the files of the attempt with this folder."""
    owner = _read_owner(folder)
    return Signs(
        disk.read_end(folder), bool(owner), _owner(owner),
        os.path.lexists(folder / "asks"), os.path.lexists(folder / "stop"),
        disk.last_sign(folder),
    )  # fmt: skip


def hand_over(folder: Path, secrets: Mapping[str, str]) -> None:
    """Bring a member the secrets that it asks for, into its own file: if that is gone, they come to no disk."""
    records = disk.as_records([f"{name}={value}" for name, value in secrets.items()])
    with entered(folder) as inside:
        file = os.open("asks", os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=inside)
        with os.fdopen(file, "wb") as writer:
            writer.write(records + b"\0")


def taken_by_nobody(folder: Path) -> bool:
    """Keep every job from taking an attempt, by an empty file; return whether none has it. Raises OSError."""
    with contextlib.suppress(FileExistsError, FileNotFoundError), entered(folder) as inside:
        os.close(os.open("owner", os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=inside))
    return not _read_owner(folder)


def _read_owner(folder: Path) -> str:
    """Return what the file says that names the owner of an attempt; empty if there is none, or nobody."""
    try:
        with entered(folder) as inside:
            return read_regular("owner", 1000, folder=inside).decode(errors="replace")
    except FileNotFoundError:
        return ""
    except OSError:
        return "damaged"


def _owner(text: str) -> Owner | None:
    match text.split(" "):
        case [batch, place, number, *node] if place.isdecimal():
            return Owner(BatchMember(batch, int(place)), number, " ".join(node))
        case _:
            return None
