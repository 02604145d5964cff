"""The files of a workflow, all below one folder: no name and no link leads out of it.

Files name one another, and may come from a stranger. So each is opened from the descriptor of its folder, and all of
them together have a bound.
"""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass
from pathlib import Path

from warrener.core.validation import printable
from warrener.fs.safe_io import entered, read_regular

MAX_BYTES = 64 * 1024 * 1024
"""The longest file."""
MAX_FILES = 250_000
"""How many files are read, each as often as it is read: one for each task, and those that join them."""
MAX_TOTAL_BYTES = 4 * MAX_BYTES

_LONGEST_PATH = 300
_CONTROL = re.compile(r"[\x00-\x08\x0e-\x1f\x7f]")


@dataclass(frozen=True, slots=True, order=True)
class Line:
    """The place of a statement: a file, as the importer was told its name, and the number of its first line."""

    file: str
    number: int

    def __str__(self) -> str:
        file = "".join(letter if letter.isprintable() else "�" for letter in self.file[-_LONGEST_PATH:])
        return f"{file}:{self.number}"


class Unreadable(Exception):
    """A file cannot be read; the text says why, and names it."""


class Missing(Unreadable):
    """There is no such file."""


class Folder:
    """Reads the text of files below a folder. `typed` is the folder as people see it in the places of problems."""

    def __init__(self, path: Path, typed: str = "") -> None:
        self.path = Path(os.path.realpath(path))
        self._typed = typed
        self._files_left = MAX_FILES
        self._bytes_left = MAX_TOTAL_BYTES

    def read(self, name: str) -> str:
        """Return the text of a file, named relative to the folder or in full; raises Unreadable."""
        shown = printable(name)
        self._files_left -= 1
        if self._files_left < 0 or self._bytes_left <= 0:
            most = f"{MAX_FILES:,} files and {MAX_TOTAL_BYTES // 1024**2:,} MiB"
            raise Unreadable(f"'{shown}' is not read: a workflow may name at most {most}")
        place = self._inside(name, shown)
        try:
            data = self._bytes(place)
        except (FileNotFoundError, NotADirectoryError):
            raise Missing(f"there is no file '{shown}'") from None
        except OSError as error:
            raise Unreadable(f"'{shown}' cannot be read: {error.strerror}") from error
        self._bytes_left -= len(data)
        return _text(data, shown)

    def place(self, name: str, number: int = 1) -> Line:
        """Return a line of a file for people."""
        return Line(os.path.normpath(Path(self._typed) / name), number)

    def _inside(self, name: str, shown: str) -> tuple[str, ...]:
        """Return the way from the folder to a file, after all links; raises Unreadable if it leads elsewhere."""
        if "\0" in name or not name.strip("/"):
            raise Unreadable(f"'{shown}' is no name of a file")
        real = Path(os.path.realpath(self.path / name))
        if not real.is_relative_to(self.path):
            raise Unreadable(f"'{shown}' lies outside of the folder {self.path}, and only files in it are read")
        return real.relative_to(self.path).parts

    def _bytes(self, place: tuple[str, ...]) -> bytes:
        if not place:
            raise IsADirectoryError(21, "it is a folder")
        with contextlib.ExitStack() as stack:
            here = stack.enter_context(entered(self.path))
            for step in place[:-1]:
                here = stack.enter_context(entered(step, below=here))
            return read_regular(place[-1], min(MAX_BYTES, self._bytes_left), folder=here)


def _text(data: bytes, shown: str) -> str:
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise Unreadable(f"'{shown}' is no text in UTF-8 (byte {error.start})") from error
    if found := _CONTROL.search(text):
        line = text.count("\n", 0, found.start()) + 1
        raise Unreadable(f"'{shown}' is no plain text: line {line} has a control character")
    return text.replace("\r\n", "\n")
