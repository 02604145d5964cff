"""Implement `warrener targets trust`, with which a user verifies an SSH host key before any worker logs in."""

from __future__ import annotations

import asyncio
import re
import sys
from urllib.parse import urlsplit

import typer

from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.core.task_queues import LOCAL_TARGET
from warrener.ssh.connections import SshHost
from warrener.ssh.known_hosts import fetch_host_key, pin_host_key
from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

_HOST_PATTERN = re.compile(r"(?:[\w.-]+@)?([a-z0-9._-]{1,255})(?::([0-9]{1,5}))?")
_MAX_PORT = 65_535


def verify_and_pin_host_key(settings: Settings, name: str, fingerprint: str, *, as_json: bool = False) -> None:
    """Pin a host's key if it matches `fingerprint` or, without a fingerprint, if the user confirms it.

    Raises:
        InvalidRequestError: If the key does not match, or cannot be confirmed or saved.
        UnavailableError: If the host is unreachable.
    """
    offered = asyncio.run(fetch_host_key(settings.ssh_dir, _resolve_host(settings, name)))
    known_hosts, is_new = settings.ssh_dir / "known_hosts", offered.fingerprint not in offered.pinned
    print_stderr(f"{offered.name} shows the key {offered.fingerprint} ({offered.key.split()[0]}).")
    if is_new and offered.pinned:
        print_stderr(
            f"It has CHANGED from {', '.join(offered.pinned)}: the host is new, or somebody pretends to be it."
        )
    if fingerprint and fingerprint != offered.fingerprint:
        raise InvalidRequestError(
            "that is not the key that you expect, and nothing is changed; ask the host's admins why"
        )
    if is_new and not fingerprint:
        if not sys.stdin.isatty():
            raise InvalidRequestError(
                "this is no terminal to ask at: give --fingerprint with the one that its admins publish"
            )
        typer.confirm("Is this the fingerprint that its admins publish?", abort=True, err=True)
    if is_new:
        try:
            pin_host_key(settings.ssh_dir, offered)
        except OSError as error:
            raise InvalidRequestError(f"{known_hosts} cannot be written: {error.strerror}") from error
    if as_json:
        print_json({"host": offered.name, "fingerprint": offered.fingerprint, "changed": is_new})
    else:
        print_line(
            f"It is pinned in {known_hosts}. Workers that run take it at once." if is_new else "It is pinned already."
        )


def _resolve_host(settings: Settings, name: str) -> SshHost:
    is_own = settings.jobs_at and name in ("", settings.target or LOCAL_TARGET)
    url = settings.jobs_at if is_own else settings.site_urls.get(name)
    found = _HOST_PATTERN.fullmatch((urlsplit(url).netloc if url else name).lower())
    if found is None or int(found[2] or 0) > _MAX_PORT:
        raise InvalidRequestError(
            "name a HOST or HOST:PORT, or a site of WARRENER_OTHER_SITES; or set WARRENER_JOBS_AT"
        )
    return found[1], int(found[2]) if found[2] else None
