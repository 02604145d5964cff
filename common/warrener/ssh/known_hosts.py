"""Fetches SSH host keys for a user to verify, and pins them in a `known_hosts` file (see sshd(8) for the format)."""

from __future__ import annotations

import asyncio
import hmac
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import asyncssh

from warrener.core.errors import UnavailableError, describe_error, explain_connection_error
from warrener.ssh.connections import CONNECT_TIMEOUT_S, DEFAULT_SSH_PORT, SshHost, find_ssh_config


class OfferedHostKey(NamedTuple):
    """The key that a host presents.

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
    """Fetch a host's key without logging in, preferring a key type that is already pinned.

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
