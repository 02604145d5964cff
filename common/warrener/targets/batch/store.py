"""The files of batches, in a folder that the nodes can reach.

    <batch>/batch.json    its members in their order, and all that is needed to submit it again
    <batch>/submitted     the number that the batch system has given it; missing while that is in doubt
    <batch>/log           what members say that could not run
    job-ids               the names and numbers of recent batches: a restarted controller may queue finished jobs again
    bin/                  the programs of the nodes, each under the digest of its text: none is ever changed

A batch appears whole, by a rename, before it is submitted.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shlex
import shutil
import sys
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

import structlog

from warrener.fs.removal import empty_aside, set_aside
from warrener.fs.safe_io import append_regular, entered, open_regular, read_regular, replace_regular
from warrener.targets import runner
from warrener.targets.attempt_dir import bring_to_disk
from warrener.targets.batch import member
from warrener.targets.batch.base import Batch
from warrener.targets.batch.status_files import owner_of

log = structlog.get_logger(__name__)

MOST_MEMBERS = 500
MAX_REMEMBERED_IDS = 10_000
_JOB_IDS = "job-ids"
_NAME = re.compile(r"wr[0-9a-z]{12}")
_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"
_MOST_BYTES = 4 * 1024 * 1024
_DAMAGED = (OSError, ValueError, KeyError, TypeError, RecursionError)


@dataclass(frozen=True, slots=True)
class Attempt:
    """An attempt that is to be submitted. `asks`: the lines that ask for its resources."""

    folder: Path
    asks: tuple[str, ...]
    has_secrets: bool


@dataclass(frozen=True, slots=True)
class KeptBatch:
    """A batch as its files have it. `members`: the names of the attempts' folders; `id`: None while in doubt."""

    batch: Batch
    members: Sequence[str]
    id: str | None


class BatchFolders:
    """The batches below a folder. Every method reads or writes a disk: call it in a thread."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def make(self, attempts: Sequence[Attempt]) -> KeptBatch:
        """Write a new batch down, and bring its attempts to the disk; raises OSError."""
        bring_to_disk([attempt.folder for attempt in attempts])
        name = "wr" + "".join(secrets.choice(_ALPHABET) for _ in range(12))  # a letter first, and short: for any system
        said = {
            "runner": str(self._program(Path(str(runner.__file__)))),
            "member": str(self._program(Path(str(member.__file__)))),
            "asks": attempts[0].asks,
            "members": [(str(attempt.folder), attempt.has_secrets) for attempt in attempts],
        }
        new = self._folder / f".new-{name}"
        new.mkdir(mode=0o700, parents=True)
        try:
            with entered(new) as inside:
                replace_regular(inside, "batch.json", json.dumps(said).encode(), sync=True)
            new.rename(self._folder / name)
        except OSError:
            shutil.rmtree(new, ignore_errors=True)
            raise
        return self._read(name)

    def all(self) -> Iterator[KeptBatch]:
        """Yield the batches that are there, without damaged ones."""
        if self._folder.is_dir():
            for name in sorted(path.name for path in self._folder.iterdir()):
                if _NAME.fullmatch(name):
                    with contextlib.suppress(*_DAMAGED):
                        yield self._read(name)

    def removed(self, names: Collection[str]) -> Collection[str]:
        """Return those of the named batches whose directories are gone; none if that cannot be determined."""
        try:
            return set(names).difference(os.listdir(self._folder))  # noqa: PTH208 - names only
        except OSError:
            return ()

    def begun_as(self, name: str) -> str | None:
        """Return the number of a batch if one of its jobs has taken an attempt; None proves nothing."""
        with contextlib.suppress(*_DAMAGED), entered(self._folder / name) as inside:
            for attempt, _ in _description(inside)["members"][:MOST_MEMBERS]:
                owner = owner_of(Path(attempt))
                if owner is not None and owner.member.batch == name and owner.batch_id:
                    return owner.batch_id
        return None

    def note_submitted(self, name: str, number: str) -> None:
        """Keep the number of a batch; without it, the next life of the worker looks for the batch once more."""
        try:
            with entered(self._folder / name) as inside:
                replace_regular(inside, "submitted", number.encode(), sync=True)
            with entered(self._folder) as top, os.fdopen(append_regular(_JOB_IDS, folder=top), "wb") as file:
                file.write(f"{name} {number}\n".encode())
        except OSError as error:
            log.warning("the number of a batch cannot be kept", batch=name, error=str(error))

    def recent_ids(self) -> Sequence[tuple[str, str]]:
        """Return the names and ids of recently submitted batches, oldest first, and drop older ones from the file."""
        lines: list[bytes] = []
        with contextlib.suppress(OSError), entered(self._folder) as top:
            with open_regular(_JOB_IDS, folder=top) as file:
                skipped = file.seek(max(0, file.seek(0, os.SEEK_END) - _MOST_BYTES))
                lines = file.read(_MOST_BYTES).splitlines(keepends=True)[-MAX_REMEMBERED_IDS:]
            if skipped:
                replace_regular(top, _JOB_IDS, b"".join(lines))
        pairs = (line.decode(errors="replace").strip().partition(" ") for line in lines if line.endswith(b"\n"))
        return [(name, number) for name, _, number in pairs]

    def remove(self, name: str) -> None:
        """Remove a batch, and what earlier removals have left: NFS keeps a file while a node has it open."""
        try:
            set_aside(self._folder, name)
            empty_aside(self._folder, lambda: None)
        except OSError:  # a full disk may have no room for another name
            with contextlib.suppress(RecursionError):
                shutil.rmtree(self._folder / name, ignore_errors=True)

    def said(self, name: str) -> str:
        """Return the last lines of a batch's log."""
        with contextlib.suppress(OSError), entered(self._folder / name) as inside:
            return read_regular("log", _MOST_BYTES, folder=inside)[-500:].decode(errors="replace").strip()
        return ""

    def _read(self, name: str) -> KeptBatch:
        folder = self._folder / name
        with entered(folder) as inside:
            said = _description(inside)
            number = None
            with contextlib.suppress(FileNotFoundError):
                number = read_regular("submitted", 100, folder=inside).decode()
        command = shlex.join([sys.executable, "-I", "-S", said["member"], str(folder)])
        members = [Path(attempt).name for attempt, _ in said["members"]]
        return KeptBatch(Batch(name, folder, len(members), command, tuple(said["asks"])), members, number)

    def _program(self, source: Path) -> Path:
        """Return where nodes find a program; it is put there if it is missing."""
        text = source.read_bytes()
        place = self._folder / "bin" / f"{source.stem}-{sha256(text).hexdigest()[:16]}.py"
        if not place.exists():
            place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with entered(place.parent) as inside:
                replace_regular(inside, place.name, text, sync=True)
        return place


def _description(folder: int) -> Any:
    return json.loads(read_regular("batch.json", _MOST_BYTES, folder=folder))
