"""Reads the files of a workflow from one directory, and rejects any path or symlink that leads outside it.

Workflow files refer to each other and may be untrusted. Each file is therefore opened relative to the descriptor of its
directory, and both the number of files and their total size are limited.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from warrener.formats.text import decode_text
from warrener.formats.validation_messages import format_name
from warrener.fs.safe_io import open_parent, read_regular_file

MAX_FILE_BYTES = 64 * 1024 * 1024
"""The maximum size of one file."""
MAX_FILES = 250_000
"""The maximum number of file reads, counting repeats. It allows one file per task, plus the files that link them."""
MAX_TOTAL_BYTES = 4 * MAX_FILE_BYTES

_MAX_PATH_LENGTH = 4_096
_CONTROL_CHAR_PATTERN = re.compile(r"[\x00-\x08\x0e-\x1f\x7f]")


class UnreadableFileError(Exception):
    """A file cannot be read. The message names the file and gives the reason."""


class MissingFileError(UnreadableFileError):
    """A file does not exist."""


class ConfinedFileReader:
    """Reads text files below one directory."""

    def __init__(self, path: Path) -> None:
        self.path = Path(os.path.realpath(path))
        self._files_left = MAX_FILES
        self._bytes_left = MAX_TOTAL_BYTES

    def read(self, name: str) -> str:
        """Return the text of a file, given its absolute path or its path relative to the directory.

        Raises:
            MissingFileError: If the file does not exist.
            UnreadableFileError: If the file is outside the directory, exceeds a limit, cannot be read, or is not plain
                text.
        """
        display_name = format_name(name)
        self._files_left -= 1
        if self._files_left < 0 or self._bytes_left <= 0:
            limits = f"{MAX_FILES:,} files and {MAX_TOTAL_BYTES // 1024**2:,} MiB"
            raise UnreadableFileError(f"'{display_name}' was not read: a workflow may reference at most {limits}")
        parts = self._resolve_parts(name, display_name)
        try:
            data = self._read_bytes(parts)
            self._bytes_left -= len(data)
            text = decode_text(data)
        except (FileNotFoundError, NotADirectoryError):
            raise MissingFileError(f"there is no file '{display_name}'") from None
        except OSError as error:
            raise UnreadableFileError(f"'{display_name}' cannot be read: {error.strerror}") from error
        return _check_plain_text(text, display_name)

    def _resolve_parts(self, name: str, display_name: str) -> tuple[str, ...]:
        """Resolve all symlinks in a path, and return its components relative to the directory.

        Raises:
            UnreadableFileError: If the path is invalid or leads outside the directory.
        """
        if "\0" in name or len(name) > _MAX_PATH_LENGTH or not name.strip("/"):
            raise UnreadableFileError(f"'{display_name}' is not a valid file name")
        real = Path(os.path.realpath(self.path / name))
        if not real.is_relative_to(self.path):
            raise UnreadableFileError(
                f"'{display_name}' is outside the directory {self.path}; only files inside it can be read"
            )
        return real.relative_to(self.path).parts

    def _read_bytes(self, parts: tuple[str, ...]) -> bytes:
        if not parts:
            raise IsADirectoryError(21, "it is a directory")
        with open_parent(self.path, "/".join(parts)) as dir_fd:
            return read_regular_file(parts[-1], min(MAX_FILE_BYTES, self._bytes_left), dir_fd=dir_fd)


def _check_plain_text(text: str, display_name: str) -> str:
    if found := _CONTROL_CHAR_PATTERN.search(text):
        line = text.count("\n", 0, found.start()) + 1
        raise UnreadableFileError(f"'{display_name}' is not plain text: line {line} has a control character")
    return text.replace("\r\n", "\n")
