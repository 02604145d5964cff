"""Detects changes to the lists of packages and the template files that the loader has embedded in a definition.

A run's definition never changes, so the run cannot follow such an edit. A rerun must be rejected instead.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from pathlib import Path

from warrener.core.errors import ConflictError
from warrener.formats.json_utils import Json
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, UnreadableFileError

EMBEDDED_FILES_FIELD = "embedded_files"


class RecordingFileReader(ConfinedFileReader):
    """A reader that keeps the digest of each text in `digests`, by the file's absolute path."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.digests: dict[str, str] = {}

    def read(self, name: str) -> str:
        """Return the text of a file, and record its digest."""
        text = super().read(name)
        self.digests[str(self.path / name)] = _hash(text)
        return text

    def read_definition(self, name: str) -> str:
        """Return the text of an included file. Like the workflow's own file, it is not recorded."""
        return super().read(name)


def check_embedded_files(definition: Mapping[str, Json], run: str, *, missing_ok: bool = False) -> None:
    """Raise `ConflictError` if a local file differs from what is embedded in a run's definition. This blocks."""
    for path, digest in definition.get(EMBEDDED_FILES_FIELD, {}).items():
        try:
            if _hash(ConfinedFileReader(Path(os.sep)).read(path)) == digest:
                continue
        except UnreadableFileError as error:
            if missing_ok and isinstance(error, MissingFileError):
                continue
        raise ConflictError(f"{path} has changed since run {run} was submitted; {suggest_linked_run(run)}")


def suggest_linked_run(run: str) -> str:
    """Return the advice for a run that cannot continue with its definition."""
    return f"use `warrener rerun {run} --with FILE` with the workflow's file, after cancelling the run if it is active"


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]
