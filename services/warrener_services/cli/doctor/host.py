"""This host: room and rights in its folders, the keys, and programs that others need.

The room that runs and environments take at this host's site, and the time that they stay.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings
from warrener.core.sizes import size_text
from warrener.fs.removal import Measured, measure
from warrener.maintenance.site_cleanup import Stopped
from warrener.messages.signing import read_keys, read_submit_key, read_verifier
from warrener.targets.cgroups import ControlGroups, find_groups
from warrener_services.cli.doctor.findings import Finding, Look, fault, unused, warning, well

_FULL_BYTES = 100 * 1024**2
_SHORT_BYTES = 1024**3
_FEW_INODES = 10_000
_SLOW_FSYNC_S = 0.1
_IN_MEMORY = ("tmpfs", "ramfs")


@dataclass(frozen=True, slots=True)
class FolderSeen:
    """A folder, or the nearest existing one above it."""

    path: Path
    what: str
    free_bytes: int
    free_inodes: int | None
    """None if the file system does not count them."""
    file_system: str
    fsync_s: float | None
    """How long it took to write a little to the disk."""
    trouble: str
    """The reason why nothing can be written; empty if writing works."""
    used_bytes: int = 0
    """The size of an archive's files."""


async def look_at_keys(settings: Settings) -> list[Finding]:
    """Look at the deployment's keys on this host."""
    return list(_keys(settings.keys_folder))


async def look_at_secrets(settings: Settings) -> list[Finding]:
    """Look for others who can read the secrets of jobs."""
    return list(_secrets(settings.secrets_folder))


async def look_at_folder(what: str, settings: Settings) -> list[Finding]:
    """Look at a folder; there is no finding if it was examined under another name."""
    paths = _named(settings)
    first = next(name for name, path in paths.items() if path == paths[what])
    return list(judge_folder(_seen(what, paths[what]))) if first == what else []


async def look_at_programs(settings: Settings) -> list[Finding]:
    """Look for the programs that others need."""
    return list(_programs(settings))


async def look_at_resources(settings: Settings) -> list[Finding]:
    """Find out how far jobs can be held to the resources that they ask for."""
    if settings.batch_system:
        return [unused("resources", "the batch system holds jobs to them")]
    return [await asyncio.to_thread(_resources, settings.cgroup)]


LOOKS: Sequence[tuple[str, Look]] = (
    ("keys", look_at_keys),
    ("secrets", look_at_secrets),
    *((f"{what} folder", partial(look_at_folder, what)) for what in ("state", "site", "archive")),
    ("programs", look_at_programs),
    ("resources", look_at_resources),
)
"""The examinations, by name, so that a hanging one can be named."""


# ── folders ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _named(settings: Settings) -> Mapping[str, Path]:
    return {"state": settings.state, "site": settings.site_folder, "archive": settings.archive_folder}


def _seen(what: str, path: Path) -> FolderSeen:
    place = next((one for one in (path, *path.parents) if one.is_dir()), Path("/"))
    numbers = os.statvfs(place)
    fsync_s, trouble = _try_to_write(place)
    return FolderSeen(
        path=path,
        what=what,
        free_bytes=numbers.f_bavail * numbers.f_frsize,
        free_inodes=numbers.f_favail if numbers.f_files else None,
        file_system=_file_system(place),
        fsync_s=fsync_s,
        trouble=trouble,
        used_bytes=_archive_bytes(path) if what == "archive" else 0,
    )


def _archive_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.glob("*.gz")) if folder.is_dir() else 0


def _try_to_write(place: Path) -> tuple[float | None, str]:
    begun_s = time.monotonic()
    try:
        with tempfile.NamedTemporaryFile(prefix=".doctor-", dir=place) as file:
            file.write(b"doctor" * 100)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        return None, f"nothing can be written to {place}: {error.strerror or error}"
    return time.monotonic() - begun_s, ""


def _file_system(place: Path) -> str:
    """Return the type of a folder's file system, in the words of the kernel."""
    try:
        mounts = [
            line.split()[1:3]
            for line in Path("/proc/mounts").read_text(encoding="utf-8", errors="replace").splitlines()
        ]
    except OSError:
        return ""
    above = [(point, kind) for point, kind in mounts if place.resolve().is_relative_to(point)]
    return max(above, key=lambda mount: len(mount[0]), default=("", ""))[1]


def judge_folder(seen: FolderSeen) -> Iterator[Finding]:
    """Return the finding about a folder."""
    about = f"{seen.what} folder"
    room = f"{seen.free_bytes / 1024**3:.1f} GiB free"
    if seen.used_bytes:
        room = f"{seen.used_bytes / 1024**2:,.1f} MiB of files, {room}"
    if seen.trouble:
        yield fault(about, f"{seen.path}: {seen.trouble}", f"let this user write there, or set {_setting(seen.what)}")
        return
    if seen.free_bytes < _FULL_BYTES:
        yield fault(about, f"{seen.path}: {room}", "make room: reports and results cannot be kept without")
    elif seen.free_bytes < _SHORT_BYTES:
        yield warning(about, f"{seen.path}: {room}", "make room soon")
    elif seen.free_inodes is not None and seen.free_inodes < _FEW_INODES:
        yield warning(
            about, f"{seen.path}: only {seen.free_inodes} more files fit", "remove files, or make a larger disk"
        )
    else:
        yield well(about, f"{seen.path}: {room}, and it can be written to")
    if seen.file_system in _IN_MEMORY:
        yield warning(
            about, f"{seen.path} is in memory ({seen.file_system}): its files are gone after a restart of this host",
            f"set {_setting(seen.what)} to a folder on a disk",
        )  # fmt: skip
    if seen.fsync_s is not None and seen.fsync_s > _SLOW_FSYNC_S:
        yield warning(
            about, f"{seen.path}: to have a little on the disk took {seen.fsync_s * 1000:.0f} ms",
            "look for other programs that write to this disk: each finished job waits that long",
        )  # fmt: skip


def _setting(what: str) -> str:
    return {"state": "WARRENER_STATE", "site": "WARRENER_SITE_ROOT", "archive": "WARRENER_ARCHIVE"}[what]


# ── keys and secrets ────────────────────────────────────────────────────────────────────────────────────────────


def _keys(folder: Path) -> Iterator[Finding]:
    """Name the programs that could start with the keys on this host."""
    readers = {"schedulers": read_keys, "workers": read_verifier, "clients that submit by message": read_submit_key}
    if not folder.is_dir():
        yield unused("keys", f"there is no {folder} yet; `warrener keys {folder}` makes the keys of a new deployment")
        return
    able, wrong = [], []
    for who, read in readers.items():
        try:
            read(folder)
        except PermissionError as error:
            wrong.append(f"{folder} cannot be read: {error.strerror}")
        except InvalidSettings as error:
            if "there is no" not in str(error):
                wrong.append(str(error))
        else:
            able.append(who)
    for sentence in dict.fromkeys(wrong):
        yield fault("keys", sentence, "then run this again")
    if able:
        yield well("keys", f"{folder} has the keys of {', '.join(able)}")
    elif not wrong:
        yield fault("keys", f"{folder} has no key of a deployment", "copy them from the host where they were made")


def _secrets(folder: Path) -> Iterator[Finding]:
    if not folder.is_dir():
        return
    try:
        loose = sorted(one.name for one in folder.iterdir() if one.is_file() and one.stat().st_mode & 0o077)
    except OSError as error:
        yield fault("secrets", f"{folder} cannot be read: {error.strerror}", "let only this user read it")
        return
    if loose:
        yield fault("secrets", f"others can read {', '.join(loose)} in {folder}", f"run: chmod 600 {folder}/*")
    else:
        yield well("secrets", f"{folder}: no other user can read them")


# ── programs ────────────────────────────────────────────────────────────────────────────────────────────────────


def _programs(settings: Settings) -> Iterator[Finding]:
    path = os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()])
    uv = shutil.which("uv", path=path)
    if uv is None and settings.env_builder == "uv":
        yield fault("programs", "WARRENER_ENV_BUILDER is uv, and there is no uv", "install it, or set auto")
    elif uv is None and settings.env_builder == "auto":
        yield warning("programs", "there is no uv: environments are built by pip, which is slower", "install uv")
    else:
        yield well("programs", f"Python {sys.version.split()[0]}{', uv' if uv else ''}")


# ── resources of jobs ───────────────────────────────────────────────────────────────────────────────────────────


def _resources(cgroup: str) -> Finding:
    try:
        return judge_groups(find_groups(cgroup))
    except OSError as error:
        return fault(
            "resources",
            f"the control group {cgroup or 'that systemd leaves to us'} cannot hold jobs: {error}",
            "set WARRENER_CGROUP to one that this user may write, or leave it out",
        )


def judge_groups(groups: ControlGroups | None) -> Finding:
    """Return the finding about the control groups for jobs."""
    if groups is None:
        says = (
            "no control group: `memory` bounds each process of a job by itself, `disk` each file; `cpus` and `gpus` are"
            " counted, but not enforced. docs/operating/resources.md says how to change that"
        )
        return unused("resources", says)
    held, counted = ("memory and cores", "`gpus`") if "cpu" in groups.folders else ("memory", "`cpus` and `gpus`")
    says = f"control groups (version {groups.version}) hold jobs to their {held}, and `disk` bounds each file"
    return well("resources", f"{says}; counted, but not enforced: {counted}")


_MEASURED_FOR_S = 2.0


async def look(settings: Settings) -> list[Finding]:
    """Look at the folders that grow."""
    root = settings.site_folder
    if not root.is_dir():
        return [unused("site's use", f"no worker has been at {root} yet")]
    taken = f"{_taken(root, 'runs', 'run')}, {_taken(root, 'envs', 'environment')}"
    return [well("site's use", f"{taken}; {_kept(settings)}")]


def _taken(root: Path, folder: str, what: str) -> str:
    """Measure a folder, for two seconds at most."""
    until_s, taken = time.monotonic() + _MEASURED_FOR_S, Measured()

    def step() -> None:
        if time.monotonic() > until_s:
            raise Stopped

    try:
        number = sum(not path.name.startswith(".") for path in (root / folder).iterdir())
        measure(root, folder, taken, step)
    except FileNotFoundError:
        number = 0
    except Stopped:
        return f"more than {size_text(taken.size_bytes)} in {number:,} {what}s"
    return f"{size_text(taken.size_bytes)} in {number:,} {what}{'s' * (number != 1)}"


def _kept(settings: Settings) -> str:
    when = settings.keep_folders or "30 days, once the disk is nearly full"
    return f"unneeded folders go after {when} (WARRENER_KEEP_FOLDERS, unless `warrener config list` has it)"
