"""Control groups: how the kernel holds all processes of a job together to its memory and cores.

The deployment says which group is Warrener's (`WARRENER_CGROUP`), or systemd does: a unit with `Delegate=yes` and
`DelegateSubgroup=` has its programs in a subgroup, and leaves the group above to them. No other group is touched,
because each has one owner (https://systemd.io/CGROUP_DELEGATION). A job gets a group of its own below it. Version 1 of
the kernel's groups has a tree for each controller, version 2 one for all.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from warrener.targets.base import JobResources

_PERIOD_US: Final = 100_000
_CONTROLLERS: Final = ("memory", "cpu")
_OPTIONAL_FILES: Final = ("memory.swap.max", "memory.memsw.limit_in_bytes")
"""A host without disk space for swapped memory has no such file."""
_OCTAL = re.compile(r"\\([0-7]{3})")
_ENTER_SCRIPT = 'echo 0 > "$1/cgroup.procs"'

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class CgroupManager:
    """The groups below which jobs get their own: a folder for each controller that we may use."""

    directories: Mapping[str, Path]
    version: int

    def create(self, name: str, resources: JobResources) -> tuple[Path, ...]:
        """Make the groups of a job with their limits, and return their folders; on OSError none is left."""
        directories = {controller: parent / name for controller, parent in self.directories.items()}
        try:
            for controller, directory in directories.items():
                directory.mkdir(exist_ok=True)
                for file, value in _iter_limit_settings(controller, self.version, resources):
                    _write_setting(directory / file, value)
        except OSError:
            self.remove(name)
            raise
        return tuple(dict.fromkeys(directories.values()))

    def remove(self, name: str) -> None:
        """Remove the groups of a job that has ended, if they are there."""
        for parent in self.directories.values():
            with contextlib.suppress(OSError):
                (parent / name).rmdir()


def find_cgroups(name: str) -> CgroupManager | None:
    """Find the groups of this name, or without one those that systemd leaves to us; None if there are none.

    Raises OSError when the named one cannot be used, with the reason.
    """
    mounts = _read_cgroup_mounts()
    unified_mount = mounts.get("")
    if unified_mount is not None and "memory" in (unified_mount / "cgroup.controllers").read_text().split():
        parent = _ensure_cgroup(unified_mount, name) if name else _find_delegated_cgroup(unified_mount)
        if parent is None:
            return None
        _enable_controllers([*parent.parents, parent] if name else [parent], unified_mount)
        enabled = (parent / "cgroup.subtree_control").read_text().split()
        groups = CgroupManager(
            {controller_name: parent for controller_name in _CONTROLLERS if controller_name in enabled}, 2
        )
    elif name:
        groups = CgroupManager(
            {
                controller_name: _ensure_cgroup(mounts[controller_name], name)
                for controller_name in _CONTROLLERS
                if controller_name in mounts
            },
            1,
        )
    else:
        return None
    if "memory" not in groups.directories:
        raise OSError("the kernel does not let it bound memory there")
    _probe_cgroups(groups)
    return groups


def _read_cgroup_mounts() -> dict[str, Path]:
    """Return where the trees of groups are, by controller; that of version 2 has an empty name."""
    found: dict[str, Path] = {}
    for line in Path("/proc/self/mountinfo").read_text(encoding="utf-8", errors="surrogateescape").splitlines():
        before, _, after = line.partition(" - ")
        kind, _, options = after.split(" ", 2)
        if kind in ("cgroup", "cgroup2"):
            mount_point = Path(_OCTAL.sub(lambda code: chr(int(code[1], 8)), before.split()[4]))
            names = options.split(",") if kind == "cgroup" else [""]
            found |= {
                controller_name: mount_point for controller_name in names if controller_name in ("", *_CONTROLLERS)
            }
    return found


def _ensure_cgroup(mount: Path, name: str) -> Path:
    """Return the group of a name, and make it if it is missing; raises OSError."""
    if ".." in name.split("/"):
        raise OSError("the name of a control group has no '..'")
    directory = mount / name.strip("/")
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def _find_delegated_cgroup(mount: Path) -> Path | None:
    """Return the group above our own, if systemd has marked it as ours."""
    own = next(
        (line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::/")), "/"
    )
    parent = (mount / own.strip("/")).parent
    try:
        marked = os.getxattr(parent, "user.delegate") == b"1"
    except OSError:
        return None
    return parent if marked and parent.is_relative_to(mount) else None


def _enable_controllers(ancestors: Sequence[Path], mount: Path) -> None:
    """Let the groups below the last one have limits: each group on the way there must allow it."""
    for directory in sorted(directory for directory in ancestors if directory.is_relative_to(mount)):
        for controller in _CONTROLLERS:
            with contextlib.suppress(OSError):  # of others' groups it is their affair; what counts is the last one
                _write_setting(directory / "cgroup.subtree_control", f"+{controller}")


def _probe_cgroups(groups: CgroupManager) -> None:
    """Let a process enter a group, as jobs will; raises OSError."""
    name = f"try-{os.getpid()}"
    try:
        for directory in groups.create(name, JobResources(cpus=1, memory_bytes=64 * 1024**2)):
            result = subprocess.run(  # noqa: S603 - a fixed script
                ["/bin/sh", "-c", _ENTER_SCRIPT, "sh", str(directory)], capture_output=True, check=False, timeout=30
            )
            if result.returncode:
                reason = result.stderr.decode(errors="replace").strip().rpartition(": ")[2]
                raise OSError(f"no process of this user may enter {directory.parent}: {reason}")
    finally:
        groups.remove(name)


def _iter_limit_settings(controller: str, version: int, resources: JobResources) -> Iterator[tuple[str, str]]:
    """Yield the files of a group that hold what was asked for, and what belongs into them."""
    if controller == "cpu" and resources.cpus is not None:
        quota = round(resources.cpus * _PERIOD_US)
        yield ("cpu.max", f"{quota} {_PERIOD_US}") if version > 1 else ("cpu.cfs_quota_us", str(quota))
    if controller == "memory" and resources.memory_bytes is not None:
        limit = str(resources.memory_bytes)
        yield ("memory.max", limit) if version > 1 else ("memory.limit_in_bytes", limit)
        # Disk space for swapped memory is no memory.
        yield ("memory.swap.max", "0") if version > 1 else ("memory.memsw.limit_in_bytes", limit)


def _write_setting(file: Path, value: str) -> None:
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        if file.name in _OPTIONAL_FILES:
            return
        raise
    try:
        os.write(descriptor, value.encode())
    finally:
        os.close(descriptor)
