"""`warrener targets trust`: a person compares the key of an SSH host before any worker logs in there."""

from __future__ import annotations

import asyncio
import re
import sys
from urllib.parse import urlsplit

import typer

from warrener.config.settings import Settings
from warrener.core.errors import Refused
from warrener.core.task_queues import HERE
from warrener.ssh.connections import Host
from warrener.ssh.known_hosts import offered_key, pin
from warrener_services.cli.formatting.terminal import say, say_aside, say_json

_HOST = re.compile(r"(?:[\w.-]+@)?([a-z0-9._-]{1,255})(?::([0-9]{1,5}))?")
_LAST_PORT = 65_535


def compare_and_pin(settings: Settings, name: str, fingerprint: str, *, as_json: bool = False) -> None:
    """Pin the key of a host if it has this fingerprint, or if the person says so. Raises Refused and Unavailable."""
    offered = asyncio.run(offered_key(settings.ssh_folder, _host_of(settings, name)))
    known, is_new = settings.ssh_folder / "known_hosts", offered.fingerprint not in offered.pinned
    say_aside(f"{offered.name} shows the key {offered.fingerprint} ({offered.key.split()[0]}).")
    if is_new and offered.pinned:
        say_aside(f"It has CHANGED from {', '.join(offered.pinned)}: the host is new, or somebody pretends to be it.")
    if fingerprint and fingerprint != offered.fingerprint:
        raise Refused("that is not the key that you expect, and nothing is changed; ask the host's admins why")
    if is_new and not fingerprint:
        if not sys.stdin.isatty():
            raise Refused("this is no terminal to ask at: give --fingerprint with the one that its admins publish")
        typer.confirm("Is this the fingerprint that its admins publish?", abort=True, err=True)
    if is_new:
        try:
            pin(settings.ssh_folder, offered)
        except OSError as error:
            raise Refused(f"{known} cannot be written: {error.strerror}") from error
    if as_json:
        say_json({"host": offered.name, "fingerprint": offered.fingerprint, "changed": is_new})
    else:
        say(f"It is pinned in {known}. Workers that run take it at once." if is_new else "It is pinned already.")


def _host_of(settings: Settings, name: str) -> Host:
    is_own = settings.jobs_at and name in ("", settings.target or HERE)
    url = settings.jobs_at if is_own else settings.ways_to_sites.get(name)
    found = _HOST.fullmatch((urlsplit(url).netloc if url else name).lower())
    if found is None or int(found[2] or 0) > _LAST_PORT:
        raise Refused("name a HOST or HOST:PORT, or a site of WARRENER_OTHER_SITES; or set WARRENER_JOBS_AT")
    return found[1], int(found[2]) if found[2] else None
