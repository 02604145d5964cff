"""The files of an attempt that runs on a node, as its worker reads them.

News of attempts from their nodes: a file for each event, in one folder for all of them.

    news/<attempt>.begun    a member has taken the attempt
    news/<attempt>.ended    its runner has told the end

So a look at 10,000 attempts reads one folder, and the files of those to which something has happened. News may be lost,
by a full disk or by a job that removes them: then the next answer of the batch system tells what to read.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
from collections.abc import Collection, Mapping
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from warrener.fs.safe_io import entered, read_regular, replace_regular
from warrener.targets import attempt_dir as disk
from warrener.targets.base import Ended, Lost
from warrener.targets.batch.base import BatchMember
from warrener.targets.runner import TOLD_BY_OTHERS

_SIGNALLED = frozenset(code for number in (signal.SIGTERM, signal.SIGKILL) for code in (-number, 128 + number))
"""The exit codes of commands that a batch system has ended: its signal may reach them before their runner."""
_VERDICT_BYTES = 64 * 1024


class Owner(NamedTuple):
    """The job that has an attempt, by its place and its number, and the node that it runs on."""

    member: BatchMember
    id: str
    node: str = ""

    @property
    def batch_id(self) -> str:
        """The id of the job's batch, with which its own id begins; empty if the file is damaged."""
        return "".join(takewhile(str.isdecimal, self.id))


class Signs(NamedTuple):
    """An attempt, by its files. `asks`: its member waits for secrets; `told`: it was told to end.

    `owner` is None for an attempt that has begun, and whose job has damaged that file. `shown` changes as long as its
    runner lives. `verdict`: the end that a worker has concluded from the words of the batch system.
    """

    end: Ended | None
    has_begun: bool
    owner: Owner | None
    asks: bool
    told: bool
    shown: int
    verdict: Ended | Lost | None

    @property
    def is_over(self) -> bool:
        """Tell whether the end is known, and who has caused it."""
        if self.end is None or self.end.stopped is not None:
            return self.end is not None
        return self.end.error != TOLD_BY_OTHERS and self.end.exit_code not in _SIGNALLED


def read_signs(folder: Path) -> Signs:
    """Read the files of the attempt with this folder."""
    owner, end = _read_owner(folder), disk.read_end(folder)
    return Signs(
        end, bool(owner), _owner(owner),
        os.path.lexists(folder / "asks"), os.path.lexists(folder / "stop"),
        disk.last_sign(folder), _read_verdict(folder, end),
    )  # fmt: skip


def owner_of(folder: Path) -> Owner | None:
    """Return the job that has taken an attempt; None if there is none, or if that file is damaged."""
    return _owner(_read_owner(folder))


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


def keep_verdict(folder: Path, verdict: Ended | Lost) -> Ended | Lost:
    """Write down how an attempt has ended, unless that was done before; return the verdict that holds.

    A batch system may take its words back: a killed controller says of jobs that have ended that they run. Without room
    on the disk, the next life of the worker judges anew.
    """
    if isinstance(verdict, Lost):
        said: list[object] = ["lost", *verdict]
    else:
        said = ["ended", verdict.exit_code, verdict.stopped, verdict.error, verdict.out_of_memory]
    mine = f"verdict.{os.urandom(8).hex()}"
    with contextlib.suppress(OSError), entered(folder) as inside:
        replace_regular(inside, mine, json.dumps(said).encode())
        try:
            os.link(mine, "verdict", src_dir_fd=inside, dst_dir_fd=inside)
        finally:
            os.unlink(mine, dir_fd=inside)
        if isinstance(verdict, Lost):  # it is the first, and no report adds to it
            return verdict
    return _read_verdict(folder, disk.read_end(folder)) or verdict


def _read_verdict(folder: Path, report: Ended | None) -> Ended | Lost | None:
    """Return the verdict, with what the runner's `report` adds to it; None if it is missing or damaged."""
    try:
        with entered(folder) as inside:
            said = json.loads(read_regular("verdict", _VERDICT_BYTES, folder=inside))
    except (OSError, ValueError, RecursionError):
        return None
    match said:
        case ["lost", str(why), bool(by_its_place)]:
            return Lost(why, by_its_place)
        case ["ended", int(code), "timeout" | "refused" | None as stopped, str() | None as error, bool(oom)] if (
            report is not None or code < 0 or stopped == "refused"  # only a report can tell of a success
        ) and abs(code) <= disk.LARGEST_CODE:
            return replace(report or Ended(code, 0.0), stopped=stopped, error=error, out_of_memory=oom)
        case _:
            return None


def _read_owner(folder: Path) -> str:
    """Return what the file says that names the owner of an attempt; empty if there is none, or nobody."""
    has_started = disk.has_runner(folder)  # read first: a job writes `owner` before it starts its runner
    try:
        with entered(folder) as inside:
            text = read_regular("owner", 1000, folder=inside).decode(errors="replace")
    except FileNotFoundError:
        text = ""
    except OSError:
        return "damaged"
    return text or ("damaged" if has_started else "")


def _owner(text: str) -> Owner | None:
    match text.split(" "):
        case [batch, place, number, *node] if place.isdecimal():
            return Owner(BatchMember(batch, int(place)), number, " ".join(node))
        case _:
            return None


_EVENTS = ("begun", "ended")


def news_of_end(folder: Path) -> Path:
    """Return the file that tells the end of the attempt with this folder; make room for it. Raises OSError."""
    news = folder.parent.with_name("news")
    news.mkdir(mode=0o700, parents=True, exist_ok=True)
    return news / f"{folder.name}.ended"


class NodeNews:
    """The news of the attempts below a folder, which it is given. Every method waits for a disk."""

    def __init__(self, attempts: Path) -> None:
        self._attempts, self._folder = attempts, attempts.with_name("news")
        self._heard: frozenset[str] = frozenset()

    def listen(self) -> Collection[str]:
        """Return the attempts of which something is new; raises OSError if the attempts cannot be reached."""
        with entered(self._attempts):
            pass
        there: frozenset[str] = frozenset()
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            there = frozenset(os.listdir(self._folder))  # noqa: PTH208 - without a path for each of them
        new, self._heard = there - self._heard, there
        return {name.rpartition(".")[0] for name in new}

    def forget(self, name: str) -> None:
        for event in _EVENTS:
            with contextlib.suppress(OSError):
                (self._folder / f"{name}.{event}").unlink()

    def clear(self) -> None:
        """Remove what was told of attempts that are gone by now."""
        with contextlib.suppress(OSError):
            for name in {file.stem for file in self._folder.iterdir()}:
                if not (self._attempts / name).exists():
                    self.forget(name)
