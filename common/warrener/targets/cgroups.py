"""Enforces a job's memory and CPU limits across all of its processes, using cgroups.

Each job gets its own cgroup below a parent that belongs to Warrener. The parent is either set by `WARRENER_CGROUP` or
delegated by systemd: a unit with `Delegate=yes` and `DelegateSubgroup=` runs in a subgroup and may manage the group
above it. No other cgroup is used, because each cgroup must have a single owner (https://systemd.io/CGROUP_DELEGATION).

Both cgroup v1, with one hierarchy per controller, and cgroup v2, with a unified hierarchy, are supported.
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

from warrener.core.system.files import read_extended_attribute
from warrener.core.system.host import read_mounts
from warrener.targets.base import JobResources

_PERIOD_US: Final = 100_000
_CONTROLLERS: Final = ("memory", "cpu")
_OPTIONAL_FILES: Final = ("memory.swap.max", "memory.memsw.limit_in_bytes")
"""These files do not exist on a host without swap."""
_OCTAL = re.compile(r"\\([0-7]{3})")
_ENTER_SCRIPT = 'echo 0 > "$1/cgroup.procs"'


@dataclass(frozen=True, slots=True)
class CgroupManager:
    """Creates and removes the cgroups of jobs. `directories` maps each usable controller to the parent cgroup."""

    directories: Mapping[str, Path]
    version: int

    def create(self, name: str, resources: JobResources) -> tuple[Path, ...]:
        """Create a job's cgroups with its limits, and return their directories. On `OSError`, none is left behind."""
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
        """Remove the cgroups of a finished job, if they exist."""
        for parent in self.directories.values():
            with contextlib.suppress(OSError):
                (parent / name).rmdir()


def find_cgroups(name: str) -> CgroupManager | None:
    """Return a manager for the named cgroup, or for the one that systemd delegated if `name` is empty.

    Returns `None` if no name is given and no cgroup has been delegated.

    Raises:
        OSError: If the cgroup cannot be used. The message gives the reason.
    """
    mounts = _read_cgroup_mounts()
    unified_mount = mounts.get("")
    if unified_mount is not None and "memory" in (unified_mount / "cgroup.controllers").read_text().split():
        parent = _ensure_cgroup(unified_mount, name) if name else _find_delegated_cgroup(unified_mount)
        if parent is None:
            return None
        _enable_controllers([*parent.parents, parent] if name else [parent], unified_mount)
        enabled = (parent / "cgroup.subtree_control").read_text().split()
        groups = CgroupManager({controller: parent for controller in _CONTROLLERS if controller in enabled}, 2)
    elif name:
        mounted = [controller for controller in _CONTROLLERS if controller in mounts]
        groups = CgroupManager({controller: _ensure_cgroup(mounts[controller], name) for controller in mounted}, 1)
    else:
        return None
    if "memory" not in groups.directories:
        raise OSError("the memory controller is not available in this cgroup")
    _probe_cgroups(groups)
    return groups


def _read_cgroup_mounts() -> dict[str, Path]:
    """Return the mount point of each controller's hierarchy. The key of the v2 hierarchy is the empty string."""
    found: dict[str, Path] = {}
    for line in read_mounts():
        before, _, after = line.partition(" - ")
        kind, _, options = after.split(" ", 2)
        if kind in ("cgroup", "cgroup2"):
            mount_point = Path(_OCTAL.sub(lambda code: chr(int(code[1], 8)), before.split()[4]))
            names = options.split(",") if kind == "cgroup" else [""]
            found |= {controller: mount_point for controller in names if controller in ("", *_CONTROLLERS)}
    return found


def _ensure_cgroup(mount: Path, name: str) -> Path:
    """Return the directory of the named cgroup, creating it if necessary. Raises `OSError` on failure."""
    if ".." in name.split("/"):
        raise OSError("a cgroup name must not contain '..'")
    directory = mount / name.strip("/")
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def _find_delegated_cgroup(mount: Path) -> Path | None:
    """Return the parent of this process's cgroup, if systemd has marked it as delegated."""
    own = next(
        (line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::/")), "/"
    )
    parent = (mount / own.strip("/")).parent
    marked = read_extended_attribute(parent, "user.delegate") == b"1"
    return parent if marked and parent.is_relative_to(mount) else None


def _enable_controllers(ancestors: Sequence[Path], mount: Path) -> None:
    """Enable the controllers in each of the cgroups, top down. Limits work only if every ancestor enables them."""
    for directory in sorted(directory for directory in ancestors if directory.is_relative_to(mount)):
        for controller in _CONTROLLERS:
            # Ancestors may belong to someone else. The caller checks the result in the last cgroup.
            with contextlib.suppress(OSError):
                _write_setting(directory / "cgroup.subtree_control", f"+{controller}")


def _probe_cgroups(groups: CgroupManager) -> None:
    """Check that a process can enter a new cgroup, as jobs will have to. Raises `OSError` if it cannot."""
    name = f"try-{os.getpid()}"
    try:
        for directory in groups.create(name, JobResources(cpus=1, memory_bytes=64 * 1024**2)):
            result = subprocess.run(  # noqa: S603 - the script is a constant
                ["/bin/sh", "-c", _ENTER_SCRIPT, "sh", str(directory)], capture_output=True, check=False, timeout=30
            )
            if result.returncode:
                reason = result.stderr.decode(errors="replace").strip().rpartition(": ")[2]
                raise OSError(f"this user cannot move processes into {directory.parent}: {reason}")
    finally:
        groups.remove(name)


def _iter_limit_settings(controller: str, version: int, resources: JobResources) -> Iterator[tuple[str, str]]:
    """Yield the file names and values that apply the requested limits to one controller."""
    if controller == "cpu" and resources.cpus is not None:
        quota = round(resources.cpus * _PERIOD_US)
        yield ("cpu.max", f"{quota} {_PERIOD_US}") if version > 1 else ("cpu.cfs_quota_us", str(quota))
    if controller == "memory" and resources.memory_bytes is not None:
        limit = str(resources.memory_bytes)
        yield ("memory.max", limit) if version > 1 else ("memory.limit_in_bytes", limit)
        # Disallow swap, so that a job cannot use it to exceed its memory limit.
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
