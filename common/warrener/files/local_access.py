"""Decides which files of its host a worker may use for a workflow.

There is one rule for stage tasks, sensors and the inputs of jobs. A path is allowed if, with all symlinks resolved, it
is inside one of `WARRENER_STAGE_ROOTS`. A server that has only one user, such as `warrener up`, also allows the
directory of every workflow and the paths that the workflow reaches from there. Warrener's own state, keys and secrets
are never allowed, even inside a root.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Self

from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.fs.project_roots import PROJECT_PLACEHOLDER, READ_ONLY_PREFIX, expand_roots

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings


class OtherDirectoryError(TaskFailedError):
    """This host has a directory with the same path as the workflow's, but it is not the same directory."""


@dataclass(frozen=True)
class LocalAccess:
    """The local paths that a worker may use. The default allows nothing.

    Attributes:
        readable: The roots that may be read. They may contain `{project}`, which `list_roots` replaces.
        writable: The roots that may also be written.
        forbidden: Warrener's own directories, with symlinks resolved.
        trusts_workflows: Whether workflows may use paths outside the roots.
        setting: The setting that lists the roots, for error messages.
    """

    readable: tuple[Path, ...] = ()
    writable: tuple[Path, ...] = ()
    forbidden: tuple[Path, ...] = ()
    trusts_workflows: bool = False
    setting: str = "WARRENER_STAGE_ROOTS"

    @classmethod
    def from_settings(cls, settings: SiteSettings) -> Self:
        """Return the access that a worker's settings grant."""
        own_dirs = (settings.state, settings.site_dir, settings.keys_dir, settings.secrets_dir, settings.ssh_dir)
        readable = tuple(Path(str(root).removeprefix(READ_ONLY_PREFIX) or "/") for root in settings.local_stage_roots)
        writable = tuple(root for root in readable if root in settings.stage_roots)
        return cls(readable, writable, tuple(path.resolve() for path in own_dirs), settings.trust_workflow_directories)

    def list_roots(self, *, writing: bool = False) -> list[Path]:
        """Return the roots that the current project may read, or write."""
        return [*map(Path, expand_roots(map(str, self.writable if writing else self.readable)))]

    def validate_roots(self) -> None:
        """Raise `InvalidSettingsError` if a root is missing, or would expose too much."""
        for root in map(get_fixed_part, self.readable):
            _validate_root(root.resolve(), self.forbidden)

    def list_advertised_roots(self) -> list[str]:
        """Return the directories that a workflow's directory must be in, for the worker's heartbeat."""
        if self.trusts_workflows:
            return ["/"]
        return sorted(
            {str(path) for root in map(get_fixed_part, self.readable) for path in (root.absolute(), root.resolve())}
        )

    def is_forbidden(self, real_path: Path | str) -> bool:
        """Return whether a path without symlinks is in one of Warrener's own directories."""
        return f"{real_path}/".startswith(self._forbidden_prefixes)

    @cached_property
    def _forbidden_prefixes(self) -> tuple[str, ...]:
        return tuple(f"{directory}/" for directory in self.forbidden)

    def resolve(self, path: Path | str, *, writing: bool = False) -> Path:
        """Return an absolute path with its symlinks resolved. The file need not exist.

        Raises:
            TaskFailedError: If the worker may not use the path. The cause is `REJECTED`.
        """
        return Path(self.check(path, os.path.realpath(path), writing=writing))

    def check(self, path: Path | str, real_path: str, *, writing: bool = False) -> str:
        """Return `real_path`, which is `path` without symlinks, or raise the error of `resolve`."""
        roots = [] if self.trusts_workflows else self.list_roots(writing=writing)
        if self.is_forbidden(real_path):
            problem = "is in one of Warrener's own directories, which workflows cannot read or write"
        elif self.trusts_workflows or any(Path(real_path).is_relative_to(root.resolve()) for root in roots):
            return real_path
        else:
            problem = (
                f"is outside the directories that this worker may {'write' if writing else 'read'} "
                f"({', '.join(map(str, roots)) or 'none'}): move it there, or add it to the worker's {self.setting}"
            )
        shown = str(path) if Path(real_path) == Path(path) else f"{path} (which is {real_path})"
        raise TaskFailedError(FailureCause.REJECTED, f"{shown} {problem}")

    def resolve_workflow_directory(self, directory: str | None, inode: int | None = None) -> Path:
        """Check that this worker may use a workflow's directory, and return it with its symlinks resolved.

        Each file in it must still pass `resolve`, because it may be a symlink to somewhere else.

        Args:
            directory: The workflow's `directory`.
            inode: The directory's inode number as the client saw it, if it is known. Shared file systems report the
                same number on every host and editing files does not change it, but a copy of the directory has another.

        Raises:
            TaskFailedError: If the workflow has no directory, or if it is not allowed, does not exist on this host, or
                is not the directory that the client saw. The cause is `REJECTED`.
        """
        if directory is None:
            raise TaskFailedError(FailureCause.REJECTED, NO_DIRECTORY_MESSAGE)
        real_path = self.resolve(directory)
        advice = "submit the workflow from a directory that the workers share, or send its files with --dir"
        if not os.path.isdir(real_path):  # noqa: PTH112 - `Path.is_dir` raises an error if permission is denied
            message = f"the workflow's directory {directory} does not exist on this worker's host; {advice}"
            raise TaskFailedError(FailureCause.REJECTED, message)
        if inode is not None and real_path.stat().st_ino != inode:
            raise OtherDirectoryError(
                FailureCause.REJECTED,
                f"{directory} on this worker's host is not the directory from which the workflow was submitted or "
                f"deployed, although it has the same path; {advice}. To use the worker's directory anyway, write "
                f"`directory: {directory}` in the workflow",
            )
        return real_path


def get_fixed_part(root: Path) -> Path:
    """Return a root or, if it contains `{project}`, the directory that holds the roots of all projects."""
    return next(path for path in (root, *root.parents) if PROJECT_PLACEHOLDER not in str(path))


def _validate_root(path: Path, forbidden: Sequence[Path]) -> None:
    if path == Path("/"):
        raise InvalidSettingsError(
            "WARRENER_STAGE_ROOTS names /, which would expose every file: list only the data directories"
        )
    for directory in forbidden:
        if path.is_relative_to(directory):
            raise InvalidSettingsError(
                f"WARRENER_STAGE_ROOTS names {path}, which is inside {directory}, "
                "where Warrener keeps its own files. Choose a directory outside it"
            )
    if not path.is_dir():
        raise InvalidSettingsError(
            f"WARRENER_STAGE_ROOTS names {path}, which is not a directory: create or mount it, or correct the path"
        )


NO_DIRECTORY_MESSAGE = (
    "the workflow has no directory, because it was not loaded from a local file; "
    "submit it as a file, or add `directory: /absolute/path` at its top level"
)
