"""Lets a client use the `ProjectTree` on the host, over one channel to the agent. Both ends block.

    client  {"method": NAME, "arguments": [...]}, as one line of JSON, and for `write`, the contents
    agent   for `read`, the contents, and otherwise {"result": VALUE} or {"error": TEXT}

A content is any number of {"size": N} lines, each followed by that many bytes, and then {"digest": SHA256} or
{"error": TEXT}. One request covers many files, so that small ones do not each wait for the network.
"""

from __future__ import annotations

import hashlib
import json
import socket
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from warrener.client.in_place.tree import FileState, ProjectTree, WriteRequest
from warrener.client.remote.protocol import AgentUnavailableError
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json

_MAX_MESSAGE_BYTES = 512 * 1024 * 1024
_MAX_PART_BYTES = 16 * 1024 * 1024


class PeerError(Exception):
    """The other side cannot read or write a file, or a content was damaged on its way."""


def describe_os_error(error: OSError, path: str = "") -> str:
    """Return the path and the reason of a failure."""
    name = path or error.filename
    return f"{name}: {error.strerror or error}" if name else str(error)


class _Channel:
    """Messages and contents on a socket. The methods raise `AgentUnavailableError` once it is closed."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._reader = connection.makefile("rb")

    def close(self) -> None:
        self._reader.close()

    def send(self, data: bytes = b"", /, **message: Any) -> None:
        try:
            self._connection.sendall(json.dumps(message).encode() + b"\n" + data)
        except OSError:
            raise _build_lost_error() from None

    def receive(self) -> dict[str, Any]:
        try:
            message = dict(json.loads(self._reader.readline(_MAX_MESSAGE_BYTES)))
        except (OSError, ValueError, TypeError):
            raise _build_lost_error() from None
        if "error" in message:
            raise PeerError(message["error"])
        return message

    def send_content(self, parts: Iterable[bytes], path: str) -> None:
        """Send a content. If it cannot be read, the other side is told, and the error is raised."""
        digest = hashlib.sha256()
        try:
            for part in parts:
                digest.update(part)
                self.send(part, size=len(part))
        except OSError as error:
            self.send(error=describe_os_error(error, path))
            raise
        self.send(digest=digest.hexdigest())

    def receive_content(self, path: str) -> Iterator[bytes]:
        """Yield a content, and raise `PeerError` at its end unless it is complete and intact."""
        digest = hashlib.sha256()
        while "size" in (message := self.receive()):
            part = b""
            with suppress(OSError):
                part = self._reader.read(max(0, min(message["size"], _MAX_PART_BYTES)))
            if len(part) != message["size"]:
                raise _build_lost_error()
            digest.update(part)
            yield part
        if message.get("digest") != digest.hexdigest():
            raise PeerError(f"{path}: it was damaged on its way")


def _build_lost_error() -> AgentUnavailableError:
    return AgentUnavailableError("the connection to the project's server has ended; repeat the command")


class RemoteTree:
    """The client's end. See `ProjectTree` for the methods, which raise `PeerError` and `AgentUnavailableError`."""

    def __init__(self, connection: socket.socket) -> None:
        self._channel = _Channel(connection)

    def close(self) -> None:
        self._channel.close()

    def get_identity(self) -> str:
        return str(self._call("get_identity"))

    def get_backup_directory(self) -> str:
        return str(self._call("get_backup_directory"))

    def get_time_ns(self) -> int:
        return int(self._call("get_time_ns"))

    def inspect(self, names: Iterable[str]) -> dict[str, FileState]:
        return {name: FileState(*fields) for name, fields in self._call("inspect", [*names]).items()}

    def list_absent(self, names: Iterable[str]) -> list[str]:
        return [*map(str, self._call("list_absent", [*names]))]

    def list_files(self, names: Iterable[str]) -> list[str]:
        return [*map(str, self._call("list_files", [*names]))]

    def match(self, patterns: Collection[str]) -> list[str]:
        return [*map(str, self._call("match", [*patterns]))] if patterns else []

    def remove(self, files: Iterable[tuple[str, str, bool]]) -> None:
        self._call("remove", [*files])

    def find_source_paths(self, definition: Mapping[str, Json], directory: str) -> list[str]:
        """Return the paths that a workflow's jobs mention, and that exist in a directory on the host."""
        return [*map(str, self._call("find_source_paths", definition, directory))]

    def find_missing_inputs(
        self, definition: Mapping[str, Json], params: Mapping[str, Json], uploaded: Sequence[str]
    ) -> list[str]:
        """Return the problems that a command on the host would find with the inputs of a run."""
        return [*map(str, self._call("find_missing_inputs", definition, dict(params), uploaded))]

    def write_files(self, requests: Sequence[WriteRequest], read: Callable[[str], Iterable[bytes]]) -> list[str]:
        """Send some files, and return the versions that they have there."""
        self._channel.send(method="write", arguments=[requests])
        for request in requests:
            self._channel.send_content(read(request.path), request.path)
        return [*map(str, self._channel.receive()["result"])]

    def read_files(self, names: Sequence[str]) -> Iterator[Iterator[bytes]]:
        """Yield the contents of some files. Each must be read to its end before the next one."""
        self._channel.send(method="read", arguments=[names])
        return map(self._channel.receive_content, names)

    def _call(self, method: str, *arguments: object) -> Any:
        self._channel.send(method=method, arguments=arguments)
        return self._channel.receive()["result"]


def serve_files(connection: socket.socket, project: Path) -> None:
    """Do the agent's part until the client closes the channel."""
    from warrener.workflows.sources import find_source_paths

    channel = _Channel(connection)
    tree = ProjectTree(project, is_confined=False)
    methods: dict[str, Callable[..., object]] = {
        "get_identity": tree.get_identity,
        "get_backup_directory": tree.get_backup_directory,
        "get_time_ns": tree.get_time_ns,
        "inspect": tree.inspect,
        "list_absent": tree.list_absent,
        "list_files": tree.list_files,
        "match": tree.match,
        "remove": tree.remove,
        "find_source_paths": lambda definition, directory: find_source_paths(definition, Path(directory)),
        "find_missing_inputs": _find_missing_inputs,
        "write": lambda requests: _write_files(channel, tree, [WriteRequest(*fields) for fields in requests]),
    }
    with suppress(AgentUnavailableError):
        try:
            while True:
                request = channel.receive()
                if request["method"] == "read":
                    with suppress(OSError):  # The client has been told, and reads no further.
                        for name in request["arguments"][0]:
                            channel.send_content(tree.read(name), name)
                    continue
                try:
                    channel.send(result=methods[request["method"]](*request["arguments"]))
                except OSError as error:
                    channel.send(error=describe_os_error(error))
                except PeerError as error:
                    channel.send(error=str(error))
        finally:
            channel.close()


def _find_missing_inputs(definition: Mapping[str, Json], params: Mapping[str, Json], uploaded: list[str]) -> list[str]:
    from warrener.formats.validation_messages import format_problems
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener.workflows.sources import find_missing_inputs

    try:
        return [*format_problems(find_missing_inputs(WorkflowDefinition.parse(definition), params, uploaded))]
    except InvalidWorkflowError as error:
        return [*error.problems]


def _write_files(channel: _Channel, tree: ProjectTree, requests: Sequence[WriteRequest]) -> list[str]:
    versions = []
    for number, request in enumerate(requests, start=1):
        content = channel.receive_content(request.path)
        try:
            versions.append(tree.write(request, content))
        except OSError as error:
            # The client reads the answer only when it has sent everything.
            for unused in (content, *(channel.receive_content(later.path) for later in requests[number:])):
                deque(unused, maxlen=0)
            raise PeerError(describe_os_error(error, request.path)) from error
    return versions
