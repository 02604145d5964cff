"""Starts sessions on SSH hosts, with as few logins as possible.

Every session runs on a shared connection (an OpenSSH ControlMaster), and can never log in by itself. It takes the first
of these that accepts it:

1. The connection at the `ControlPath` of the user's configuration. Warrener never opens or closes it.
2. A connection that a person has opened with `warrener admin targets login`, for example with a second factor.
3. A connection that any Warrener process of this user has opened unattended.

If there is none, or the host's `MaxSessions` is used up on each, the pool logs in unattended, within the limits of
`login_limiter`. Such a connection closes soon after its last session. A session ends when its streams close, so nothing
outlives a killed worker for long.
"""

from __future__ import annotations

import asyncio
import os
import pwd
import re
import secrets
import socket
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self, cast

from warrener.config.settings import Settings, SiteSettings
from warrener.core.errors import UnavailableError, describe_error
from warrener.ssh.client import (
    SshClient,
    SshDestination,
    SshHost,
    get_control_dir,
    quote_output,
    run_in_foreground,
    run_program,
)
from warrener.ssh.login_limiter import FailedLogin, FailedLoginFile, get_next_login_s
from warrener.ssh.session import SshSession

if TYPE_CHECKING:
    import asyncssh

    from warrener.ssh.sftp import SftpSession

CHECKSUM_TIMEOUT_S: Final = 3_600.0
"""The timeout for a remote command that computes the checksum of one file."""
MAX_BANNER_BYTES: Final = 64 * 1024
"""The maximum amount of output from a remote account's shell startup files."""
INTERACTIVE_IDLE_HOURS: Final = 12
"""How long a connection that a person has opened stays open without a session."""
_UNATTENDED_IDLE_S = 30
_MAX_CONNECTIONS: Final = 8
_SESSION_RELEASE_S: Final = 0.5
"""How long a host may take to notice that a session has ended."""
_LOGIN_POLL_S: Final = 2.0
_LOGIN_INTERVAL_S: Final = 60.0
_LOGIN_BURST: Final = 10
"""The number of logins that are allowed in quick succession after an idle period."""

_HOST_KEY_ERROR: Final = re.compile(r"Host key verification failed|continue connecting")
_REJECTION: Final = re.compile(
    rf"Permission denied \(|Too many authentication failures|Cannot answer the prompt|{_HOST_KEY_ERROR.pattern}"
)
_NETWORK_ERROR: Final = re.compile(r"ssh: connect to host (?!.*reset)|ssh: Could not resolve")
_AUTHENTICATION_STARTED: Final = "SSH2_MSG_SERVICE_ACCEPT received"
_INTERRUPTED: Final = "the last login was interrupted"
_AUTHENTICATED: Final = "\nAuthenticated to "


class LoginRequiredError(UnavailableError):
    """A host has rejected an unattended login. The message names the command with which a person can log in."""

    def __init__(self, host: SshHost, message: str) -> None:
        super().__init__(message)
        self.host = host


class SshConnectionPool:
    """Starts sessions on SSH hosts. The configuration and the keys can be changed without a restart.

    Methods raise `UnavailableError`, with the message of `ssh` and a remedy, if a host cannot be used. The arguments
    are those of `SshClient`.
    """

    def __init__(
        self, directory: Path | None, *, key: Path | None = None, user: str = "", is_single_user: bool = False
    ) -> None:
        self.client = SshClient(directory, key, user, is_single_user)
        self._sessions: list[SshSession] = []
        self._sftp: dict[SshHost, SftpSession] = {}
        self._own_sockets: list[Path] = []
        self._locks: defaultdict[SshHost, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._next_login_s: dict[SshHost, float] = {}
        """For each host, when the next login would be due if all logins had been spaced one minute apart."""
        self._last_errors: dict[SshHost, str] = {}

    @classmethod
    def from_settings(cls, settings: SiteSettings, *, user: str = "") -> Self:
        """Return a pool that uses the user's own SSH files on a single user's server, and otherwise the worker's."""
        is_single_user = uses_own_credentials(settings)
        directory: Path | None = settings.ssh_dir.expanduser().absolute()
        with suppress(KeyError):  # `ssh` takes the home directory from the password database, not from HOME.
            if is_single_user and (settings.ssh is None or directory == Path(pwd.getpwuid(os.getuid()).pw_dir, ".ssh")):
                directory = None
        return cls(directory, key=settings.ssh_key_file, user=user, is_single_user=is_single_user)

    async def resolve(self, host: SshHost) -> SshDestination:
        """Return the configuration with which this pool connects to a host."""
        return await self.client.resolve(host)

    async def start_process(self, host: SshHost, command: str) -> SshSession:
        """Start a command in the account's shell. The caller closes the session."""
        async with self._locks[host]:
            return await self._start_session(host, command, is_subsystem=False)

    async def run_interactively(self, host: SshHost, command: str) -> int:
        """Run a command with this process's standard streams on a shared connection, and return its exit status."""
        async with await self.start_process(host, "true") as trial:
            options = [*trial.connection_options, "-oLogLevel=QUIET"]
        await asyncio.sleep(_SESSION_RELEASE_S)
        argv = (await self.resolve(host)).build_argv(*options, has_tty=os.isatty(0))
        return await (await asyncio.create_subprocess_exec(*argv, command)).wait()

    async def get_sftp(self, host: SshHost) -> asyncssh.SFTPClient:
        """Return the shared SFTP session for a host, opening it first if necessary."""
        from warrener.ssh.sftp import SftpSession

        async with self._locks[host]:
            if host not in self._sftp or self._sftp[host].is_closed:
                session = SftpSession(await self._start_session(host, "sftp", is_subsystem=True))
                await session.start(host[0])
                self._sftp[host] = session
            return cast("asyncssh.SFTPClient", self._sftp[host])

    async def wait_for_login(self, host: SshHost) -> AsyncIterator[str]:
        """Yield the current obstacle every few seconds, until a host accepts a session."""
        while True:
            try:
                async with await self.start_process(host, "true"):
                    return
            except UnavailableError as error:
                reason = str(error)
            yield reason
            await asyncio.sleep(_LOGIN_POLL_S)

    async def log_in_interactively(self, host: SshHost) -> Path:
        """Let `ssh` prompt on the terminal, and leave a connection open for all workers. Return its socket."""
        destination = await self.resolve(host)
        for path in await _list_connections(destination):
            if ".interactive." in path and (session := await self._try_connections(destination, [path], "true")):
                async with session:
                    return Path(path)
        path_for_login = _choose_socket(destination, "interactive")
        options = _build_master_options(path_for_login, INTERACTIVE_IDLE_HOURS * 3600)
        if await run_in_foreground(destination.build_argv(*options, "-oBatchMode=no")):
            raise UnavailableError(f"ssh could not log in to {destination.address}; see its message above")
        return path_for_login

    async def close(self) -> None:
        """End all sessions. The connections that this pool has opened close when no other process uses them."""
        sessions, self._sessions = self._sessions, []
        for session in sessions:
            session.close()
        while self._sftp:
            await self._sftp.popitem()[1].close()
        for session in sessions:
            await session.wait()
        while self._own_sockets:
            path = self._own_sockets.pop()
            if _is_listening(path):
                with suppress(UnavailableError):
                    await run_program(["ssh", "-F", "/dev/null", "-S", str(path), "-O", "stop", "unused"])

    async def _start_session(self, host: SshHost, command: str, *, is_subsystem: bool) -> SshSession:
        destination = await self.resolve(host)
        for pause_s in (0.0, _SESSION_RELEASE_S):
            await asyncio.sleep(pause_s)
            if not (tried := await _list_connections(destination)):
                break
            if session := await self._try_connections(destination, tried, command, is_subsystem=is_subsystem):
                return session
        failures = FailedLoginFile(destination)
        async with failures.lock():
            for _ in range(_MAX_CONNECTIONS - len(tried)):
                # Another process may have logged in meanwhile, or may take the only session of a new connection.
                new = [path for path in await _list_connections(destination) if path not in tried]
                new = new or [await self._log_in(destination, failures)]
                if session := await self._try_connections(destination, new, command, is_subsystem=is_subsystem):
                    return session
                tried += new
        raise UnavailableError(f"{host[0]} accepts no further SSH session: {self._last_errors.get(host)}")

    async def _try_connections(
        self, destination: SshDestination, paths: Sequence[str], command: str, *, is_subsystem: bool = False
    ) -> SshSession | None:
        """Start a session on the first of these connections that accepts one."""
        for path in paths:
            try:
                session = await SshSession.start(destination, path, command, is_subsystem=is_subsystem)
            except TimeoutError:
                self._last_errors[destination.host] = "the connection does not respond"
                continue
            except OSError as error:
                raise UnavailableError(f"ssh cannot be started: {describe_error(error)}") from error
            if session.was_opened:
                self._sessions = [*(other for other in self._sessions if not other.has_ended), session]
                return session
            self._last_errors[destination.host] = session.error_output
        return None

    async def _log_in(self, destination: SshDestination, file: FailedLoginFile) -> str:
        """Open a connection without prompting, and return its socket."""
        host = destination.host
        login_id = destination.login_id
        credentials = await destination.hash_credentials()
        failures = file.read()
        if time.time() < get_next_login_s(failures, credentials):
            raise _build_login_error(destination, failures, credentials)
        due_s = max(time.monotonic(), self._next_login_s.get(host, 0.0))  # The generic cell rate algorithm.
        if due_s - time.monotonic() > (_LOGIN_BURST - 1) * _LOGIN_INTERVAL_S:
            last_error = f": {self._last_errors[host]}" if host in self._last_errors else ""
            raise UnavailableError(
                f"{host[0]} keeps closing the connection{last_error}. To avoid a ban, Warrener logs in once a minute"
            )
        file.write([*failures, FailedLogin(time.time(), login_id, "", _INTERRUPTED)])
        path = _choose_socket(destination, "unattended")
        self._own_sockets = [*filter(Path.exists, self._own_sockets), path]
        # Without -v, `ssh` discards the errors of a jump host, and does not show how far the login got.
        status, _, output = await destination.run_unattended(*_build_master_options(path, _UNATTENDED_IDLE_S), "-v")
        if not _NETWORK_ERROR.search(output):
            self._next_login_s[host] = due_s + _LOGIN_INTERVAL_S
        if status == 0:
            self._last_errors.pop(host, None)
            # The credentials are valid, so the host has not rejected the logins that were interrupted.
            failures = [old for old in failures if (old.login_id, old.output) != (login_id, _INTERRUPTED)]
            file.write([old._replace(credentials="") if old.login_id == login_id else old for old in failures])
            return str(path)
        quoted = self._last_errors[host] = quote_output(output)
        is_rejected = _REJECTION.search(output) is not None
        if is_rejected or output.count(_AUTHENTICATION_STARTED) > output.count(_AUTHENTICATED):
            failures.append(FailedLogin(time.time(), login_id, credentials if is_rejected else "", quoted))
        file.write(failures)
        if is_rejected:
            raise _build_login_error(destination, failures, credentials)
        raise UnavailableError(f"{destination.address} cannot be reached: {quoted}")


def uses_own_credentials(settings: SiteSettings) -> bool:
    """Return whether all work belongs to the user who runs this process, so that it may use that user's SSH keys."""
    return isinstance(settings, Settings) and settings.is_single_user and not settings.join


def _build_login_error(
    destination: SshDestination, failures: Sequence[FailedLogin], credentials: str
) -> UnavailableError:
    own = [failure for failure in failures if failure.login_id == destination.login_id]
    output = own[-1].output if own else "too many other logins to it have failed"
    address = destination.address
    problem = f"cannot log in to {destination.address}: {output}"
    if _HOST_KEY_ERROR.search(output):
        hops = destination.get("proxyjump")
        jump = f", and first that of the jump host {hops}" if hops else ""
        return UnavailableError(f"{problem}. Verify its host key with `warrener admin targets trust {address}`{jump}")
    client = destination.client
    retry_at = datetime.fromtimestamp(get_next_login_s(failures, credentials), UTC)
    where = " with the worker's user and settings" if client.directory or client.key else ""
    keys_path = client.key or client.directory
    keys = f", or renew the key in {keys_path}" if keys_path else ""
    return LoginRequiredError(
        destination.host,
        f"{problem}. Run `warrener admin targets login {address}` on {socket.gethostname()}{where}{keys}. "
        f"To avoid a ban, the next automatic login is at {retry_at:%H:%M} UTC",
    )


async def _list_connections(destination: SshDestination) -> list[str]:
    """Return the sockets of the open connections to a host, in order of preference."""
    configured = destination.get("controlpath")
    is_open = configured and (await run_program(destination.build_argv("-O", "check"))).status == 0
    shared = sorted(get_control_dir().glob(f"{destination.login_id}.*.sock"))
    return [*([configured] if is_open else []), *(str(path) for path in shared if _is_listening(path))]


def _is_listening(path: Path) -> bool:
    """Return whether a connection is open at one of Warrener's sockets. The socket of a killed one is removed."""
    with socket.socket(socket.AF_UNIX) as probe, suppress(OSError):
        probe.settimeout(0)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink()
        else:
            return True
    return False


def _choose_socket(destination: SshDestination, kind: str) -> Path:
    return get_control_dir() / f"{destination.login_id}.{kind}.{secrets.token_hex(4)}.sock"


def _build_master_options(path: Path, idle_s: int) -> list[str]:
    return ["-f", "-N", "-S", str(path), "-oControlMaster=yes", f"-oControlPersist={idle_s}"]
