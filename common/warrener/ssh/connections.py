"""A pool of SSH connections, with one shared connection per host.

The administrator keeps the OpenSSH files in one directory: `known_hosts`, the keys, and optionally a `config` file that
sets users or ports. Unknown hosts are never trusted on first use, and no SSH agent is used. Many hosts ban clients that
keep retrying, so a rejected login starts a cooldown. For the same reason, logins to a host that keeps disconnecting are
limited to one per minute.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from inspect import iscoroutinefunction
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.core.errors import UnavailableError, describe_error, explain_connection_error

if TYPE_CHECKING:
    import asyncssh

_CIPHERS = (
    "aes128-gcm@openssh.com", "aes256-gcm@openssh.com", "chacha20-poly1305@openssh.com", "aes256-ctr", "aes128-ctr",
)  # fmt: skip
"""The ciphers in order of preference. The first ones are the fastest on processors with AES instructions."""
DEFAULT_SSH_PORT = 22
CONNECT_TIMEOUT_S = 15.0
CHECKSUM_TIMEOUT_S = 3_600.0
"""The timeout for a remote command that computes the checksum of one file."""
MAX_BANNER_BYTES = 64 * 1024
"""The maximum amount of output from a remote account's shell startup files."""
_LOGIN_TIMEOUT_S = 30.0
_KEEPALIVE_S = 15.0
_SFTP_TIMEOUT_S = 300.0
"""The timeout for one SFTP request. A host's disk may hang while its connection stays alive."""
_AUTH_FAILURE_COOLDOWN_S = 600.0
"""How long to wait before trying again after a login was rejected."""
_LOGIN_INTERVAL_S = 60.0
_LOGIN_BURST = 10
"""The number of logins that are allowed in quick succession after an idle period."""

SshHost = tuple[str, int | None]
"""A host name, and a port or `None` for the default port."""


class _LoginCooldown(NamedTuple):
    """Blocks logins to a host until a deadline, or until one of the local SSH files changes."""

    until_s: float
    reason: str
    files: Sequence[object]


class _TimeoutSftpClient:
    """Wraps an SFTP client so that a request that takes too long calls `on_timeout` and raises `TimeoutError`."""

    def __init__(self, session: asyncssh.SFTPClient, on_timeout: Callable[[], object]) -> None:
        self._session, self._on_timeout = session, on_timeout

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._session, name)
        if not iscoroutinefunction(attribute):
            return attribute

        async def call_with_timeout(*args: Any, **kwargs: Any) -> Any:
            try:
                async with asyncio.timeout(_SFTP_TIMEOUT_S):
                    return await attribute(*args, **kwargs)
            except TimeoutError:
                self._on_timeout()
                raise

        return call_with_timeout


class SshConnectionPool:
    """Opens and shares connections to the SSH hosts that are configured in a directory.

    Methods raise `UnavailableError` with a user-facing message if a host cannot be reached. The files are read again at
    every login, so they can be replaced without a restart.

    Args:
        directory: The directory with `known_hosts`, the keys and the optional `config` file.
        key: A private key to use instead of those in the directory.
        user: A user name that overrides the one in `config`.
    """

    def __init__(self, directory: Path, *, key: Path | None = None, user: str = "") -> None:
        self._directory, self._key, self._user = directory, key, user
        self._connections: dict[SshHost, asyncssh.SSHClientConnection] = {}
        self._sessions: dict[SshHost, _TimeoutSftpClient] = {}
        self._locks: defaultdict[SshHost, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._cooldowns: dict[SshHost, _LoginCooldown] = {}
        self._next_login_s: dict[SshHost, float] = {}
        """For each host, when the next login would be due if all logins had been spaced one minute apart."""

    async def get_connection(self, host: SshHost) -> asyncssh.SSHClientConnection:
        """Return the connection to a host, connecting first if necessary."""
        async with self._locks[host]:
            return await self._ensure_connection(host)

    async def get_sftp(self, host: SshHost) -> asyncssh.SFTPClient:
        """Return the shared SFTP session for a host, opening it first if necessary."""
        async with self._locks[host]:
            connection = await self._ensure_connection(host)
            if host not in self._sessions:
                import asyncssh

                try:
                    async with asyncio.timeout(_LOGIN_TIMEOUT_S):
                        session = await connection.start_sftp_client()
                except (asyncssh.Error, TimeoutError) as error:
                    raise UnavailableError(
                        f"cannot open an SFTP session on {host[0]}: {explain_connection_error(describe_error(error))}"
                    ) from error
                self._sessions[host] = _TimeoutSftpClient(session, lambda: self._sessions.pop(host, None))
            return self._sessions[host]  # type: ignore[return-value]

    async def start_process(self, host: SshHost, command: str) -> asyncssh.SSHClientProcess[bytes]:
        """Start a command on a host, discarding its stderr.

        Raises:
            UnavailableError: If the host cannot be reached.
            asyncssh.Error: If the command cannot be started.
            TimeoutError: If the host does not respond in time.
        """
        import asyncssh

        connection = await self.get_connection(host)
        async with asyncio.timeout(_LOGIN_TIMEOUT_S):
            return await connection.create_process(command, encoding=None, stderr=asyncssh.DEVNULL)

    async def close(self) -> None:
        """Close all connections."""
        connections, self._connections = self._connections, {}
        self._sessions.clear()
        for connection in connections.values():
            connection.close()
        for connection in connections.values():
            await connection.wait_closed()

    async def _ensure_connection(self, host: SshHost) -> asyncssh.SSHClientConnection:
        connection = self._connections.get(host)
        if connection is None or connection.is_closed():
            self._sessions.pop(host, None)
            self._check_cooldown(host)
            connection = self._connections[host] = await self._connect(host)
            self._record_login(host)
        return connection

    def _check_cooldown(self, host: SshHost) -> None:
        cooldown = self._cooldowns.get(host)
        if cooldown is not None and time.monotonic() < cooldown.until_s and cooldown.files == self._hash_config_files():
            raise UnavailableError(cooldown.reason)

    def _start_cooldown(self, host: SshHost, cooldown_s: float, problem: str) -> UnavailableError:
        """Block logins to a host for a while, and return an error that explains why."""
        retry_at = datetime.now(UTC) + timedelta(seconds=cooldown_s)
        reason = f"{problem}. To avoid a ban, the next login is at {retry_at:%H:%M} UTC, or after a restart"
        self._cooldowns[host] = _LoginCooldown(time.monotonic() + cooldown_s, reason, self._hash_config_files())
        return UnavailableError(reason)

    def _record_login(self, host: SshHost) -> None:
        """Count a login towards the host's rate limit, using the generic cell rate algorithm."""
        now_s = time.monotonic()
        due_s = self._next_login_s[host] = max(now_s, self._next_login_s.get(host, now_s)) + _LOGIN_INTERVAL_S
        if (cooldown_s := due_s - now_s - (_LOGIN_BURST - 1) * _LOGIN_INTERVAL_S) > 0:
            self._start_cooldown(host, cooldown_s, f"{host[0]} keeps closing the connection")

    def _hash_config_files(self) -> Sequence[object]:
        """Return digests of the files that a login depends on, so that changes to them can be detected."""
        found = []
        keys = [self._key] if self._key else sorted(self._directory.glob("id_*"))
        for file in (self._directory / "config", self._directory / "known_hosts", *keys):
            with suppress(OSError):
                found.append(hashlib.sha256(file.read_bytes()).digest())
        return found

    async def _connect(self, host: SshHost) -> asyncssh.SSHClientConnection:
        import asyncssh  # The import is slow, and few workers need it.

        name, port = host
        address = f"{name}:{port}" if port else name
        known_hosts, trust = self._directory / "known_hosts", f"`warrener admin targets trust {address}`"
        if not known_hosts.is_file():
            raise UnavailableError(
                f"this worker has no trusted SSH hosts: {known_hosts} is missing; run {trust} to create it"
            )
        try:
            keys = [_read_private_key(self._key)] if self._key else self._list_usable_keys()
            return await asyncssh.connect(
                name, port or (), username=self._user or (), config=find_ssh_config(self._directory),
                known_hosts=str(known_hosts), client_keys=keys or (), agent_path=None, encryption_algs=_CIPHERS,
                connect_timeout=CONNECT_TIMEOUT_S, login_timeout=_LOGIN_TIMEOUT_S, keepalive_interval=_KEEPALIVE_S,
            )  # fmt: skip
        except asyncssh.HostKeyNotVerifiable as error:
            problem = f"its host key is missing from {known_hosts} or does not match; verify it with {trust}"
            raise self._start_cooldown(host, _LOGIN_INTERVAL_S, f"cannot log in to {name}: {problem}") from error
        except asyncssh.PermissionDenied as error:
            remedy = (
                f"renew {self._key}, or add its public key" if self._key else f"add a public key from {self._directory}"
            )
            user_text = f" as {self._user}" if self._user else ""
            problem = f"{name} rejected the login{user_text}; {remedy} to ~/.ssh/authorized_keys on that host"
            raise self._start_cooldown(host, _AUTH_FAILURE_COOLDOWN_S, problem) from error
        except (OSError, ValueError, asyncssh.Error) as error:  # ValueError means that a local SSH file is invalid.
            # The attempt reached the host's sshd, so it counts towards the rate limit.
            if isinstance(error, asyncssh.Error | ConnectionResetError | BrokenPipeError):
                self._record_login(host)
            raise UnavailableError(
                f"{address} cannot be reached: {explain_connection_error(describe_error(error))}"
            ) from error

    def _list_usable_keys(self) -> list[str]:
        """Return the keys that have no passphrase, because a worker cannot prompt for one."""
        import asyncssh

        found = [key for key in sorted(self._directory.glob("id_*")) if key.suffix != ".pub"]
        usable = []
        for key in found:
            with suppress(asyncssh.KeyImportError):
                asyncssh.read_private_key(key)
                usable.append(str(key))
        if found and not usable:
            new_key = self._directory / "id_warrener"
            raise UnavailableError(
                f"every key in {self._directory} has a passphrase or cannot be read; create one for this worker:"
                f' ssh-keygen -t ed25519 -N "" -f {new_key}'
            )
        return usable


def find_ssh_config(directory: Path) -> list[str] | None:
    """Return the value for asyncssh's `config` option.

    The value is `None` if the directory has no `config` file, which stops asyncssh from reading `~/.ssh/config`.
    """
    return [str(directory / "config")] if (directory / "config").is_file() else None


def _read_private_key(file: Path) -> asyncssh.SSHKey:
    """Read a private key from the secrets directory. Raises `UnavailableError`, which never contains key material."""
    import asyncssh

    try:
        if file.stat().st_mode & 0o077:
            raise UnavailableError(f"WARRENER_SSH_KEY: other users can access {file}; run chmod 600 on it")
        return asyncssh.read_private_key(file)
    except OSError as error:
        raise UnavailableError(f"WARRENER_SSH_KEY: {file} cannot be read: {error.strerror}") from None
    except ValueError:
        raise UnavailableError(f"WARRENER_SSH_KEY: {file} is not a private key, or has a passphrase") from None
