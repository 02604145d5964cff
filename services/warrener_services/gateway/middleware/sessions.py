"""One-time login codes, browser sessions and their CSRF tokens.

A client that has a token, or may use the Unix socket, creates a login code. A browser exchanges the code for a session
of the same user. Both are database rows, so they work with every gateway and survive restarts.

The key of a row is an HMAC of the secret that the browser holds. More inputs restrict where the secret works:

* For the built-in administrator, the HMAC's key is the gateway's token with which the code was created. When that token
  is no longer accepted, no gateway can find the code or its session. The rows of users name their API token instead.
* A code's HMAC covers the address of the gateway's port for browsers. If another user has taken that port, an old link
  hands its code to that user, who must not be able to use it at the port to which the gateway has moved.
* A session's HMAC covers the local user who owns the browser's connection, if that is known. Browsers send a cookie to
  every port of a host, including those of other users, who therefore must not be able to use it.
* It also covers the address at which the browser has logged in. Otherwise, such a user could make the victim's own
  browser use the cookie at another name of the gateway, after serving a script there: `localhost` is also `::1`.

A report code lets a sandboxed report, which gets no cookie, load its own files (see `web.pages.files`). It is stored
like a login code. Its HMAC covers those files and the same binding as a session's, so it cannot be used to log in.
The code ends with the key of its session's row, and works only while that row exists.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from cachetools import LRUCache

from warrener.core.errors import UnavailableError
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.sessions import LoginCodeRow, SessionRow
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.request_limits import ConcurrentRequestLimiter
from warrener_services.gateway.middleware.users import MAX_UNKNOWN_LOOKUPS, is_fresh, load_caller
from warrener_services.gateway.state.audit import set_audit_user

LOGIN_CODE_LIFETIME = timedelta(hours=24)
"""How long an unused code is valid. A user may start a run in the evening, and open its link the next morning."""
SESSION_LIFETIME = timedelta(hours=12)
SESSION_IDLE_TIMEOUT = timedelta(hours=2)
REPORT_CODE_LIFETIME = timedelta(hours=1)
_REPORT_CODE_DIGITS = 32
_USER_KEY = "user"
"""The key of the HMACs in the rows of users. It is too short to be a token of the gateway."""
_EXTEND_INTERVAL = timedelta(minutes=1)
"""The minimum time between two writes of a session's idle end."""
_MAX_CACHED_SESSIONS = 1000
_CSRF_BYTES = 16
_CSRF_SEED = slice(32, None)


@dataclass(frozen=True, slots=True)
class SessionBinding:
    """Where a request has come from. A session works only with the binding that its login had.

    Attributes:
        address: The address at which the browser reaches the gateway.
        local_user: The ID of the user on this host who owns the connection, or `None` if that is unknown.
    """

    address: str
    local_user: int | None


@dataclass(frozen=True, slots=True)
class SessionCredentials:
    """What a request presents as proof of its session.

    Attributes:
        secret: The value of the cookie, as 64 hexadecimal digits. Its second half determines the CSRF tokens.
        binding: Where the request has come from.
    """

    secret: str = field(repr=False)
    binding: SessionBinding

    @classmethod
    def generate(cls, binding: SessionBinding, previous: SessionCredentials | None = None) -> SessionCredentials:
        """Return new credentials. They accept the CSRF tokens of `previous`, which a browser's other tabs still use."""
        csrf_seed = secrets.token_hex(16) if previous is None else previous.secret[_CSRF_SEED]
        return cls(secrets.token_hex(16) + csrf_seed, binding)

    def compute_digest(self, token: str) -> str:
        """Return the key of the session's row, if the session belongs to this gateway token."""
        return _compute_hmac(token, f"session:{self.binding.local_user}:{self.secret}:{self.binding.address}").hex()

    def create_csrf_token(self) -> str:
        """Return a CSRF token for the session.

        Each one is masked with new random bytes, so the size of a compressed page reveals nothing about it (BREACH).
        """
        mask = secrets.token_bytes(_CSRF_BYTES)
        return (mask + self._mask_csrf_secret(mask)).hex()

    def is_valid_csrf_token(self, token: str) -> bool:
        """Return whether `create_csrf_token` has created a token for this session."""
        try:
            given = bytes.fromhex(token)
        except ValueError:
            return False
        mask = given[:_CSRF_BYTES]
        masked = given[_CSRF_BYTES:]
        return len(masked) == _CSRF_BYTES and hmac.compare_digest(masked, self._mask_csrf_secret(mask))

    def _mask_csrf_secret(self, mask: bytes) -> bytes:
        csrf_secret = _compute_hmac(self.secret[_CSRF_SEED], "csrf")[:_CSRF_BYTES]
        return bytes(left ^ right for left, right in zip(csrf_secret, mask, strict=True))


@dataclass(frozen=True, slots=True)
class Session:
    """An active session, as it was in the database at the time `read_at`."""

    credentials: SessionCredentials
    row: SessionRow
    read_at: datetime
    caller: ApiCaller


class SessionManager:
    """Creates, finds and ends sessions. Every coroutine raises `UnavailableError` if it cannot use the database."""

    def __init__(self, gateway: GatewayContext, tokens: Sequence[str], link_address: str = "") -> None:
        """Create a manager.

        Args:
            gateway: The gateway.
            tokens: The tokens that it accepts. A gateway on a Unix socket may have none.
            link_address: The address in its login links, if that is its own port for browsers, which may change.
        """
        self._gateway = gateway
        self._tokens = [*(tokens or [""]), _USER_KEY]
        self._link_address = link_address
        self._cache: LRUCache[SessionCredentials, Session] = LRUCache(_MAX_CACHED_SESSIONS)
        self._unknown_lookups = ConcurrentRequestLimiter(requests=MAX_UNKNOWN_LOOKUPS)

    def now(self) -> datetime:
        """Return the time by which sessions expire."""
        return self._gateway.clock.now()

    async def create_login_code(self, caller: ApiCaller, token: str) -> tuple[str, datetime]:
        """Return a new login code and its expiry time, for a caller who has presented `token`.

        This also deletes the rows that have expired.
        """
        code = secrets.token_hex(16)
        digest = self._compute_code_digest(token if caller.is_built_in else _USER_KEY, code)
        return code, await self._add_code(digest, caller, LOGIN_CODE_LIFETIME)

    async def create_report_code(
        self, caller: ApiCaller, subject: str, binding: SessionBinding, session: Session | None
    ) -> str:
        """Return a code with which a browser can read the files that `subject` stands for, until it logs out."""
        code = secrets.token_hex(_REPORT_CODE_DIGITS // 2) + (session.row.digest if session else "")
        token = self._tokens[0] if caller.is_built_in else _USER_KEY
        await self._add_code(_compute_report_digest(token, code, subject, binding), caller, REPORT_CODE_LIFETIME)
        return code

    async def find_report_viewer(self, code: str, subject: str, binding: SessionBinding) -> ApiCaller | None:
        """Return the current permissions of a report code's user, or `None` if the code is not valid for `subject`."""
        now = self.now()
        digests = [_compute_report_digest(token, code, subject, binding) for token in self._tokens]

        def read(tx: Transaction) -> ApiCaller | None:
            row = tx.sessions.find_code(digests)
            if row is None or row.expires_at <= now:
                return None
            if (session_digest := code[_REPORT_CODE_DIGITS:]) and tx.sessions.find([session_digest]) is None:
                return None
            return load_caller(tx, row.user, row.token_id, now)

        return await self._gateway.read(read)

    async def _add_code(self, digest: str, caller: ApiCaller, lifetime: timedelta) -> datetime:
        now = self.now()
        row = LoginCodeRow(digest, now + lifetime, caller.user, caller.token_id)

        def write(tx: Transaction) -> None:
            tx.sessions.delete_expired(now)
            tx.sessions.add_code(row)

        await self._gateway.write(write)
        return row.expires_at

    async def log_in(self, code: str, binding: SessionBinding, current: Session | None) -> Session | None:
        """Exchange a login code for a session.

        Args:
            code: The code, which this call uses up.
            binding: Where the request has come from.
            current: The session that the browser already has, which the new one replaces. It stays in the cache, for
                the requests that other tabs have sent before the new cookie has arrived.

        Returns:
            The session, or `None` if the code is unknown, used or expired.
        """
        now = self.now()
        tokens = {self._compute_code_digest(token, code): token for token in self._tokens}
        # Anybody can send a code, so a wrong one must not occupy the database's writer.
        found = await self._gateway.read(lambda tx: tx.sessions.find_code(tokens))
        if found is None or found.expires_at <= now:
            return None
        return await self._start(found.user, tokens[found.digest], binding, current, found)

    async def start(
        self, user: str, binding: SessionBinding, current: Session | None, max_lifetime: timedelta = SESSION_LIFETIME
    ) -> Session | None:
        """Start a session like `log_in`, for a user whose identity is proven. Return `None` for a disabled user."""
        return await self._start(user, _USER_KEY, binding, current, None, lifetime=min(max_lifetime, SESSION_LIFETIME))

    async def _start(
        self,
        user: str,
        key: str,
        binding: SessionBinding,
        current: Session | None,
        code: LoginCodeRow | None,
        *,
        lifetime: timedelta = SESSION_LIFETIME,
    ) -> Session | None:
        now = self.now()
        token_id = None if code is None else code.token_id
        # The open tabs of another user must not act for this one.
        previous = current.credentials if current is not None and current.row.user == user else None
        credentials = SessionCredentials.generate(binding, previous)
        digest = credentials.compute_digest(key)
        row = SessionRow(digest, now + lifetime, now + SESSION_IDLE_TIMEOUT, user, token_id)

        def write(tx: Transaction) -> ApiCaller | None:
            if code is None:
                tx.sessions.delete_expired(now)
            elif not tx.sessions.delete_code(code.digest):
                return None
            if (caller := load_caller(tx, user, token_id, now)) is not None:
                if current is not None:
                    tx.sessions.delete(current.row.digest)
                tx.sessions.set(row)
            return caller

        if (caller := await self._gateway.write(write)) is None:
            return None
        set_audit_user(user)
        session = self._cache[credentials] = Session(credentials, row, now, caller)
        return session

    async def find(self, credentials: SessionCredentials) -> Session | None:
        """Return the active session that has these credentials, or `None` if there is none.

        Raises:
            OverloadedError: If too many requests with unknown credentials are waiting for the database.
        """
        now = self.now()
        cached = self._cache.get(credentials)
        if cached is not None and is_fresh(cached.read_at, now) and cached.row.is_active(now):
            return cached
        digests = [credentials.compute_digest(token) for token in self._tokens]

        def read(tx: Transaction) -> Session | None:
            if (row := tx.sessions.find(digests)) is None or not row.is_active(now):
                return None
            caller = load_caller(tx, row.user, row.token_id, now)
            return None if caller is None else Session(credentials, row, now, caller)

        # Anybody can send a cookie. A flood of invented ones must not lock out the sessions that are in use.
        with nullcontext() if cached else self._unknown_lookups.admit(submission=False, size_bytes=0):
            session = await self._gateway.read(read)
        if session is None:
            self._cache.pop(credentials, None)
        else:
            self._cache[credentials] = session
        return session

    async def record_activity(self, session: Session) -> None:
        """Move a session's idle end, because its user has done something."""
        idle_expires_at = self.now() + SESSION_IDLE_TIMEOUT
        if idle_expires_at - session.row.idle_expires_at < _EXTEND_INTERVAL:
            return
        if session.credentials in self._cache:
            row = replace(session.row, idle_expires_at=idle_expires_at)
            self._cache[session.credentials] = replace(session, row=row)
        with suppress(UnavailableError):  # Pages must remain readable when the database's disk is full.
            await self._gateway.write(lambda tx: tx.sessions.extend(session.row.digest, idle_expires_at))

    async def log_out(self, session: Session) -> None:
        """End a session."""
        await self._gateway.write(lambda tx: tx.sessions.delete(session.row.digest))
        self._cache.pop(session.credentials, None)

    def _compute_code_digest(self, token: str, code: str) -> str:
        return _compute_hmac(token, f"code:{self._link_address}\n{code}").hex()


def _compute_report_digest(token: str, code: str, subject: str, binding: SessionBinding) -> str:
    return _compute_hmac(token, f"report:{binding.local_user}:{code}:{binding.address}\n{subject}").hex()


def _compute_hmac(key: str, message: str) -> bytes:
    return hmac.digest(key.encode(), message.encode(), "sha256")
