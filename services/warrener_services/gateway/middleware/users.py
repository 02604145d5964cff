"""Find the user behind an API token, and end the responses of callers who have lost their permissions.

A gateway relies on a token or a session that it has read for `CACHE_LIFETIME`, so requests cost no database round trip.
While a response is open, its credential is looked up again every `CHECK_INTERVAL_S`. The response ends if a lookup
takes longer than `WATCH_TIMEOUT_S`. A revocation therefore reaches every gateway within the sum of the three, without
any message that could be lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from datetime import datetime, timedelta
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from cachetools import LRUCache

from warrener.core.errors import ForbiddenError, UnavailableError
from warrener.model.call_tokens import CALL_TOKEN_PREFIX, verify_call_token
from warrener.model.ids import RunId
from warrener.model.users import BUILT_IN_USER, OWNER_SEPARATOR, Role, hash_token
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.callers import BUILT_IN_ADMIN, ApiCaller
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.request_limits import ConcurrentRequestLimiter

CACHE_LIFETIME = timedelta(seconds=2)
CHECK_INTERVAL_S = 0.5
WATCH_TIMEOUT_S = 2.2
MAX_UNKNOWN_LOOKUPS = 64
"""The maximum number of unknown credentials that wait for the database. A flood must not lock out those in use."""
_CHECK_TIMEOUT_S = 10.0
_MAX_CACHED_TOKENS = 10_000

T = TypeVar("T")
CallerLookup = Callable[[], Awaitable[ApiCaller | None]]
"""Returns the caller that a request's credential authenticates now, or `None` if it is no longer valid."""


def confirm_caller(tx: Transaction, caller: ApiCaller, now: datetime) -> None:
    """Check a caller who changes access without the cache, in whose lifetime they could undo their own removal."""
    current = load_caller(tx, caller.user, caller.token_id, now)
    if current is None or not current.includes(caller):
        raise ForbiddenError("your token or one of your roles has just been revoked; see `warrener auth whoami`")


def load_caller(tx: Transaction, user_name: str, token_id: str | None, now: datetime) -> ApiCaller | None:
    """Return a user's permissions with a token, or `None` if the user is disabled or the token is no longer valid."""
    if user_name == BUILT_IN_USER:
        return BUILT_IN_ADMIN
    if (user := tx.users.get(user_name)) is None or user.is_disabled:
        return None
    project = None
    warning = ""
    if token_id is not None:
        if (token := tx.tokens.get(token_id)) is None or token.expires_at <= now:
            return None
        project = token.limited_to
        warning = token.get_expiry_warning(now)
    roles = tx.projects.get_roles(user, now)
    if project is not None:
        role = Role.MAINTAINER if user.is_admin else roles.get(project)
        roles = {} if role is None else {project: role}
    return ApiCaller(
        user.name,
        is_admin=user.is_admin and project is None,
        is_service_account=user.is_service_account,
        can_impersonate=user.can_impersonate,
        roles=roles,
        limited_to=project,
        default_project=user.default_project if project is None else None,
        token_id=token_id,
        expiry_warning=warning,
    )


def _load_calling_run(tx: Transaction, token: str, now: datetime) -> ApiCaller | None:
    """Return the caller for the token of a call, unless its run has ended or its owner has lost their access."""
    key = tx.secrets.get_call_token_key()
    run_id = key and verify_call_token(key, token)
    run = tx.runs.load([RunId(run_id)]).get(RunId(run_id)) if run_id else None
    if run is None or run.is_finished:
        return None
    account = run.owner.partition(OWNER_SEPARATOR)[0]
    if tx.users.get(account) is not None:
        owner = load_caller(tx, account, None, now)
        if owner is None or not owner.has_role(run.project, Role.LAUNCHER):
            return None
    return ApiCaller(run.owner, roles={run.project: Role.SUBMITTER}, limited_to=run.project, calling_run=run.id)


def is_fresh(read_at: datetime, now: datetime) -> bool:
    """Return whether a credential that was read at some time can be relied on. The clock may have been set back."""
    return read_at <= now < read_at + CACHE_LIFETIME


class ApiTokenAuthenticator:
    """Looks up API tokens and the tokens of calls in the database, with a cache."""

    def __init__(self, gateway: GatewayContext) -> None:
        self._gateway = gateway
        self._cache: LRUCache[str, tuple[datetime, ApiCaller]] = LRUCache(_MAX_CACHED_TOKENS)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._unknown_lookups = ConcurrentRequestLimiter(requests=MAX_UNKNOWN_LOOKUPS)

    async def authenticate(self, token: str) -> ApiCaller | None:
        """Return the caller who has a token, or `None` if the token is unknown, expired or revoked.

        Raises:
            UnavailableError: If the database is unavailable, or too many unknown tokens are waiting for it.
        """
        digest = hash_token(token)
        async with self._locks.setdefault(digest, asyncio.Lock()):  # Concurrent requests share one lookup.
            now = self._gateway.clock.now()
            cached = self._cache.get(digest)
            if cached is not None and is_fresh(cached[0], now):
                return cached[1]

            def read(tx: Transaction) -> ApiCaller | None:
                if token.startswith(CALL_TOKEN_PREFIX):
                    return _load_calling_run(tx, token, now)
                row = tx.tokens.find_by_digest(digest)
                return None if row is None else load_caller(tx, row.user, row.id, now)

            with nullcontext() if cached else self._unknown_lookups.admit(submission=False, size_bytes=0):
                caller = await self._gateway.read(read)
            if caller is None:
                self._cache.pop(digest, None)
            else:
                self._cache[digest] = now, caller
            return caller


class PermissionsLostError(Exception):
    """The permissions with which a request was accepted can no longer be confirmed.

    Attributes:
        is_revoked: Whether the credential itself is no longer valid. Otherwise, a new request may succeed.
    """

    def __init__(self, *, is_revoked: bool) -> None:
        self.is_revoked = is_revoked


async def confirm_permissions(caller: ApiCaller, look_up: CallerLookup) -> None:
    """Raise `PermissionsLostError` unless a credential still has all permissions of `caller`."""
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT_S):
            current = await look_up()
    except (UnavailableError, TimeoutError):
        raise PermissionsLostError(is_revoked=False) from None
    if current is None or not current.includes(caller):
        raise PermissionsLostError(is_revoked=current is None)


async def run_while_permitted(
    work: Awaitable[T],
    caller: ApiCaller,
    look_up: CallerLookup,
    handle_loss: Callable[[PermissionsLostError], Awaitable[T]],
) -> T:
    """Return the result of `work`. As soon as `confirm_permissions` fails, cancel it and return that of `handle_loss`.

    Cancelling a query can take long if its connection hangs, so `handle_loss` does not wait for that.
    """
    working = asyncio.ensure_future(work)
    tasks: list[asyncio.Future[Any]] = [working]
    # The built-in administrator has no roles to lose, and a busy laptop must not interrupt its downloads.
    timeout_s = None if caller.is_built_in else WATCH_TIMEOUT_S
    try:
        while not (await asyncio.wait([working], timeout=CHECK_INTERVAL_S))[0]:
            checking = asyncio.create_task(confirm_permissions(caller, look_up))
            tasks = [working, checking]
            await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if working.done():
                break
            error = checking.exception() if checking.done() else PermissionsLostError(is_revoked=False)
            if isinstance(error, PermissionsLostError):
                working.cancel()
                return await handle_loss(error)
            checking.result()
        return working.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
