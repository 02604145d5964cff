"""Keeps failed logins so rare that a host does not ban the user.

By default, fail2ban bans an address after five failures within ten minutes. Warrener causes at most three, which leaves
room for a mistyped password. The failures are recorded in a file, so that the limit covers all services of a user and
survives restarts. A login is recorded as failed before it starts, in case the process is killed during it.

A rejected login is tried again once after a minute, and then only when the host has had no failure for ten minutes. The
rest of the budget stays available for when the credentials change.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from warrener.fs.locks import try_lock, unlock
from warrener.ssh.client import SshDestination, compute_digest, get_control_dir, write_private_file

WINDOW_S: Final = 610.0
MAX_FAILURES: Final = 3
_FIRST_RETRY_S: Final = 60.0
_RETENTION_S: Final = 3_600.0
_LOCK_POLL_S: Final = 0.05


class FailedLogin(NamedTuple):
    """A login that a host may count towards a ban.

    Attributes:
        at_s: The Unix time of the failure.
        login_id: The account.
        credentials: The digest of the rejected credentials. It is empty if they may be valid after all.
        output: The quoted message of `ssh`.
    """

    at_s: float
    login_id: str
    credentials: str
    output: str


def get_next_login_s(failures: Sequence[FailedLogin], credentials: str) -> float:
    """Return the earliest Unix time for a login with these credentials, given a host's failures from old to new."""
    next_s = failures[-MAX_FAILURES].at_s + WINDOW_S if len(failures) >= MAX_FAILURES else 0.0
    same = [failure for failure in failures if failure.credentials == credentials]
    if len(same) == 1:
        return max(next_s, same[0].at_s + _FIRST_RETRY_S)
    return failures[-1].at_s + WINDOW_S if same else next_s


class FailedLoginFile:
    """The recent failed logins to the first host on the way to a destination, which is the one that would ban us."""

    def __init__(self, destination: SshDestination) -> None:
        first_hop = destination.get("proxyjump").split(",")[0] or (destination.get("hostname"), destination.get("port"))
        self._path = get_control_dir() / f"{compute_digest(destination.client.directory, first_hop)}.failures"

    @asynccontextmanager
    async def lock(self) -> AsyncIterator[None]:
        """Wait until no other process is logging in to the host, and keep others from doing so."""
        with self._path.with_suffix(".lock").open("a") as file:
            while not try_lock(file.fileno()):  # noqa: ASYNC110 - another process holds the lock
                await asyncio.sleep(_LOCK_POLL_S)
            try:
                yield
            finally:
                unlock(file.fileno())

    def read(self) -> list[FailedLogin]:
        """Return the failures of the last hour, from old to new."""
        try:
            failures = [FailedLogin(*entry) for entry in json.loads(self._path.read_bytes())]
        except (FileNotFoundError, ValueError, TypeError):
            return []
        return [failure for failure in failures if abs(time.time() - failure.at_s) < _RETENTION_S]

    def write(self, failures: Sequence[FailedLogin]) -> None:
        """Replace the failures. The caller holds the lock."""
        if failures:
            write_private_file(self._path, json.dumps(failures))
        else:
            self._path.unlink(missing_ok=True)
