"""Takes the files of stubs out of the user's project again.

Python code that really runs gets the outputs of other tasks as copies in the project, where they could replace real
results, or be taken for them after the test.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from warrener.files.delivery import STATE_DIR_NAME
from warrener.sdk.storage import hash_file
from warrener.sdk.watching.file_access import list_file_versions


class StubFiles:
    """The files that the stubs of one run have written."""

    def __init__(self) -> None:
        self._digests = defaultdict[Path, set[str]](set)
        self._originals = dict[Path, Path]()

    def add(self, job_dir: Path, project_dir: Path) -> None:
        """Note the files in a stub's directory, and keep those that the project has at the same paths."""
        for name in list_file_versions(str(job_dir)):
            if (path := project_dir / name) not in self._digests and path.is_file():
                original = self._originals[path] = project_dir / STATE_DIR_NAME / f"before-test-{secrets.token_hex(8)}"
                original.parent.mkdir(exist_ok=True)
                try:
                    os.link(path, original, follow_symlinks=False)
                except OSError:
                    shutil.copy2(path, original, follow_symlinks=False)
            self._digests[path].add(hash_file(str(job_dir / name)))

    def restore(self) -> None:
        """Remove the copies in the project, and put back what they have replaced."""
        for path, digests in self._digests.items():
            original = self._originals.get(path)
            with suppress(FileNotFoundError):
                if original is not None and path.samefile(original):
                    original.unlink()
                elif hash_file(str(path)) in digests:
                    path.unlink() if original is None else shutil.move(original, path)
