"""Check the local host.

The checks cover free space and permissions in Warrener's directories, keys and secrets, required executables, the
enforcement of resource limits, and the disk usage and retention of runs and environments at the host's site.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from warrener.config.secret_files import is_readable_by_others
from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorFinding, fault, ok, skipped, warning
from warrener.core.errors import InvalidSettingsError
from warrener.files.local_access import LocalAccess, get_fixed_part
from warrener.formats.sizes import format_size
from warrener.fs.tree_removal import DiskUsage, measure_disk_usage
from warrener.messages.signing import read_keys, read_submit_key, read_verifier
from warrener.targets.cgroups import CgroupManager, find_cgroups
from warrener.worker.targets import create_provider

_DISK_FULL_BYTES = 100 * 1024**2
_DISK_LOW_BYTES = 1024**3
_MIN_FREE_INODES = 10_000
_SLOW_FSYNC_S = 0.1
_MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")


@dataclass(frozen=True, slots=True)
class DirectoryDiagnostics:
    """The free space, file system and write speed of a directory, or of its nearest parent if it does not exist."""

    path: Path
    purpose: str
    free_bytes: int
    free_inodes: int | None
    """`None` if the file system does not report inode counts."""
    file_system: str
    fsync_s: float | None
    """The time it took to write and sync a small file."""
    error: str
    """The reason why the directory is not writable, or an empty string if it is writable."""


async def check_keys(settings: Settings) -> list[DoctorFinding]:
    """Check the installation's keys on this host."""
    return list(_evaluate_keys(settings.keys_dir))


async def check_secrets(settings: Settings) -> list[DoctorFinding]:
    """Check that other users cannot read the secrets of jobs."""
    return list(_evaluate_secrets(settings.secrets_dir))


async def check_stage_roots(settings: Settings) -> list[DoctorFinding]:
    """Check the directories in which workflows may have their inputs and results."""
    subject = "workflow files"
    access = LocalAccess.from_settings(settings)
    try:
        access.validate_roots()
    except InvalidSettingsError as error:
        return [fault(subject, str(error), "correct WARRENER_STAGE_ROOTS, and restart the workers")]
    if access.trusts_workflows:
        return [ok(subject, "every workflow may use its own directory")]
    if not settings.stage_roots:
        if not settings.broker:
            return [skipped(subject, "`warrener up` lets every workflow use its own directory")]
        return [
            warning(
                subject,
                "the workers on this host cannot read the inputs of workflows or deliver their results",
                "set WARRENER_STAGE_ROOTS to the directories that hold your projects and data, and restart the workers",
            )
        ]
    for root in map(get_fixed_part, access.readable):
        if not os.access(root, os.R_OK | os.X_OK | (os.W_OK if root in access.writable else 0)):
            remedy = f"give the workers' user access to it, or write ro:{root} if reading is enough"
            return [fault(subject, f"permission denied for {root}", remedy)]
    return [ok(subject, f"workflows may use {', '.join(map(str, settings.stage_roots))}")]


async def check_directory(purpose: str, settings: Settings) -> list[DoctorFinding]:
    """Check the free space and permissions of the state or site directory, as named by `purpose`.

    If both purposes share a directory, only the first of them gets findings.
    """
    paths = _get_directories(settings)
    first = next(name for name, path in paths.items() if path == paths[purpose])
    return list(evaluate_directory(_inspect_directory(purpose, paths[purpose]))) if first == purpose else []


async def check_executables(settings: Settings) -> list[DoctorFinding]:
    """Check that the executables that the services need are installed."""
    return list(_evaluate_executables(settings))


async def check_resource_limits(settings: Settings) -> list[DoctorFinding]:
    """Check which of the resources that jobs request, such as memory and cores, this host can enforce."""
    if not settings.target_address.is_local:
        return [skipped("resources", "the target enforces the jobs' resource limits")]
    return [await asyncio.to_thread(_inspect_cgroups, settings.cgroup)]


async def check_sandbox(settings: Settings) -> list[DoctorFinding]:
    """Check that a job on this host cannot read its worker's credentials, by searching for them in a sandbox."""
    if not settings.sandbox:
        if settings.has_memory_broker or not settings.target_address.is_local:
            return []
        message = "the jobs of a worker with these settings can read its credentials and other projects' files"
        return [warning("sandbox", message, "install bubblewrap, and set WARRENER_SANDBOX=true for the workers")]
    async with create_provider(settings) as provider:
        return (
            [ok("sandbox", "a job that searched for the worker's credentials found none")] if provider.sandbox else []
        )


DoctorCheck = Callable[[Settings], Coroutine[Any, Any, list[DoctorFinding]]]
"""A function that checks one subject and returns its findings."""

HOST_CHECKS: Sequence[tuple[str, DoctorCheck]] = (
    ("keys", check_keys),
    ("secrets", check_secrets),
    *((f"{kind} directory", partial(check_directory, kind)) for kind in ("state", "site")),
    ("workflow files", check_stage_roots),
    ("executables", check_executables),
    ("sandbox", check_sandbox),
    ("resources", check_resource_limits),
)
"""The checks of this module, with names so that a check that hangs can be identified."""


# Directories


def _get_directories(settings: Settings) -> Mapping[str, Path]:
    return {"state": settings.state, "site": settings.site_dir}


def _inspect_directory(purpose: str, path: Path) -> DirectoryDiagnostics:
    existing_dir = next((candidate for candidate in (path, *path.parents) if candidate.is_dir()), Path("/"))
    stats = os.statvfs(existing_dir)
    fsync_s, error = _measure_fsync(existing_dir)
    return DirectoryDiagnostics(
        path=path,
        purpose=purpose,
        free_bytes=stats.f_bavail * stats.f_frsize,
        free_inodes=stats.f_favail if stats.f_files else None,
        file_system=_get_file_system_type(existing_dir),
        fsync_s=fsync_s,
        error=error,
    )


def _measure_fsync(existing_dir: Path) -> tuple[float | None, str]:
    started_s = time.monotonic()
    try:
        with tempfile.NamedTemporaryFile(prefix=".doctor-", dir=existing_dir) as file:
            file.write(b"doctor" * 100)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        return None, f"cannot write to {existing_dir}: {error.strerror or error}"
    return time.monotonic() - started_s, ""


def _get_file_system_type(existing_dir: Path) -> str:
    """Return the type of a directory's file system, or an empty string if it is unknown."""
    try:
        mounts = psutil.disk_partitions(all=True)
    except OSError:
        return ""
    above = [mount for mount in mounts if existing_dir.resolve().is_relative_to(mount.mountpoint)]
    return max(above, key=lambda mount: len(mount.mountpoint)).fstype if above else ""


def evaluate_directory(diagnostics: DirectoryDiagnostics) -> Iterator[DoctorFinding]:
    """Yield findings on whether a directory is writable, has enough free space, and is on a fast, persistent disk."""
    subject = f"{diagnostics.purpose} directory"
    space = f"{diagnostics.free_bytes / 1024**3:.1f} GiB free"
    if diagnostics.error:
        yield fault(
            subject,
            f"{diagnostics.path}: {diagnostics.error}",
            f"give this user write access, or set {_get_setting_variable(diagnostics.purpose)}",
        )
        return
    if diagnostics.free_bytes < _DISK_FULL_BYTES:
        yield fault(subject, f"{diagnostics.path}: {space}", "free disk space, or reports and results cannot be stored")
    elif diagnostics.free_bytes < _DISK_LOW_BYTES:
        yield warning(subject, f"{diagnostics.path}: {space}", "free disk space soon")
    elif diagnostics.free_inodes is not None and diagnostics.free_inodes < _MIN_FREE_INODES:
        yield warning(
            subject,
            f"{diagnostics.path}: only {diagnostics.free_inodes} inodes are free",
            "remove files, or enlarge the file system",
        )
    else:
        yield ok(subject, f"{diagnostics.path}: {space}, writable")
    if diagnostics.file_system in _MEMORY_FILE_SYSTEMS:
        yield warning(
            subject,
            f"{diagnostics.path} is in memory ({diagnostics.file_system}): its files are lost when this host restarts",
            f"set {_get_setting_variable(diagnostics.purpose)} to a directory on a disk",
        )
    if diagnostics.fsync_s is not None and diagnostics.fsync_s > _SLOW_FSYNC_S:
        yield warning(
            subject, f"{diagnostics.path}: syncing a small file to disk took {diagnostics.fsync_s * 1000:.0f} ms",
            "look for other processes that write to this disk; each finished job is delayed by that long",
        )  # fmt: skip


def _get_setting_variable(purpose: str) -> str:
    return {"state": "WARRENER_STATE", "site": "WARRENER_SITE_ROOT"}[purpose]


# Keys and secrets


def _evaluate_keys(directory: Path) -> Iterator[DoctorFinding]:
    """Report which kinds of services could start with the keys on this host."""
    readers = {"schedulers": read_keys, "workers": read_verifier, "clients that submit over AMQP": read_submit_key}
    if not directory.is_dir():
        yield skipped(
            "keys",
            f"there is no {directory} yet; `warrener admin keys {directory}` creates the keys for a new installation",
        )
        return
    roles = []
    problems = []
    for role, read in readers.items():
        try:
            read(directory)
        except PermissionError as error:
            problems.append(f"{directory} cannot be read: {error.strerror}")
        except InvalidSettingsError as error:
            if "there is no" not in str(error):
                problems.append(str(error))
        else:
            roles.append(role)
    for problem in dict.fromkeys(problems):
        yield fault("keys", problem, "fix this, then run `warrener admin doctor` again")
    if roles:
        yield ok("keys", f"{directory} has the keys for {', '.join(roles)}")
    elif not problems:
        yield fault(
            "keys",
            f"{directory} contains none of the installation's keys",
            "copy them from the host where they were created",
        )


def _evaluate_secrets(directory: Path) -> Iterator[DoctorFinding]:
    if not directory.is_dir():
        return
    try:
        files = filter(Path.is_file, [*directory.iterdir(), *directory.glob("*/**/*")])
        exposed = sorted(str(path.relative_to(directory)) for path in files if is_readable_by_others(path))
    except OSError as error:
        yield fault("secrets", f"{directory} cannot be read: {error.strerror}", "make it readable by this user only")
        return
    if exposed:
        yield fault("secrets", f"others can read {', '.join(exposed)} in {directory}", f"run: chmod -R go= {directory}")
    else:
        yield ok("secrets", f"{directory}: no other user can read them")


# Executables


def _evaluate_executables(settings: Settings) -> Iterator[DoctorFinding]:
    path = os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()])
    uv = shutil.which("uv", path=path)
    if uv is None and settings.venv_installer == "uv":
        yield fault(
            "executables",
            "WARRENER_VENV_INSTALLER is uv, but uv is not installed",
            "install uv, or change the setting to auto",
        )
    elif uv is None and settings.venv_installer == "auto":
        yield warning(
            "executables", "uv is not installed, so environments are built with pip, which is slower", "install uv"
        )
    else:
        yield ok("executables", f"Python {sys.version.split()[0]}{', uv' if uv else ''}")


# Job resource limits


def _inspect_cgroups(cgroup: str) -> DoctorFinding:
    try:
        return evaluate_cgroups(find_cgroups(cgroup))
    except OSError as error:
        return fault(
            "resources",
            f"the cgroup {cgroup or 'delegated by systemd'} cannot be used for jobs: {error}",
            "set WARRENER_CGROUP to a cgroup that this user can write to, or unset it",
        )


def evaluate_cgroups(groups: CgroupManager | None) -> DoctorFinding:
    """Return a finding that describes which job resources are enforced with cgroups."""
    if groups is None:
        message = (
            "no cgroup: `memory` is enforced by sampling, and `disk` for each file; `cpus` and "
            "`gpus` are counted, but not enforced. See docs/operating/installing.md to change this"
        )
        return skipped("resources", message)
    enforced, counted = (
        ("memory and cores", "`gpus`") if "cpu" in groups.directories else ("memory", "`cpus` and `gpus`")
    )
    message = f"cgroups (version {groups.version}) enforce the jobs' {enforced}, and `disk` limits each file"
    return ok("resources", f"{message}; counted, but not enforced: {counted}")


_MEASURE_TIMEOUT_S = 2.0


async def check_site_usage(settings: Settings) -> list[DoctorFinding]:
    """Report the disk usage of the site's run and environment directories, and their retention time."""
    root = settings.site_dir
    if not root.is_dir():
        return [skipped("site usage", f"no worker has used {root} yet")]
    usage = f"{_format_disk_usage(root, 'runs', 'run')}, {_format_disk_usage(root, 'envs', 'environment')}"
    return [ok("site usage", f"{usage}; {_format_retention(settings)}")]


class _MeasurementTimeoutError(Exception):
    pass


def _format_disk_usage(root: Path, directory: str, noun: str) -> str:
    """Describe the disk usage of a directory, giving a lower bound if measuring takes more than two seconds."""
    deadline_s = time.monotonic() + _MEASURE_TIMEOUT_S
    usage = DiskUsage()

    def step() -> None:
        if time.monotonic() > deadline_s:
            raise _MeasurementTimeoutError

    try:
        number = sum(not path.name.startswith(".") for path in (root / directory).iterdir())
        measure_disk_usage(root, directory, usage, step)
    except FileNotFoundError:
        number = 0
    except _MeasurementTimeoutError:
        return f"more than {format_size(usage.size_bytes)} in {number:,} {noun}s"
    return f"{format_size(usage.size_bytes)} in {number:,} {noun}{'s' * (number != 1)}"


def _format_retention(settings: Settings) -> str:
    when = settings.run_dir_retention or "their runs have left the database"
    return (
        f"unused files are deleted by `warrener clean`, or after {when} (WARRENER_RUN_DIR_RETENTION, "
        "unless overridden in `warrener admin get settings`)"
    )
