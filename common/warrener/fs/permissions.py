"""Gives new files the umask and the group of the command that started their run. This module also runs on SSH hosts.

A process has one umask and one group, but a personal server works for several commands at once. Code that creates files
for a run therefore takes both from a context variable. If that is not set, as on a shared server, those of the process
apply.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import NamedTuple

from warrener.core.shared_lookups import share
from warrener.core.system import process_settings
from warrener.core.system.files import get_new_file_group

UNCHANGED_GROUP = -1
"""The group ID with which `chown` leaves the group as it is."""


class FilePermissions(NamedTuple):
    """The umask and the ID of the group with which a command creates files."""

    umask: int
    group: int = UNCHANGED_GROUP


_current: ContextVar[FilePermissions | None] = ContextVar("file_permissions", default=None)


@contextmanager
def use_permissions(permissions: FilePermissions | None) -> Iterator[None]:
    """Create files with a command's permissions in this context, or with those of the process if there are none."""
    token = _current.set(permissions)
    try:
        yield
    finally:
        _current.reset(token)


def get_umask() -> int:
    """Return the umask of the current command, or else that of the process."""
    permissions = _current.get()
    return process_settings.get_umask() if permissions is None else permissions.umask


def get_group(directory: os.stat_result) -> int:
    """Return the group that a file gets if the current command creates it in a directory."""
    permissions = _current.get()
    if permissions is None or permissions.group == UNCHANGED_GROUP:
        return UNCHANGED_GROUP
    return get_new_file_group(directory, permissions.group)


def restrict_mode(mode: int) -> int:
    """Return a stored mode without any access for those whom the current command's umask does not let read.

    A file may come from the cache or from a container, and then has the mode that another umask gave it. The other bits
    of the umask are not applied, so that a job's `chmod g+w` has its usual effect.
    """
    permissions = _current.get()
    umask = 0 if permissions is None else permissions.umask
    if umask & stat.S_IRGRP:
        mode &= ~stat.S_IRWXG
    if umask & stat.S_IROTH:
        mode &= ~stat.S_IRWXO
    return mode


def set_group(name: str, group: int, dir_fd: int | None = None) -> None:
    """Give a file the result of `get_group`, unless this process is not in that group or does not own the file."""
    if group != UNCHANGED_GROUP:
        with suppress(OSError):
            os.chown(name, -1, group, dir_fd=dir_fd, follow_symlinks=False)


def apply_permissions(descriptor: int, mode: int, parent_fd: int) -> None:
    """Make a new file or directory look as if the current command had created it with a mode."""
    permissions = _current.get()
    if permissions is None:
        return
    with suppress(OSError):  # This process may not be in the group.
        os.fchown(descriptor, -1, get_group(os.fstat(parent_fd)))
    # Otherwise the mode is right, even if a default ACL has chosen it.
    if permissions.umask != share("umask", process_settings.get_umask):
        with suppress(OSError):  # Some file systems have no permissions.
            os.fchmod(descriptor, os.fstat(descriptor).st_mode & stat.S_ISGID | mode & ~permissions.umask)


def create_directory(name: str, parent_fd: int) -> None:
    """Create a directory as the current command would. Raises `OSError`, also if it exists."""
    os.mkdir(name, dir_fd=parent_fd)
    if _current.get() is not None:
        descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent_fd)
        try:
            apply_permissions(descriptor, 0o777, parent_fd)
        finally:
            os.close(descriptor)


def create_private_directories(directory: Path) -> None:
    """Create a directory and its missing parents for this user only. `Path.mkdir` would leave the parents open."""
    if not directory.parent.exists():
        create_private_directories(directory.parent)
    directory.mkdir(mode=0o700, exist_ok=True)
