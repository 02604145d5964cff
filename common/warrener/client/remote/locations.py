"""Decides on which host a command finds a project's server, and remembers where the project's runs are.

This module imports only the standard library, because every command needs it before it starts a server.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from warrener.config.config_file import Configuration, list_search_directories
from warrener.config.state_directory import STATE_DIR_NAME, create_state_dir, explain_os_errors
from warrener.core.errors import InvalidSettingsError
from warrener.core.system.host import get_host_name

HERE = "local"
"""The value of `--on` that stands for this machine."""
HOSTED_FILE = "hosted.json"
"""The file in the state directory on the host that has the server's settings. The agent writes it."""
_LOCATIONS_FILE = "locations.json"
_MAX_REMEMBERED_RUNS = 1_000
_ADDRESS_PATTERN = re.compile(r"(?:(?P<user>\w[\w.@+-]*)@)?(?P<host>\w[\w.+-]*)(?::(?P<directory>(?!//).+))?", re.ASCII)


@dataclass(frozen=True, slots=True)
class ServerLocation:
    """Where a project's server runs.

    Attributes:
        host: The SSH host, or an empty string if the directory is on this host's file system.
        directory: The directory with the project's `.warrener` there. A relative one starts at the home directory.
        user: The user name on the host, unless that is the configured one.
        python: The setting `target_python` for the host, if there is one.
        init: The setting `target_init` for it. Later commands need both, although they may not select the same profile.
    """

    host: str
    directory: str
    user: str = ""
    python: str = ""
    init: str = ""

    def __str__(self) -> str:
        return f"{self.user}@{self.host}:{self.directory}".lstrip("@:")


def find_location(configuration: Configuration, directory: Path | None, on: str | None = None) -> ServerLocation | None:
    """Return where the server is that a command asks for, or None if the command uses no agent.

    Args:
        configuration: The user's settings.
        directory: The directory of the workflow file. The default is the nearest project.
        on: The value of `--on`, as `[USER@]HOST[:DIRECTORY]`. The default is the setting.

    Raises:
        InvalidSettingsError: If the address is invalid, or a gateway is configured too.
    """
    on = on or configuration.get("on") or HERE
    if on == HERE:
        is_elsewhere = any(map(configuration.get, ("gateway", "join", "state")))
        project = None if is_elsewhere else _find_hosted_project(directory)
        return None if project is None else ServerLocation("", str(project))
    address = _ADDRESS_PATTERN.fullmatch(on)
    if address is None:
        raise InvalidSettingsError(
            f"--on: {on[:100]!r} is not a valid address; use HOST, USER@HOST or HOST:DIRECTORY, as with scp. "
            "Set a port or a jump host in ~/.ssh/config"
        )
    if configuration.get("gateway"):
        raise InvalidSettingsError("--on starts a server of your own, so remove the setting `gateway` to use it")
    project = directory or find_project(None) or Path.cwd()
    user = address["user"] or ""
    return ServerLocation(
        address["host"],
        address["directory"] or _choose_directory(address["host"], user, project),
        user,
        configuration.get("target_python"),
        configuration.get("target_init"),
    )


def _choose_directory(host: str, user: str, project: Path) -> str:
    """Return the project's latest directory on a host. The first one gets a name that no other project has."""
    for known in reversed(_read(project).get("runs", {}).values()):
        if known and (known["host"], known["user"]) == (host, user):
            return str(known["directory"])
    project = project.resolve()
    digest = hashlib.sha256(os.fsencode(f"{get_host_name()} {project}")).hexdigest()[:8]
    name = re.sub(r"[^\w.-]", "_", project.name, flags=re.ASCII)
    return f"warrener-projects/{name}-{digest}"


def remember_run(project: Path, run: str, location: ServerLocation | None) -> None:
    """Record where a project's latest run is. A project that has never used another host needs no record."""
    is_remote = location is not None and bool(location.host)
    runs = _read(project).get("runs", {})
    if not (is_remote or runs):
        return
    runs.pop(run, None)
    runs[run] = asdict(location) if location is not None and is_remote else None
    state = project / STATE_DIR_NAME
    create_state_dir(state)
    write_private_json(state / _LOCATIONS_FILE, {"runs": dict([*runs.items()][-_MAX_REMEMBERED_RUNS:])})


def recall_location(reference: str = "") -> ServerLocation | None:
    """Return where a run of the nearest project is, or None if it is on this machine.

    Args:
        reference: The ID of a run, or a prefix of it. Any other text stands for the project's latest run.
    """
    project = find_project(None)
    runs = {} if project is None else _read(project).get("runs", {})
    matching = [location for run, location in runs.items() if reference and run.startswith(reference)]
    latest = (matching or [None, *runs.values()])[-1]
    return None if latest is None else ServerLocation(**latest)


def remember_linked_run(run: str, location: ServerLocation | None) -> None:
    """Record where a run is that continues one of the nearest project's runs."""
    project = find_project(None)
    if project is not None:
        remember_run(project, run, location)


def find_project(directory: Path | None) -> Path | None:
    """Return the nearest directory with a state directory, at or above the given or the current one."""
    parents = list_search_directories(directory)
    return next((parent for parent in parents if os.path.isdir(parent / STATE_DIR_NAME)), None)  # noqa: PTH112


def _find_hosted_project(directory: Path | None) -> Path | None:
    """Return a workflow's directory, or else the nearest project, if an agent has set up its state directory."""
    project = directory or find_project(None)
    is_hosted = project is not None and read_private_json(project / STATE_DIR_NAME / HOSTED_FILE)
    return project.absolute() if project is not None and is_hosted else None


def _read(project: Path) -> dict[str, Any]:
    return read_private_json(project / STATE_DIR_NAME / _LOCATIONS_FILE)


def read_private_json(path: Path) -> dict[str, Any]:
    """Return the object that `write_private_json` has written. A file that came with a cloned repository is ignored."""
    with suppress(OSError, ValueError), path.open("rb") as file:
        stats = os.fstat(file.fileno())
        if stats.st_uid == os.geteuid() and not stats.st_mode & 0o077:
            return dict(json.load(file))
    return {}


def write_private_json(path: Path, content: dict[str, Any]) -> None:
    """Replace a file in a state directory. Raise `InvalidSettingsError` if that is impossible."""
    from warrener.fs.safe_io import open_directory, write_atomically

    with explain_os_errors(path.parent), open_directory(path.parent.resolve()) as directory:
        write_atomically(directory, path.name, json.dumps(content).encode(), mode=0o600, sync=True)
