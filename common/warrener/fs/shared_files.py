"""Lists, copies and replaces the entries of a run directory in which jobs without declared files may be working.

A *version* is text that changes with an entry: `directory`, `link TARGET`, or `file INODE SIZE MTIME_NS MODE`. This
module also runs on SSH hosts. Everything in it blocks on disk I/O, and may raise `OSError`.
"""

from __future__ import annotations

import os
import re
import shutil
import stat
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from warrener.core.errors import TaskFailedError
from warrener.fs.file_digests import wait_for_next_timestamp
from warrener.fs.job_files import copy_file, normalize_mode, open_file, open_parent, split_relative_path
from warrener.fs.remote_links import get_file_identity, lock_remote_link, parse_remote_link
from warrener.fs.source_copies import has_markers, is_source_copy

MAX_SHARED_ENTRIES = 100_000
PURGE_MARKER = ".warrener-synced"
"""An empty file in a remote run directory. If it has disappeared, other files may have been purged too."""
_OWN_DIRECTORIES = (".code", ".values", ".checkpoints")
_OWN_NAME_PATTERN = re.compile(r"\.warrener.*|__pycache__|\.[0-9a-f]{16}\.part")
_MTIME_PATTERN = re.compile(r"file \d+ \d+ (-?\d{1,19}) \d+")
_COPY_TRIES = 5
_MAX_CLOCK_SKEW_S = 2.0


def is_shared_name(name: str) -> bool:
    """Return whether a path in a run directory belongs to the run's tasks, and not to Warrener."""
    parts = split_relative_path(name)
    return parts[0] not in _OWN_DIRECTORIES and not any(map(_OWN_NAME_PATTERN.fullmatch, parts))


def is_file_version(version: str | None) -> bool:
    """Return whether a version is that of a regular file or a remote link."""
    return version is not None and version.startswith("file ")


def is_portable(name: str, version: str) -> bool:
    """Return whether an entry means the same on another host, which a symlink out of the run directory does not."""
    if not version.startswith("link "):
        return True
    target = version.removeprefix("link ").removeprefix("./").removesuffix("/")
    is_plain = target == os.path.normpath(target) and not target.startswith("/") and not parse_remote_link(target)
    return is_plain and target.split("/").count("..") < len(split_relative_path(name))


def list_versions(run_dir: Path) -> dict[str, str]:
    """Return the versions of everything that tasks have put into a run directory, by path."""
    versions, pending, is_marked = dict[str, str](), [""], has_markers(run_dir)
    for prefix in pending:
        try:
            with suppress(FileNotFoundError, NotADirectoryError), open_parent(run_dir, f"{prefix}*") as dir_fd:
                for name in filter(is_shared_name, (prefix + entry for entry in os.listdir(dir_fd))):  # noqa: PTH208
                    if (version := _get_version(run_dir, run_dir / name)) == "directory":
                        pending.append(f"{name}/")
                    if version and not (is_marked and is_source_copy(run_dir, name)):
                        versions[name] = version
        except PermissionError as error:  # If it were skipped, its files would be deleted on the other host.
            raise OSError(f"cannot list {run_dir / prefix}: {error.strerror}; make it readable") from error
        if len(versions) > MAX_SHARED_ENTRIES:
            raise OSError(f"{run_dir} has more than {MAX_SHARED_ENTRIES:,} files; declare the job's inputs and outputs")
    return versions


def find_changes(old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """Return the new version of each entry that differs between two listings. It is empty for a deleted one."""
    return {name: new.get(name, "") for name in old.keys() | new.keys() if old.get(name) != new.get(name)}


def wait_for_timestamps(directory: Path, names: Iterable[str]) -> None:
    """Wait until a write to any of these files would change its version, even if timestamps have whole seconds."""
    found, limit_s = [], time.time() + _MAX_CLOCK_SKEW_S
    for name in names:
        with suppress(OSError):
            found.append((directory / name).lstat())
    for stats in found:
        if stats.st_mtime < limit_s:
            wait_for_next_timestamp(stats)


def copy_out(run_dir: Path, names: Sequence[str], directory: Path) -> dict[str, str]:
    """Fill a new directory with copies of files, and return their versions. Those that keep changing are left out."""
    shutil.rmtree(directory, ignore_errors=True)
    # A version must be older than the copy by a whole clock tick, or a later write could leave it unchanged.
    before, versions = {name: _get_version(run_dir, run_dir / name) for name in names}, {}
    wait_for_timestamps(run_dir, names)
    for name in names:
        for _ in range(_COPY_TRIES):
            try:
                with open_file(run_dir, name) as opened:
                    deque(copy_file(opened.fileno(), directory, name), maxlen=0)
            except (FileNotFoundError, TaskFailedError):
                (directory / name).unlink(missing_ok=True)
            else:
                versions[name] = before[name]
                break
    return versions


def apply_changes(directory: Path, run_dir: Path, changes: Mapping[str, str]) -> dict[str, str]:
    """Make entries of a run directory equal to those on another host. This can be repeated.

    Args:
        directory: Has the new files, which are moved, and get the modification times of their versions.
        run_dir: The run directory.
        changes: The version of each entry on the other host. It is empty for one to delete.

    Returns:
        The new version of each entry on this host.
    """
    versions = dict(changes)
    for name, version in changes.items():
        if found := _MTIME_PATTERN.fullmatch(version):
            with suppress(OSError), open_parent(directory, name) as parent_fd:
                times = time.time_ns(), int(found[1])
                os.utime(PurePosixPath(name).name, ns=times, dir_fd=parent_fd, follow_symlinks=False)
    wait_for_timestamps(directory, (name for name in changes if is_file_version(changes[name])))
    for name in sorted(changes, reverse=True):
        with suppress(OSError), open_parent(run_dir, name) as parent_fd:  # A directory with other files stays.
            base = PurePosixPath(name).name
            lock_remote_link(parent_fd, base)
            if stat.S_ISDIR(os.lstat(base, dir_fd=parent_fd).st_mode):
                if changes[name] != "directory":
                    os.rmdir(base, dir_fd=parent_fd)
            elif not is_file_version(changes[name]):
                os.unlink(base, dir_fd=parent_fd)
    for name in sorted(filter(changes.get, changes)):
        base, version = PurePosixPath(name).name, changes[name]
        with open_parent(run_dir, f"{name}/*" if version == "directory" else name, create=True) as parent_fd:
            if version.startswith("link "):
                os.symlink(version.removeprefix("link "), base, dir_fd=parent_fd)
            elif is_file_version(version):
                if is_file_version(new := _get_version(run_dir, directory / name)):
                    lock_remote_link(parent_fd, base)
                    with open_parent(directory, name) as source_fd:
                        os.rename(base, base, src_dir_fd=source_fd, dst_dir_fd=parent_fd)
                versions[name] = new or _get_version(run_dir, run_dir / name)
                if not is_file_version(versions[name]):
                    raise OSError(f"{name} was deleted during its transfer")
    return versions


def _get_version(run_dir: Path, path: Path) -> str:
    try:
        stats = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return ""
    if stat.S_ISREG(stats.st_mode):
        return _format_file_version(run_dir, stats, normalize_mode(stats))
    if not stat.S_ISLNK(stats.st_mode):
        return "directory" if stat.S_ISDIR(stats.st_mode) else ""
    try:
        target = os.readlink(path)  # noqa: PTH115 - the text must not be normalized
    except OSError:  # A download has just replaced the link.
        return _get_version(run_dir, path)
    link = parse_remote_link(target)
    return f"link {target}" if link is None else _format_file_version(run_dir, stats, link.mode)


def _format_file_version(run_dir: Path, stats: os.stat_result, mode: int) -> str:
    return f"file {get_file_identity(run_dir, stats)} {mode:o}"
