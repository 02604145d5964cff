"""Pinning the key of an SSH host in `known_hosts`, whose format is that of sshd(8). A person compares it first."""

from __future__ import annotations

import asyncio
import hmac
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import asyncssh

from warrener.core.errors import Unavailable, in_short, plain_words
from warrener.ssh.connections import CONNECT_S, Host, config_in

_PORT: Final = 22


class OfferedKey(NamedTuple):
    """The key that a host shows. `name` is the host in `known_hosts`; `pinned` are its fingerprints there."""

    name: str
    key: str
    fingerprint: str
    pinned: Sequence[str]


async def offered_key(folder: Path, host: Host) -> OfferedKey:
    """Ask a host for its key, without a login; a kind that is pinned comes first. Raises Unavailable."""
    config, port = config_in(folder), host[1] or ()
    try:
        way = asyncssh.SSHClientConnectionOptions(config=config, host=host[0], port=port, client_keys=None)
        alias = way.host_key_alias or way.host
        name = alias if way.port == _PORT else f"[{alias}]:{way.port}"
        pinned = [key for line in _lines(folder) if _names(line, name) and (key := _key_of(line))]
        kinds = [*(kind.decode() for key in pinned for kind in key.sig_algorithms), "ssh-ed25519"]
        async with asyncio.timeout(CONNECT_S):
            key = await asyncssh.get_server_host_key(
                host[0], port, config=config, server_host_key_algs=f"^{','.join(kinds)}"
            )
    except (OSError, ValueError, asyncssh.Error) as error:
        raise Unavailable(f"{host[0]} cannot be reached: {plain_words(in_short(error))}") from error
    if key is None:
        raise Unavailable(f"{host[0]} shows no host key")
    written = " ".join(key.export_public_key().decode().split()[:2])
    return OfferedKey(name, written, key.get_fingerprint(), [one.get_fingerprint() for one in pinned])


def pin(folder: Path, offered: OfferedKey) -> None:
    """Let this key take the place of the host's earlier ones. Raises OSError."""
    lines = [_without(line, offered.name) if _names(line, offered.name) else line for line in _lines(folder)]
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    known = (folder / "known_hosts").resolve()
    new = known.with_name(f".{known.name}.new")
    new.write_text("\n".join([*lines, f"{offered.name} {offered.key}", ""]), "utf-8", "surrogateescape")
    new.chmod(known.stat().st_mode if known.exists() else 0o644)
    new.replace(known)


def _without(line: str, name: str) -> str:
    """Return a line for the other hosts that it names; without any, as a comment."""
    hosts, *key = line.split()
    others = [one for one in hosts.split(",") if one != name and not one.startswith("|")]
    return " ".join([",".join(others), *key]) if others else f"# {line}"


def _lines(folder: Path) -> list[str]:
    try:
        return (folder / "known_hosts").read_text("utf-8", "surrogateescape").splitlines()
    except FileNotFoundError:
        return []


def _names(line: str, name: str) -> bool:
    """Tell whether a line has a key for exactly this host, perhaps under a hash. Patterns and markers do not count."""
    hosts = next(iter(line.split()), "")
    if not hosts.startswith("|1|"):
        return not hosts.startswith("#") and name in hosts.split(",")
    with suppress(ValueError):
        salt, digest = map(b64decode, hosts.split("|")[2:])
        return hmac.digest(salt, name.encode(), "sha1") == digest
    return False


def _key_of(line: str) -> asyncssh.SSHKey | None:
    try:
        return asyncssh.import_public_key(" ".join(line.split()[1:3]))
    except ValueError:
        return None
