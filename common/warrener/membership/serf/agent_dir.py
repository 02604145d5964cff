"""The state directory of a Serf agent that Warrener supervises.

It contains these files:

    lock         Locked by the process that runs the agent.
    name         The member name. It is kept, so that a restarted agent is the same member.
    agent.json   Serf's configuration, including its keys. It is rewritten at every start.
    url          The running agent's `serf://key@127.0.0.1:port`, read for `WARRENER_GOSSIP=agent://<directory>`.
    env          The same address and key as shell variables, with which the `serf` command reaches the agent.
    tags.json    The member's tags, which Serf keeps up to date. An administrator's labels survive restarts here.
    snapshot     Serf's list of known members, which lets the agent rejoin without seeds.
    pid          The agent's process ID.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import msgpack
import psutil
import structlog

from warrener.core.errors import InvalidSettingsError
from warrener.fs.locks import close_on_fork
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.membership.tags import MAX_TAG_BYTES, is_set_by_warrener
from warrener.model.ids import new_token

_NAME_SUFFIX_CHARS = 6
_MAX_HOST_CHARS = 40
_MAX_FILE_BYTES = 1 << 16

log = structlog.get_logger("warrener.agent")


class SerfAgentDirectory:
    """The state directory of one agent. Methods raise `OSError` on failure unless documented otherwise."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Create the directory if necessary, and lock it for the duration of the context.

        Raises:
            InvalidSettingsError: If the directory is unusable, or another process is already running an agent in it.
        """
        try:
            self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
            descriptor = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise InvalidSettingsError(
                f"WARRENER_STATE: the Serf agent cannot store its files in {self.path}: {error.strerror}"
            ) from error
        with close_on_fork(descriptor):
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                raise InvalidSettingsError(
                    f"WARRENER_AGENT: another process on this host is already running the agent in {self.path}; "
                    f"a host needs only one agent, so set WARRENER_GOSSIP=agent://{self.path} for this service "
                    "instead, or give it its own WARRENER_STATE"
                ) from None
            yield

    @property
    def config_path(self) -> Path:
        return self.path / "agent.json"

    @property
    def snapshot_path(self) -> Path:
        return self.path / "snapshot"

    @property
    def tags_path(self) -> Path:
        return self.path / "tags.json"

    def write_tags(self, initial: Mapping[str, str]) -> None:
        """Prepare the tags for a start of the agent: the given ones, and those that an administrator has set."""
        tags = self._read_labels() | dict(initial)
        # Serf stores tags before it checks their size, and then refuses to start with them.
        while len(msgpack.packb(tags, use_bin_type=False)) >= MAX_TAG_BYTES:
            largest = max(tags.keys() - initial.keys(), key=lambda name: len(name) + len(tags[name]))
            log.warning("dropped a Serf tag that does not fit", tag=largest, limit_bytes=MAX_TAG_BYTES)
            del tags[largest]
        _write(self.tags_path, json.dumps(tags))

    def _read_labels(self) -> dict[str, str]:
        try:
            stored = json.loads(_read(self.tags_path))
        except FileNotFoundError:
            return {}
        except ValueError as error:  # Serf does not replace the file atomically.
            log.warning("the Serf tags were lost; set them again", file=str(self.tags_path), reason=str(error))
            return {}
        return {name: value for name, value in stored.items() if not is_set_by_warrener(name)}

    def get_member_name(self, host: str, rng: Random) -> str:
        """Return the member name, which is the host name plus a random suffix stored in this directory."""
        file = self.path / "name"
        with contextlib.suppress(FileNotFoundError):
            known = _read(file)
            if known.startswith(f"{_sanitize_host(host)}-"):
                return known
        name = f"{_sanitize_host(host)}-{new_token(rng)[:_NAME_SUFFIX_CHARS]}"
        _write(file, name)
        return name

    def delete_name(self) -> None:
        """Delete the member name, so that the next start generates a new one.

        This is needed if another member has the same name, for example because a disk was cloned.
        """
        (self.path / "name").unlink(missing_ok=True)

    def write_configuration(self, configuration: Mapping[str, Any], rpc_address: str, rpc_key: str) -> None:
        """Write Serf's configuration, and the files that tell clients the agent's `host:port` and key."""
        _write(self.config_path, json.dumps(configuration, indent=2))
        _write(self.path / "env", f"export SERF_RPC_ADDR={rpc_address} SERF_RPC_AUTH={rpc_key}")
        # Opening the directory to a group lets other users share the agent.
        _write(self.path / "url", f"serf://{rpc_key}@{rpc_address}", 0o640)

    def delete_url(self) -> None:
        """Delete the URL of an exited agent, because another process could reuse the port and receive the key."""
        with contextlib.suppress(OSError):
            (self.path / "url").unlink()

    def write_pid(self, pid: int) -> None:
        _write(self.path / "pid", str(pid))

    def kill_leftover_agent(self) -> None:
        """Kill the agent left behind by a previous process that was killed, if it is still running."""
        with contextlib.suppress(OSError, ValueError, psutil.Error):
            process = psutil.Process(int(_read(self.path / "pid")))
            if any(argument.endswith(str(self.config_path)) for argument in process.cmdline()):
                process.kill()


def read_agent_url(directory: Path) -> str:
    """Return the URL of the agent running in the directory. Raise `OSError` if there is none."""
    return _read(directory / "url")


def _sanitize_host(host: str) -> str:
    """Convert a host name into a valid Serf member name. Dots are replaced too, although Serf allows them."""
    return re.sub(r"[^A-Za-z0-9-]+", "-", host).strip("-")[:_MAX_HOST_CHARS] or "host"


def _read(path: Path) -> str:
    return read_regular_file(path, _MAX_FILE_BYTES).decode().strip()


def _write(path: Path, text: str, mode: int = 0o600) -> None:
    """Replace a file atomically. By default, only its owner can read it, because it may contain keys."""
    with open_directory(path.parent.resolve()) as dir_fd:
        write_atomically(dir_fd, path.name, f"{text}\n".encode(), mode=mode)
