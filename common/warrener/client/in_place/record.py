"""The record of the version that each file had when it was last transferred to or from one directory on a host."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from warrener.client.remote.locations import read_private_json, write_private_json
from warrener.config.state_directory import STATE_DIR_NAME, create_state_dir, explain_os_errors
from warrener.fs.locks import lock_if_supported

_RECORDS_DIR = "in-place"


class TransferRecord:
    """A record. Without one, every file that differs between the sides is a conflict.

    Attributes:
        versions: The version of each path at its last transfer.
        pending: For each path whose transfer has begun, the receiving side and the version that it is to get. After an
            interruption, that side shows whether the transfer has happened.
        inputs: The files that Git ignores, and that have been sent as inputs. They stay in step like any other file.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        stored = read_private_json(path)
        self.versions: dict[str, str] = stored.get("versions", {})
        self.pending: dict[str, list[str]] = stored.get("pending", {})
        self.inputs: set[str] = {*stored.get("inputs", ())}

    def save(self) -> None:
        write_private_json(
            self._path, {"versions": self.versions, "pending": self.pending, "inputs": sorted(self.inputs)}
        )


def _locate(project: Path, directory: str, identity: str) -> Path:
    name = hashlib.sha256(json.dumps([directory, identity]).encode()).hexdigest()[:16]
    return project / STATE_DIR_NAME / _RECORDS_DIR / f"{name}.json"


def has_record(project: Path, directory: str, identity: str) -> bool:
    """Return whether a project has exchanged files with a directory. The arguments are those of `open_record`."""
    return _locate(project, directory, identity).exists()


@contextmanager
def open_record(project: Path, directory: str, identity: str) -> Iterator[TransferRecord]:
    """Yield a record, while no other command uses it.

    Args:
        project: The project's directory on this machine.
        directory: The absolute path of its directory on the host.
        identity: The result of `ProjectTree.get_identity` there. A directory that was created again has another.
    """
    path = _locate(project, directory, identity)
    create_state_dir(project / STATE_DIR_NAME)
    with explain_os_errors(project / STATE_DIR_NAME):
        path.parent.mkdir(mode=0o700, exist_ok=True)
        lock = path.with_suffix(".lock").open("a")
    with lock:
        lock_if_supported(lock.fileno())
        yield TransferRecord(path)
