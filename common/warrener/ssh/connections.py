"""Connections to SSH hosts: one for each host, which all that is done there shares.

An admin keeps the files of OpenSSH in one folder: `known_hosts`, a `config` if users or ports differ, and the keys. No
host is trusted at first sight, and no agent is asked. A refused login is not repeated for a while, for many hosts ban
those who try. For the same reason, a host that cuts us off again and again gets one login a minute.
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

from warrener.core.errors import Unavailable, in_short, plain_words

if TYPE_CHECKING:
    import asyncssh

_CIPHERS = (
    "aes128-gcm@openssh.com", "aes256-gcm@openssh.com", "chacha20-poly1305@openssh.com", "aes256-ctr", "aes128-ctr",
)  # fmt: skip
"""The first ones are the fastest where the processor knows AES."""
CONNECT_S = 15.0
_LOGIN_S = 30.0
_KEEPALIVE_S = 15.0
_ANSWER_S = 300.0
"""How long a host may take for one answer: its disk may hang, though it keeps the connection."""
_REST_S = 600.0
"""How long no login is tried after one was refused."""
_LOGIN_EVERY_S = 60.0
_QUICK_LOGINS = 10
"""So many logins may follow one another at once, after a quiet time."""

Host = tuple[str, int | None]
"""The name of a host, and the port if it is not the usual one."""


class _Rest(NamedTuple):
    """No login is tried until a moment, unless one of our files changes."""

    until_s: float
    reason: str
    files: Sequence[object]


class _InTime:
    """An SFTP session whose questions are answered in time, or raise TimeoutError. Then `give_up` is called."""

    def __init__(self, session: asyncssh.SFTPClient, give_up: Callable[[], object]) -> None:
        self._session, self._give_up = session, give_up

    def __getattr__(self, name: str) -> Any:
        ask = getattr(self._session, name)
        if not iscoroutinefunction(ask):
            return ask

        async def in_time(*args: Any, **more: Any) -> Any:
            try:
                async with asyncio.timeout(_ANSWER_S):
                    return await ask(*args, **more)
            except TimeoutError:
                self._give_up()
                raise

        return in_time


class SshHosts:
    """The hosts that the files in `folder` lead to. All methods raise Unavailable with a sentence for people.

    `key` and `user` go before those of the folder. All files are read at each login, so they can be renewed.
    """

    def __init__(self, folder: Path, *, key: Path | None = None, user: str = "") -> None:
        self._folder, self._key, self._user = folder, key, user
        self._connections: dict[Host, asyncssh.SSHClientConnection] = {}
        self._sessions: dict[Host, _InTime] = {}
        self._turns: defaultdict[Host, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._rests: dict[Host, _Rest] = {}
        self._paced_s: dict[Host, float] = {}
        """When the next login would be due, if all had come one a minute."""

    async def connection(self, host: Host) -> asyncssh.SSHClientConnection:
        """Return the connection to a host."""
        async with self._turns[host]:
            return await self._connection(host)

    async def sftp(self, host: Host) -> asyncssh.SFTPClient:
        """Return the SFTP session with a host."""
        async with self._turns[host]:
            connection = await self._connection(host)
            if host not in self._sessions:
                import asyncssh

                try:
                    async with asyncio.timeout(_LOGIN_S):
                        session = await connection.start_sftp_client()
                except (asyncssh.Error, TimeoutError) as error:
                    raise Unavailable(f"{host[0]} gives us no SFTP session: {plain_words(in_short(error))}") from error
                self._sessions[host] = _InTime(session, lambda: self._sessions.pop(host, None))
            return self._sessions[host]  # type: ignore[return-value]

    async def begin(self, host: Host, command: str) -> asyncssh.SSHClientProcess[bytes]:
        """Begin a command on a host; what it says on stderr is lost. Raises asyncssh.Error and TimeoutError, too."""
        import asyncssh

        connection = await self.connection(host)
        async with asyncio.timeout(_LOGIN_S):
            return await connection.create_process(command, encoding=None, stderr=asyncssh.DEVNULL)

    async def close(self) -> None:
        """End all connections."""
        connections, self._connections = self._connections, {}
        self._sessions.clear()
        for connection in connections.values():
            connection.close()
        for connection in connections.values():
            await connection.wait_closed()

    async def _connection(self, host: Host) -> asyncssh.SSHClientConnection:
        known = self._connections.get(host)
        if known is None or known.is_closed():
            self._sessions.pop(host, None)
            self._rest(host)
            known = self._connections[host] = await self._connect(host)
            self._pace(host)
        return known

    def _rest(self, host: Host) -> None:
        rest = self._rests.get(host)
        if rest is not None and time.monotonic() < rest.until_s and rest.files == self._files():
            raise Unavailable(rest.reason)

    def _resting(self, host: Host, rest_s: float, why: str) -> Unavailable:
        """Try no login for a while; return the error that says so."""
        again = datetime.now(UTC) + timedelta(seconds=rest_s)
        reason = f"{why}. So that we are not banned, the next try comes at {again:%H:%M} UTC, or after a restart"
        self._rests[host] = _Rest(time.monotonic() + rest_s, reason, self._files())
        return Unavailable(reason)

    def _pace(self, host: Host) -> None:
        """Count a login, by the generic cell rate algorithm."""
        now_s = time.monotonic()
        due_s = self._paced_s[host] = max(now_s, self._paced_s.get(host, now_s)) + _LOGIN_EVERY_S
        if (rest_s := due_s - now_s - (_QUICK_LOGINS - 1) * _LOGIN_EVERY_S) > 0:
            self._resting(host, rest_s, f"{host[0]} ends our connections again and again")

    def _files(self) -> Sequence[object]:
        """Return what changes with the files that a login depends on."""
        found = []
        keys = [self._key] if self._key else sorted(self._folder.glob("id_*"))
        for file in (self._folder / "config", self._folder / "known_hosts", *keys):
            with suppress(OSError):
                found.append(hashlib.sha256(file.read_bytes()).digest())
        return found

    async def _connect(self, host: Host) -> asyncssh.SSHClientConnection:
        import asyncssh  # it takes long to import, and few workers need it

        name, port = host
        named = f"{name}:{port}" if port else name
        known_hosts, trust = self._folder / "known_hosts", f"`warrener targets trust {named}`"
        if not known_hosts.is_file():
            raise Unavailable(f"no SSH host is known to this worker: {known_hosts} is missing; {trust} writes it")
        try:
            keys = [_secret_key(self._key)] if self._key else self._keys()
            return await asyncssh.connect(
                name, port or (), username=self._user or (), config=config_in(self._folder),
                known_hosts=str(known_hosts), client_keys=keys or (), agent_path=None, encryption_algs=_CIPHERS,
                connect_timeout=CONNECT_S, login_timeout=_LOGIN_S, keepalive_interval=_KEEPALIVE_S,
            )  # fmt: skip
        except asyncssh.HostKeyNotVerifiable as error:
            why = f"its host key is not the one in {known_hosts}, or is not there; compare it by {trust}"
            raise self._resting(host, _LOGIN_EVERY_S, f"nobody logs in at {name}: {why}") from error
        except asyncssh.PermissionDenied as error:
            mend = f"renew {self._key}, or add its public key" if self._key else f"add a public key of {self._folder}"
            who = f" as {self._user}" if self._user else ""
            why = f"{name} refuses our login{who}; {mend} to ~/.ssh/authorized_keys there"
            raise self._resting(host, _REST_S, why) from error
        except (OSError, ValueError, asyncssh.Error) as error:  # a ValueError is about a file of ours
            if isinstance(error, asyncssh.Error | ConnectionResetError | BrokenPipeError):  # its sshd has heard us
                self._pace(host)
            raise Unavailable(f"{named} cannot be reached: {plain_words(in_short(error))}") from error

    def _keys(self) -> list[str]:
        """Return the keys that need no passphrase, for nobody is there to type one."""
        import asyncssh

        found = [key for key in sorted(self._folder.glob("id_*")) if key.suffix != ".pub"]
        usable = []
        for key in found:
            with suppress(asyncssh.KeyImportError):
                asyncssh.read_private_key(key)
                usable.append(str(key))
        if found and not usable:
            own = self._folder / "id_warrener"
            raise Unavailable(
                f"each key in {self._folder} has a passphrase, or cannot be read; make one for this worker:"
                f' ssh-keygen -t ed25519 -N "" -f {own}'
            )
        return usable


def config_in(folder: Path) -> list[str] | None:
    """Return the `config` of a folder as asyncssh takes it: without one, that of the home folder does not count."""
    return [str(folder / "config")] if (folder / "config").is_file() else None


def _secret_key(file: Path) -> asyncssh.SSHKey:
    """Read a key from the folder of secrets; raises Unavailable, which never shows any of it."""
    import asyncssh

    try:
        if file.stat().st_mode & 0o077:
            raise Unavailable(f"WARRENER_SSH_KEY: others can read {file}: chmod 600")
        return asyncssh.read_private_key(file)
    except OSError as error:
        raise Unavailable(f"WARRENER_SSH_KEY: {file} cannot be read: {error.strerror}") from None
    except ValueError:
        raise Unavailable(f"WARRENER_SSH_KEY: {file} is no private key, or has a passphrase") from None
