"""Finds a project's state directory, and ensures that at most one server runs on a state directory.

A server holds an flock(2) on `server.lock` for as long as it runs. The file contains a `ServerRecord`, which a clean
shutdown erases. The short-lived `start.lock` makes "find the server, or else become it" one atomic step: whoever takes
`server.lock` listens on the control socket and writes the record before releasing `start.lock`. A client that finds the
server lock taken can therefore connect at once, even while the server is still importing its modules.

The state directory may be on NFS or have a long path, so sockets are not kept in it. They are in a new private
directory with an unpredictable name, which the record names. SQLite's shared memory works only on one host, and the
server lock guarantees that too. Because some mounts keep locks local to each host (`nolock`, `localflock`), a server
also touches its lock file regularly, and a recent record from another host counts as a running server. A client
cannot reach the socket of such a server, so it asks that server to make way by writing its name into `start.lock`.

This module imports only the standard library, because a client needs it before it starts the embedded server.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import shlex
import socket
import stat
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Literal

from warrener.config.config_file import CONFIG_FILE, list_search_directories
from warrener.core.errors import GatewayUnavailableError, InvalidSettingsError, WarrenerError
from warrener.core.system.host import get_host_name
from warrener.core.system.sockets import get_peer_user, send_without_signal
from warrener.fs.ignore_file import create_ignore_file
from warrener.fs.locks import hold_lock, try_lock, unlock

STATE_DIR_NAME = ".warrener"
SERVER_LOCK = "server.lock"
SERVER_LOG = "server.log"
START_LOCK = "start.lock"
RESERVE_FILE = "reserve"
SOCKET_DIR_PREFIX = "warrener-server-"
COMMAND_SOCKET = "command.sock"
CONTROL_SOCKET = "control.sock"
GATEWAY_SOCKET = "gateway.sock"
HEALTH_SOCKET = "health.sock"
UI_SOCKET = "ui.sock"
OWNER_FILE = "owner.json"
"""Has the home directory and the state directory of the server, beside its sockets."""
IDLE_FILE = "idle"
"""Exists beside the sockets while the server would give way to newer ones."""
SOCKET_PARENTS = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108 - `mkdtemp` is safe in shared directories
"""TMPDIR is the last choice: it may be long or on NFS. XDG_RUNTIME_DIR is deleted at logout, under a detached run."""

MIN_FREE_BYTES = 256 * 1024
"""With less free space than this, the disk of a state directory counts as full."""
_MIN_START_BYTES = 8 * 1024 * 1024
TOUCH_INTERVAL_S = 5.0
"""How often a server updates the modification time of its lock file."""
_STALE_AFTER_S = 30.0
_DYING_TIMEOUT_S = 2.0
_DYING_POLL_S = 0.01
"""A server that was killed closes its control socket a moment before the kernel releases its lock."""
_OTHER_HOST_TIMEOUT_S = 4.0
_OTHER_HOST_POLL_S = 0.1
_REPLY_TIMEOUT_S = 120.0
_RECORD_BYTES = 1024
"""Records are padded to this size, so that one write replaces a record."""

ServerMode = Literal["up", "embedded"]
"""`up` runs in the foreground until it is stopped. An embedded server runs in the background, and exits when idle."""
StopCondition = Literal["unused", "idle", "only_calls", "detached"]
"""When a server grants a request to stop.

`idle` means that nothing needs its scheduler, and `unused` that it has no other client either. `only_calls` also
allows unfinished calls, which wait for the workers of `warrener up --app`. With `detached`, it gives up its detached
runs. That is the only request that `warrener up` grants.
"""


class ServerOnOtherHostError(InvalidSettingsError):
    """The server of a state directory on a shared file system runs on another host."""


class StateDirectoryLostError(WarrenerError):
    """The state directory was deleted or moved while a command was using its server."""


class StateDirectoryWriteError(InvalidSettingsError):
    """A state directory cannot be written or locked. `problem` is the message without its advice."""

    def __init__(self, problem: str) -> None:
        super().__init__(f"{problem}; to use another directory, set WARRENER_STATE, or `state` in warrener.toml")
        self.problem = problem


@dataclass(frozen=True, slots=True)
class ServerRecord:
    """Describes the server that holds, or last held, the lock of a state directory.

    Attributes:
        mode: What kind of server it is.
        host: The name of its host.
        pid: Its process ID.
        socket_dir: The private directory that contains its sockets.
        inode: The inode of the lock file. It differs in a copy of the state directory, where the record is void.
        fingerprint: The result of `compute_fingerprint` in the command that has started an embedded server.
    """

    mode: ServerMode
    host: str
    pid: int
    socket_dir: str
    inode: int
    fingerprint: str = ""

    @property
    def description(self) -> str:
        return f"{'`warrener up`' if self.mode == 'up' else 'the embedded server'} (process {self.pid})"


@dataclass(frozen=True, slots=True)
class ServerClaim:
    """The right to be the server of a state directory.

    Attributes:
        lock_fd: The descriptor that holds the server lock.
        listener: The listening control socket.
        record: The content of the lock file.
        follows_crash: Whether the previous server was a `warrener up` that did not shut down cleanly.
    """

    lock_fd: int
    listener: socket.socket
    record: ServerRecord
    follows_crash: bool = False

    def set_pid(self, pid: int) -> ServerRecord:
        """Record that another process has inherited the claim, and return the new record."""
        record = replace(self.record, pid=pid)
        _write_record(self.lock_fd, record)
        return record

    def is_lost(self, state: Path) -> bool:
        """Return whether the state directory was deleted, moved or replaced."""
        try:
            return not os.path.samestat(os.stat(f"{state}/{SERVER_LOCK}"), os.fstat(self.lock_fd))  # noqa: PTH116
        except OSError as error:
            return error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ESTALE)

    def is_wanted_elsewhere(self, state: Path) -> bool:
        """Return whether a command that cannot reach the control socket is waiting for this server to stop."""
        try:  # Opening a file makes an NFS client ask its server.
            return (state / START_LOCK).read_bytes() == os.fsencode(self.record.socket_dir)
        except OSError:
            return False

    def release(self) -> None:
        """Record a clean shutdown, and release the lock. Clients that have connected keep waiting until `close`."""
        with suppress(OSError):
            os.ftruncate(self.lock_fd, 0)
        unlock(self.lock_fd)
        _remove_socket_dir(self.record)

    def close(self) -> None:
        """Close this process's descriptors."""
        os.close(self.lock_fd)
        self.listener.close()


class ControlConnection:
    """One end of a connection to a server's control socket, which carries one JSON object per line."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self._buffer = b""
        self._unread: list[dict[str, Any]] = []

    def __del__(self) -> None:
        self.socket.close()  # A client need not be closed explicitly.

    def send(self, **message: Any) -> None:
        """Send a message. If the other end has gone, the next `receive` reports that."""
        with suppress(OSError):
            send_without_signal(self.socket, json.dumps(message).encode() + b"\n")

    def receive(self, flags: int = 0) -> list[dict[str, Any]] | None:
        """Wait for data, and return the messages that it completes, or `None` if the other end has gone."""
        try:
            data = self.socket.recv(65536, flags)
        except ConnectionError:
            return None
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        return [json.loads(line) for line in lines] if data else None

    def wait_for_message(self) -> dict[str, Any] | None:
        """Return the next message, or `None` if the other end has gone. Raise `TimeoutError` if neither happens."""
        while not self._unread:
            if (messages := self.receive()) is None:
                return None
            self._unread = messages
        return self._unread.pop(0)


def get_default_state_dir() -> Path:
    """Return the state directory that is used outside projects."""
    return Path.home() / ".local/state/warrener"


def find_project_state(directory: Path | None = None) -> Path | None:
    """Return the state directory of this user's nearest project in or above a directory. It may not exist yet.

    A project is a directory with a `warrener.toml`, or with a `.warrener` that a server has used.
    """
    for parent in list_search_directories(directory):
        state = parent / STATE_DIR_NAME
        if _is_owned(parent / CONFIG_FILE) or (_is_owned(state) and os.path.lexists(state / SERVER_LOCK)):
            return state
    return None


def is_project_state(state: Path) -> bool:
    """Return whether commands may run workflows in a state directory, unlike one of `warrener up` or of a fleet."""
    return state.name == STATE_DIR_NAME or os.path.lexists(state / SERVER_LOG)


def _is_owned(path: Path) -> bool:
    try:
        return path.lstat().st_uid == path.stat().st_uid == os.geteuid()
    except OSError:
        return False


def create_state_dir(state: Path, *, is_named_by_project: bool = False) -> None:
    """Create a state directory unless it exists. A project's state directory tells Git to ignore it.

    Args:
        state: The directory.
        is_named_by_project: Whether only the project's `warrener.toml` names it, so that it may have come with that.

    Raises:
        InvalidSettingsError: If the directory cannot be written, or if a project's was not made by this user's server.
    """
    with explain_os_errors(state):
        state.mkdir(parents=True, exist_ok=True, mode=0o700)
        if state.name != STATE_DIR_NAME and not is_named_by_project:
            return
        if not _is_owned(state):
            raise InvalidSettingsError(
                f"{state} belongs to another user; set WARRENER_STATE, or `state` in warrener.toml, "
                "to your own directory"
            )
        _require_private(state)
        if state.name == STATE_DIR_NAME:
            create_ignore_file(f"{state}/.gitignore")


def _require_private(state: Path) -> None:
    """Make an empty directory private, and reject one that has content but that no server has set up.

    A server runs the unfinished runs in its database, and follows the symlinks in its directory. Git does not keep
    permissions, so they tell a state directory in a cloned repository from one that a server created. That is either
    private, or has been opened for reading by `share_run_directories`, and then has a private lock file.
    """
    has_content = any(state.iterdir())  # This comes first, because another command may be setting the directory up.
    mode = stat.S_IMODE(state.stat().st_mode)
    if not mode & 0o077 or (not mode & 0o022 and _is_private_file(state / START_LOCK)):
        return
    state.chmod(0o700)
    if has_content and not state.stat().st_mode & 0o077:  # Some file systems have no permissions.
        state.chmod(mode)
        raise InvalidSettingsError(
            f"{state} is not private, so it may have come with a cloned repository and may contain someone else's "
            f"commands. If it is yours, run: chmod 700 {shlex.quote(str(state))}. Otherwise, delete it"
        )


def _is_private_file(path: Path) -> bool:
    return _is_owned(path) and not path.lstat().st_mode & 0o077


@contextmanager
def explain_os_errors(state: Path) -> Iterator[None]:
    """Convert an `OSError` into a `StateDirectoryWriteError`, which says how to choose another state directory."""
    try:
        yield
    except OSError as error:
        lacks_locks = error.errno in (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP)
        reason = "its file system does not support locks" if lacks_locks else error.strerror or error
        raise StateDirectoryWriteError(f"cannot write to {state}: {reason}") from error


def read_record(state: Path) -> ServerRecord | None:
    """Return the record in a state directory's lock file. Its server may have crashed."""
    try:
        with (state / SERVER_LOCK).open("rb") as file:
            return _read_record(file.fileno())
    except OSError:
        return None


def _read_record(lock_fd: int) -> ServerRecord | None:
    try:
        record = ServerRecord(**json.loads(os.pread(lock_fd, _RECORD_BYTES, 0)))
    except (ValueError, TypeError):
        return None
    return record if record.inode == os.fstat(lock_fd).st_ino else None


def _write_record(lock_fd: int, record: ServerRecord) -> None:
    os.pwrite(lock_fd, json.dumps(asdict(record)).encode().ljust(_RECORD_BYTES - 1) + b"\n", 0)
    os.fsync(lock_fd)  # Other hosts must see it.


def _open_lock(path: Path) -> int:
    # On NFS, an exclusive lock requires a descriptor that is open for writing.
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)


@contextmanager
def hold_start_lock(state: Path) -> Iterator[None]:
    """Keep other processes from starting a server, as `connect_to_server` and `claim_server` require."""
    with ExitStack() as stack:
        with explain_os_errors(state):
            descriptor = _open_lock(state / START_LOCK)
            stack.callback(os.close, descriptor)
            stack.enter_context(hold_lock(descriptor))
        yield


def connect_to_server(state: Path) -> tuple[ServerRecord, ControlConnection] | None:
    """Connect to the control socket of the state directory's server, or return `None` if no server is running.

    Raises:
        ServerOnOtherHostError: If the server runs on another host, and does not make way.
        GatewayUnavailableError: If the server runs on this host, but cannot be reached.
    """
    deadline_s = time.monotonic() + _DYING_TIMEOUT_S
    while True:
        with explain_os_errors(state):
            is_locked, record, age_s = _inspect_lock(state)
        if record and record.host != get_host_name() and (is_locked or age_s < _STALE_AFTER_S):
            if record.mode == "embedded" and _stop_unreachable_server(state, record):
                deadline_s = time.monotonic() + _DYING_TIMEOUT_S
                continue
            hint = "" if is_locked else f". If it was killed, try again in {_STALE_AFTER_S - age_s + 1:.0f} s"
            raise ServerOnOtherHostError(
                f"{state} is in use by {record.description} on the host {record.host}; run this command on that host, "
                f"or stop the server there with `warrener down`{hint}"
            )
        if not is_locked:
            return None
        with suppress(OSError):
            if record:
                return record, connect_to_control_socket(record)
        if time.monotonic() > deadline_s:
            if record and record.mode == "embedded" and _stop_unreachable_server(state, record):
                deadline_s = time.monotonic() + _DYING_TIMEOUT_S
                continue
            raise GatewayUnavailableError(
                f"{state} is in use by {record.description if record else 'another server'}, but its socket cannot be "
                "reached; run this command in the same container or batch job, or stop that process"
            )
        time.sleep(_DYING_POLL_S)


def _stop_unreachable_server(state: Path, record: ServerRecord) -> bool:
    """Ask a server on another host or in another container to stop if it is unused, and return whether it has."""
    deadline_s = time.monotonic() + _OTHER_HOST_TIMEOUT_S
    with explain_os_errors(state), os.fdopen(_open_lock(state / START_LOCK), "wb", buffering=0) as request:
        try:
            request.write(os.fsencode(record.socket_dir))
            os.fsync(request)
            while read_record(state) == record and time.monotonic() < deadline_s:
                time.sleep(_OTHER_HOST_POLL_S)
        finally:
            request.truncate(0)
    return read_record(state) != record


def _inspect_lock(state: Path) -> tuple[bool, ServerRecord | None, float]:
    """Return whether the server lock is held, its record, and the seconds since the file was last touched."""
    descriptor = _open_lock(state / SERVER_LOCK)
    try:
        is_locked = not try_lock(descriptor)
        if not is_locked:
            unlock(descriptor)
        start_lock = state / START_LOCK
        os.utime(start_lock)  # Both times come from the file server's clock.
        return is_locked, _read_record(descriptor), start_lock.stat().st_mtime - os.fstat(descriptor).st_mtime
    finally:
        os.close(descriptor)


def connect_to_control_socket(record: ServerRecord) -> ControlConnection:
    """Connect to a server's control socket. Raise `OSError` if nothing listens, or if another user does."""
    connection = ControlConnection(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
    connection.socket.connect(str(Path(record.socket_dir, CONTROL_SOCKET)))
    connection.socket.settimeout(_REPLY_TIMEOUT_S)
    uid = get_peer_user(connection.socket)
    if os.geteuid() not in (0, uid) or Path(record.socket_dir).lstat().st_uid != uid:
        raise PermissionError(errno.EACCES, "the socket belongs to another user")
    return connection


def stop_server(record: ServerRecord, connection: ControlConnection, condition: StopCondition) -> bool:
    """Ask a server to stop, and return whether it has. Its other clients cannot replace it without the start lock."""
    connection.send(stop=condition)
    try:
        while message := connection.wait_for_message():
            if "stays" in message:
                return False
            sys.stderr.writelines(f"warning: {warning}\n" for warning in message.get("warnings", ()))
    except TimeoutError:
        raise GatewayUnavailableError(f"{record.description} does not respond; stop that process") from None
    return True


def claim_server(state: Path, mode: ServerMode, fingerprint: str = "") -> ServerClaim:
    """Take the server lock, and listen on a new control socket. `connect_to_server` must have returned `None`.

    Raises:
        InvalidSettingsError: If the state directory or the directory for sockets cannot be written.
    """
    with ExitStack() as undo, explain_os_errors(state):
        lock_fd = _open_lock(state / SERVER_LOCK)
        undo.callback(os.close, lock_fd)
        fcntl.flock(lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if _is_disk_full(state):  # The record needs space, and so does opening the database.
            (state / RESERVE_FILE).unlink(missing_ok=True)
        if previous := _read_record(lock_fd):
            _remove_socket_dir(previous)
        record = ServerRecord(
            mode, get_host_name(), os.getpid(), create_socket_dir(), os.fstat(lock_fd).st_ino, fingerprint
        )
        undo.callback(_remove_socket_dir, record)
        listener = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        listener.bind(str(Path(record.socket_dir, CONTROL_SOCKET)))
        listener.listen(socket.SOMAXCONN)
        _write_record(lock_fd, record)
        with suppress(OSError):
            Path(record.socket_dir, OWNER_FILE).write_text(json.dumps([os.environ.get("HOME"), str(state.absolute())]))
        undo.pop_all()
    return ServerClaim(lock_fd, listener, record, follows_crash=previous is not None and previous.mode == "up")


def _is_disk_full(state: Path) -> bool:
    disk = os.statvfs(state)
    return disk.f_bavail * disk.f_frsize < _MIN_START_BYTES


def create_socket_dir() -> str:
    """Create a private directory whose path is short enough for Unix sockets."""
    for parent in (*SOCKET_PARENTS, None):
        with suppress(OSError):
            return tempfile.mkdtemp(prefix=SOCKET_DIR_PREFIX, dir=parent)
    raise InvalidSettingsError("cannot create a directory for the server's sockets; set TMPDIR to a writable directory")


def _remove_socket_dir(record: ServerRecord) -> None:
    directory = Path(record.socket_dir)
    if directory.name.startswith(SOCKET_DIR_PREFIX) and _is_owned(directory):
        with suppress(OSError):
            for name in (
                COMMAND_SOCKET,
                CONTROL_SOCKET,
                GATEWAY_SOCKET,
                HEALTH_SOCKET,
                UI_SOCKET,
                OWNER_FILE,
                IDLE_FILE,
            ):
                (directory / name).unlink(missing_ok=True)
            directory.rmdir()
