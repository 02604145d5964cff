"""Tells the symbolic links that say where an output is kept from those that are an output themselves.

A link of the first kind is a *place*, such as `aligned` for `/scratch/me/aligned`. It stays, the job writes through it,
and what it leads to counts as the output. A link that a job has made is never a place. Any other link is one if

- it leads to an empty directory, or did so when a job first wrote there, or
- `outputs` names it, and it leads out of the project or to another disk, to something that the job may write.

The second case excludes a link to the job's own input, as `ln -s` leaves it, because replacing the output would move
that input away. All methods block on disk I/O.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

from warrener.core.errors import TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.delivery import STATE_DIR_NAME
from warrener.files.local_access import LocalAccess
from warrener.files.patterns import is_selected, match_source_paths
from warrener.files.workspace import iter_project_files
from warrener.workflows.job_inputs import list_job_words
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.project.output_makers import USER, OutputMakers, get_version


class OutputPlaces:
    """The places of one job. `name in places` raises `TaskFailedError` for one that the worker may not write."""

    def __init__(self, directory: Path, spec: JobSpec, access: LocalAccess) -> None:
        self._directory = directory
        self._spec = spec
        self._access = access
        self._targets: dict[str, str] = {}

    def __contains__(self, name: object) -> bool:
        link = self._directory / str(name)
        if not link.is_symlink() or not self._is_place(str(name), link):
            return False
        self._targets[str(name)] = str(self._access.resolve(link, writing=True))
        return True

    def list_targets(self) -> dict[str, str]:
        """Return the real path to which each place leads."""
        names = [name for name in self._spec.outputs if name in self]  # Their targets need not exist yet.
        found = iter_project_files(self._directory, self._spec.outputs, self)
        names += (name for name, _, _ in found if name in self._targets)
        return {name: self._targets[name] for name in names}

    def _is_place(self, name: str, link: Path) -> bool:
        makers = OutputMakers(self._directory)
        target = Path(os.path.realpath(link))
        if makers.find(name, get_version(link.lstat())) is not None or self._directory.is_relative_to(target):
            return False
        is_named = name in self._spec.outputs
        is_outside = not target.is_relative_to(self._directory)
        try:
            stats = target.stat()
        except OSError as error:
            return is_named and is_outside and isinstance(error, FileNotFoundError)
        is_directory = stat.S_ISDIR(stats.st_mode)
        if not (is_directory or stat.S_ISREG(stats.st_mode)) or not stats.st_mode & 0o222:
            return False
        if not os.access(target, os.R_OK | os.W_OK) or self._is_input(name, target):
            return False
        if is_named and (is_outside or stats.st_dev != self._directory.stat().st_dev):
            return True
        return is_directory and (makers.find(name, "directory") == USER or not any(target.iterdir()))

    def _is_input(self, name: str, target: Path) -> bool:
        """Return whether the job reads the target of a link under another name than the link's."""
        declared = [path for pattern in self._spec.inputs for path in match_source_paths(self._directory, pattern)]
        words = [normalize_path(word.text) for word in list_job_words(self._spec) if "\0" not in word.text]
        for path in (*declared, *words):
            if is_selected(path.removeprefix(f"{self._directory}/"), name):
                continue
            real_path = os.path.realpath(self._directory / path)
            if Path(real_path) == target:
                return True
            if path in declared and target.is_relative_to(real_path) and not is_selected(name, path):
                return True
        return False


def choose_state_dir(target: str, access: LocalAccess) -> str:
    """Return the directory that takes the old outputs of a place if they cannot be renamed into the project.

    It is beside the target if possible, so that jobs do not find it in their output.
    """
    path = Path(target)
    beside = path.with_name(f"{STATE_DIR_NAME}-{path.name}")
    if not path.is_dir():
        return str(beside)
    parent = path.parent.stat()
    is_shared = parent.st_mode & stat.S_ISVTX
    if parent.st_dev == path.stat().st_dev and not is_shared and os.access(path.parent, os.W_OK):
        with suppress(TaskFailedError):
            return str(access.resolve(beside, writing=True))
    return str(path / STATE_DIR_NAME)
