"""The folders outside the site that `file:` URLs may name: WARRENER_STAGE_ROOTS.

A root may hold folders that stay closed: Warrener's state, its keys and its secrets. So `warrener up` can be started in
a home folder without opening the keys that lie below it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from warrener.errors import Cause, InvalidSettings, TaskFailed
from warrener.transfers.paths import Beneath

READ_ONLY = "ro:"
"""The prefix of a root that is only read."""


@dataclass(frozen=True, slots=True)
class Roots:
    """The folders that staging may read and write; `closed` folders are neither, wherever they lie."""

    readable: tuple[Path, ...]
    writable: tuple[Path, ...]
    closed: tuple[Path, ...]

    @classmethod
    def opened(cls, roots: Sequence[Path], closed: Sequence[Path]) -> Roots:
        """Read the setting; raises InvalidSettings for a root that would open everything, or a closed folder."""
        readable, writable = [], []
        for root in roots:
            path = Path(str(root).removeprefix(READ_ONLY) or "/")
            _refuse_root(path.resolve(), closed)
            readable.append(path)
            if path == root:
                writable.append(path)
        return cls(tuple(readable), tuple(writable), tuple(folder.resolve() for folder in closed))

    def check(self, file: Beneath) -> Beneath:
        """Return a file of one of these roots; raises TaskFailed(REFUSED) when it lies in a closed folder."""
        place = file.root.resolve().joinpath(*file.names)
        if any(place.is_relative_to(folder) for folder in self.closed):
            raise TaskFailed(
                Cause.REFUSED, f"{file} lies in a folder of Warrener itself, which staging neither reads nor writes"
            )
        return file


def require_directories(roots: Sequence[Path]) -> None:
    """Check the staging roots when a worker starts.

    Raises:
        InvalidSettings: One of them is not a directory.
    """
    for root in roots:
        if not (path := Path(str(root).removeprefix(READ_ONLY))).is_dir():
            raise InvalidSettings(
                f"WARRENER_STAGE_ROOTS names {path}, which is not a directory: create or mount it, or correct the path"
            )


def _refuse_root(path: Path, closed: Sequence[Path]) -> None:
    if path == Path("/"):
        raise InvalidSettings("WARRENER_STAGE_ROOTS names /, which would open every file: name the folders of the data")
    for folder in closed:
        if path.is_relative_to(folder.resolve()):
            raise InvalidSettings(
                f"WARRENER_STAGE_ROOTS names {path}, which lies in {folder}: Warrener keeps its own files there."
                " Name a folder outside it"
            )
