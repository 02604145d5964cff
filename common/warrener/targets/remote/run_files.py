"""The files of runs on the other host, for a worker that is far away.

They are kept in the run's folder by their digests, so a file travels once, however many jobs need it, and whatever they
call it. A job gets a copy of its own, which is checked: other jobs there may have changed what is kept.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path, PurePosixPath

from warrener.files.regular import open_regular
from warrener.files.trees import brought, described, found, make, parent
from warrener.target import JobFile

_KEPT = ".files"


def fill(run: Path, folder: Path, files: Sequence[JobFile]) -> list[str]:
    """Put files of a run into a folder; return the digests of those that are missing, or damaged."""
    missing = []
    for file in files:
        if file.kind != "file":
            make(folder, file)
        elif not brought(run / _KEPT, file.sha256, folder, file):
            missing.append(file.sha256)
    return missing


def keep(run: Path, folder: Path, names: Sequence[str]) -> list[JobFile]:
    """Describe what has these names in a folder, and keep it for other jobs of the run."""
    files = [described(folder, file) for file in found(folder, names).values()]
    (run / _KEPT).mkdir(parents=True, exist_ok=True)
    for file in files:
        if file.kind == "file":
            with contextlib.suppress(OSError):  # it is kept already, or travels once more
                os.link(folder / file.name, run / _KEPT / file.sha256)
    return files


def write(run: Path, part: str, at: int, data: bytes) -> None:
    """Write a piece of a file that does not have its name yet."""
    with parent(run, f"{_KEPT}/{part}", create=True) as kept:
        file = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600, dir_fd=kept)
        try:
            os.pwrite(file, data, at)
        finally:
            os.close(file)


def finish(run: Path, part: str, sha256: str) -> None:
    """Keep a file if it is whole; raises OSError if it is not. Again, it does nothing."""
    try:
        arrived = described(run / _KEPT, JobFile(part, "file")).sha256
    except FileNotFoundError:
        if described(run / _KEPT, JobFile(sha256, "file")).sha256 == sha256:
            return
        raise
    with parent(run, f"{_KEPT}/{part}") as kept:
        if arrived != sha256:
            os.unlink(part, dir_fd=kept)
            raise OSError("a file has arrived damaged, or has changed meanwhile")
        os.rename(part, sha256, src_dir_fd=kept, dst_dir_fd=kept)


def fetch(folder: Path, name: str, at: int, most: int) -> bytes:
    """Read a piece of a file."""
    with parent(folder, name) as above, open_regular(PurePosixPath(name).name, folder=above) as file:
        file.seek(at)
        return file.read(most)


def try_out(folder: Path) -> None:
    """Make the folder of all jobs, and write to it; raises OSError if that cannot be."""
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder):
        pass


def remove(folder: Path) -> None:
    """Remove the own folder of an attempt."""
    with contextlib.suppress(RecursionError):  # a job can nest folders as deep as it likes
        shutil.rmtree(folder, ignore_errors=True)
