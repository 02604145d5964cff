"""Finds a user's servers on this host by their sockets, so that the idle ones of many projects do not add up."""

from __future__ import annotations

import json
import os
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from warrener.config import state_directory as states
from warrener.config.state_directory import ServerRecord

_MAX_IDLE_SERVERS = 2


def list_servers() -> dict[Path, ServerRecord]:
    """Return the records of the running servers with this user and this home directory, by state directory."""
    servers = {}
    for parent in {*states.SOCKET_PARENTS, tempfile.gettempdir()}:
        for directory in Path(parent).glob(f"{states.SOCKET_DIR_PREFIX}*"):
            with suppress(OSError, ValueError):
                if directory.lstat().st_uid != os.geteuid():
                    continue
                home, state = json.loads((directory / states.OWNER_FILE).read_bytes())
                record = states.read_record(Path(state)) if home == os.environ.get("HOME") else None
                if record and record.socket_dir == str(directory):
                    os.kill(record.pid, 0)  # A killed server leaves its files behind.
                    servers[Path(state)] = record
    return servers


def mark_idle(own: ServerRecord) -> None:
    """Offer to give way to newer servers, and ask those to exit that have been idle for longest. This blocks."""
    idle_since = {}
    with suppress(OSError):
        Path(own.socket_dir, states.IDLE_FILE).touch()
    for record in list_servers().values():
        with suppress(OSError):
            idle_since[record] = Path(record.socket_dir, states.IDLE_FILE).stat().st_mtime_ns
    for record in sorted(idle_since, key=idle_since.__getitem__)[:-_MAX_IDLE_SERVERS]:
        with suppress(OSError), closing((connection := states.connect_to_control_socket(record)).socket):
            connection.send(stop="unused")


def unmark_idle(own: ServerRecord) -> None:
    """Withdraw the offer to give way."""
    with suppress(OSError):
        Path(own.socket_dir, states.IDLE_FILE).unlink()
