"""Implement `warrener admin targets trust`, with which a user verifies an SSH host key before any worker logs in.

The key is pinned in a `known_hosts` file, whose format sshd(8) describes.
"""

from __future__ import annotations

import asyncio
import hmac
import re
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import asyncssh

from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, UnavailableError, describe_error, explain_connection_error
from warrener.core.task_queues import LOCAL_TARGET
from warrener.ssh.connections import CONNECT_TIMEOUT_S, DEFAULT_SSH_PORT, SshHost, find_ssh_config
from warrener_services.cli.formatting.terminal import confirm, print_json, print_line, print_stderr

_HOST_PATTERN = re.compile(r"(?:[\w.-]+@)?([a-z0-9._-]{1,255})(?::([0-9]{1,5}))?")
_MAX_PORT = 65_535


def verify_and_pin_host_key(settings: Settings, name: str, fingerprint: str, *, as_json: bool = False) -> None:
    """Add an SSH host's key to `known_hosts` if it matches `fingerprint` or, without one, if the user confirms it.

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
    is_own = settings.target_address.host and name in ("", settings.target_name or LOCAL_TARGET)
    url = settings.target if is_own else settings.site_urls.get(name)
    found = _HOST_PATTERN.fullmatch((urlsplit(url).netloc if url else name).lower())
    if found is None or int(found[2] or 0) > _MAX_PORT:
        raise InvalidRequestError(
            "specify a HOST, a HOST:PORT or a site from WARRENER_OTHER_SITES, or set WARRENER_TARGET"
        )
    return found[1], int(found[2]) if found[2] else None


class OfferedHostKey(NamedTuple):
    """The public key that an SSH host presents.

    Attributes:
        name: The host's name as it is written in `known_hosts`.
        key: The key type and the base64-encoded key.
        fingerprint: The fingerprint of the presented key.
        pinned: The fingerprints of the keys that `known_hosts` already has for the host.
    """

    name: str
    key: str
    fingerprint: str
    pinned: Sequence[str]


async def fetch_host_key(directory: Path, host: SshHost) -> OfferedHostKey:
    """Fetch an SSH host's public key without logging in, preferring a key type that is already in `known_hosts`.

    Raises:
        UnavailableError: If the host cannot be reached or presents no key.
    """
    config, port = find_ssh_config(directory), host[1] or ()
    try:
        options = asyncssh.SSHClientConnectionOptions(config=config, host=host[0], port=port, client_keys=None)
        alias = options.host_key_alias or options.host
        name = alias if options.port == DEFAULT_SSH_PORT else f"[{alias}]:{options.port}"
        pinned = [key for line in _read_lines(directory) if _matches_host(line, name) and (key := _parse_key(line))]
        kinds = [*(kind.decode() for key in pinned for kind in key.sig_algorithms), "ssh-ed25519"]
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            key = await asyncssh.get_server_host_key(
                host[0], port, config=config, server_host_key_algs=f"^{','.join(kinds)}"
            )
    except (OSError, ValueError, asyncssh.Error) as error:
        raise UnavailableError(
            f"{host[0]} cannot be reached: {explain_connection_error(describe_error(error))}"
        ) from error
    if key is None:
        raise UnavailableError(f"{host[0]} did not present a host key")
    key_text = " ".join(key.export_public_key().decode().split()[:2])
    return OfferedHostKey(
        name, key_text, key.get_fingerprint(), [pinned_key.get_fingerprint() for pinned_key in pinned]
    )


def pin_host_key(directory: Path, offered: OfferedHostKey) -> None:
    """Write a key to `known_hosts`, replacing the host's earlier keys. Raises `OSError` on failure."""
    lines = [
        _remove_host_from_line(line, offered.name) if _matches_host(line, offered.name) else line
        for line in _read_lines(directory)
    ]
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    known = (directory / "known_hosts").resolve()
    new = known.with_name(f".{known.name}.new")
    new.write_text("\n".join([*lines, f"{offered.name} {offered.key}", ""]), "utf-8", "surrogateescape")
    new.chmod(known.stat().st_mode if known.exists() else 0o644)
    new.replace(known)


def _remove_host_from_line(line: str, name: str) -> str:
    """Remove a host from a `known_hosts` line. If no other host remains, comment the line out."""
    hosts, *key = line.split()
    others = [entry for entry in hosts.split(",") if entry != name and not entry.startswith("|")]
    return " ".join([",".join(others), *key]) if others else f"# {line}"


def _read_lines(directory: Path) -> list[str]:
    try:
        return (directory / "known_hosts").read_text("utf-8", "surrogateescape").splitlines()
    except FileNotFoundError:
        return []


def _matches_host(line: str, name: str) -> bool:
    """Return whether a `known_hosts` line names exactly this host, in plain or hashed form.

    Patterns and marker lines do not match.
    """
    hosts = next(iter(line.split()), "")
    if not hosts.startswith("|1|"):
        return not hosts.startswith("#") and name in hosts.split(",")
    with suppress(ValueError):
        salt, digest = map(b64decode, hosts.split("|")[2:])
        return hmac.digest(salt, name.encode(), "sha1") == digest
    return False


def _parse_key(line: str) -> asyncssh.SSHKey | None:
    try:
        return asyncssh.import_public_key(" ".join(line.split()[1:3]))
    except ValueError:
        return None
