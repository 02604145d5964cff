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

from warrener.targets.base import Resources

_PERIOD_US: Final = 100_000
_CONTROLLERS: Final = ("memory", "cpu")
_OPTIONAL: Final = ("memory.swap.max", "memory.memsw.limit_in_bytes")
"""A host without disk space for swapped memory has no such file."""
_OCTAL = re.compile(r"\\([0-7]{3})")
_ENTER = 'echo 0 > "$1/cgroup.procs"'

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ControlGroups:
    """The groups below which jobs get their own: a folder for each controller that we may use."""

    folders: Mapping[str, Path]
    version: int

    def make(self, name: str, asked: Resources) -> tuple[Path, ...]:
        """Make the groups of a job with their limits, and return their folders; on OSError none is left."""
        folders = {controller: above / name for controller, above in self.folders.items()}
        try:
            for controller, folder in folders.items():
                folder.mkdir(exist_ok=True)
                for file, value in _limits(controller, self.version, asked):
                    _write(folder / file, value)
        except OSError:
            self.remove(name)
            raise
        return tuple(dict.fromkeys(folders.values()))

    def remove(self, name: str) -> None:
        """Remove the groups of a job that has ended, if they are there."""
        for above in self.folders.values():
            with contextlib.suppress(OSError):
                (above / name).rmdir()


def find_groups(name: str) -> ControlGroups | None:
    """Find the groups of this name, or without one those that systemd leaves to us; None if there are none.

    Raises OSError when the named one cannot be used, with the reason.
    """
    mounts = _mounts()
    whole = mounts.get("")
    if whole is not None and "memory" in (whole / "cgroup.controllers").read_text().split():
        above = _below(whole, name) if name else _delegated(whole)
        if above is None:
            return None
        _enable([*above.parents, above] if name else [above], whole)
        there = (above / "cgroup.subtree_control").read_text().split()
        groups = ControlGroups({one: above for one in _CONTROLLERS if one in there}, 2)
    elif name:
        groups = ControlGroups({one: _below(mounts[one], name) for one in _CONTROLLERS if one in mounts}, 1)
    else:
        return None
    if "memory" not in groups.folders:
        raise OSError("the kernel does not let it bound memory there")
    _try(groups)
    return groups


def _mounts() -> dict[str, Path]:
    """Return where the trees of groups are, by controller; that of version 2 has an empty name."""
    found: dict[str, Path] = {}
    for line in Path("/proc/self/mountinfo").read_text(encoding="utf-8", errors="surrogateescape").splitlines():
        before, _, after = line.partition(" - ")
        kind, _, options = after.split(" ", 2)
        if kind in ("cgroup", "cgroup2"):
            place = Path(_OCTAL.sub(lambda code: chr(int(code[1], 8)), before.split()[4]))
            names = options.split(",") if kind == "cgroup" else [""]
            found |= {one: place for one in names if one in ("", *_CONTROLLERS)}
    return found


def _below(mount: Path, name: str) -> Path:
    """Return the group of a name, and make it if it is missing; raises OSError."""
    if ".." in name.split("/"):
        raise OSError("the name of a control group has no '..'")
    folder = mount / name.strip("/")
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def _delegated(mount: Path) -> Path | None:
    """Return the group above our own, if systemd has marked it as ours."""
    own = next(
        (line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::/")), "/"
    )
    above = (mount / own.strip("/")).parent
    try:
        marked = os.getxattr(above, "user.delegate") == b"1"
    except OSError:
        return None
    return above if marked and above.is_relative_to(mount) else None


def _enable(way: Sequence[Path], mount: Path) -> None:
    """Let the groups below the last one have limits: each group on the way there must allow it."""
    for folder in sorted(folder for folder in way if folder.is_relative_to(mount)):
        for controller in _CONTROLLERS:
            with contextlib.suppress(OSError):  # of others' groups it is their affair; what counts is the last one
                _write(folder / "cgroup.subtree_control", f"+{controller}")


def _try(groups: ControlGroups) -> None:
    """Let a process enter a group, as jobs will; raises OSError."""
    name = f"try-{os.getpid()}"
    try:
        for folder in groups.make(name, Resources(cpus=1, memory_bytes=64 * 1024**2)):
            tried = subprocess.run(  # noqa: S603 - a fixed script
                ["/bin/sh", "-c", _ENTER, "sh", str(folder)], capture_output=True, check=False, timeout=30
            )
            if tried.returncode:
                why = tried.stderr.decode(errors="replace").strip().rpartition(": ")[2]
                raise OSError(f"no process of this user may enter {folder.parent}: {why}")
    finally:
        groups.remove(name)


def _limits(controller: str, version: int, asked: Resources) -> Iterator[tuple[str, str]]:
    """Yield the files of a group that hold what was asked for, and what belongs into them."""
    if controller == "cpu" and asked.cpus is not None:
        quota = round(asked.cpus * _PERIOD_US)
        yield ("cpu.max", f"{quota} {_PERIOD_US}") if version > 1 else ("cpu.cfs_quota_us", str(quota))
    if controller == "memory" and asked.memory_bytes is not None:
        most = str(asked.memory_bytes)
        yield ("memory.max", most) if version > 1 else ("memory.limit_in_bytes", most)
        # Disk space for swapped memory is no memory.
        yield ("memory.swap.max", "0") if version > 1 else ("memory.memsw.limit_in_bytes", most)


def _write(file: Path, value: str) -> None:
    try:
        there = os.open(file, os.O_WRONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        if file.name in _OPTIONAL:
            return
        raise
    try:
        os.write(there, value.encode())
    finally:
        os.close(there)
