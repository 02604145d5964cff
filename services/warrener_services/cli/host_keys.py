"""Implement `warrener admin targets trust`, with which a user verifies an SSH host key before any worker logs in."""

from __future__ import annotations

import asyncio
import re
from urllib.parse import urlsplit

from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.core.task_queues import LOCAL_TARGET
from warrener.ssh.connections import SshHost
from warrener.ssh.known_hosts import fetch_host_key, pin_host_key
from warrener_services.cli.formatting.terminal import confirm, print_json, print_line, print_stderr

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
    print_stderr(f"{offered.name} presents the key {offered.fingerprint} ({offered.key.split()[0]}).")
    if is_new and offered.pinned:
        print_stderr(
            f"It has CHANGED from {', '.join(offered.pinned)}: either the host was reinstalled, "
            "or someone is impersonating it."
        )
    if fingerprint and fingerprint != offered.fingerprint:
        raise InvalidRequestError(
            "the host's key does not match --fingerprint, so it was not pinned; contact the host's administrators"
        )
    if is_new and not fingerprint:
        confirm(
            "Does this match the fingerprint that the host's administrators publish?",
            without_terminal="cannot ask for confirmation without a terminal: "
            "use --fingerprint with the value that the host's administrators publish",
        )
    if is_new:
        try:
            pin_host_key(settings.ssh_dir, offered)
        except OSError as error:
            raise InvalidRequestError(f"{known_hosts} cannot be written: {error.strerror}") from error
    if as_json:
        print_json({"host": offered.name, "fingerprint": offered.fingerprint, "changed": is_new})
    else:
        print_line(
            f"The key is pinned in {known_hosts}. Running workers use it immediately."
            if is_new
            else "The key is already pinned."
        )


def _resolve_host(settings: Settings, name: str) -> SshHost:
    is_own = settings.target_url and name in ("", settings.target or LOCAL_TARGET)
    url = settings.target_url if is_own else settings.site_urls.get(name)
    found = _HOST_PATTERN.fullmatch((urlsplit(url).netloc if url else name).lower())
    if found is None or int(found[2] or 0) > _MAX_PORT:
        raise InvalidRequestError(
            "specify a HOST, a HOST:PORT or a site from WARRENER_OTHER_SITES, or set WARRENER_TARGET_URL"
        )
    return found[1], int(found[2]) if found[2] else None
