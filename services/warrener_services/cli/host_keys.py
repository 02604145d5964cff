"""Implement `warrener admin targets trust` and `login`, with which a person prepares a worker's SSH logins.

Host keys are pinned in a `known_hosts` file, whose format sshd(8) describes.
"""

from __future__ import annotations

import asyncio
import errno
import hashlib
import hmac
import tempfile
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from warrener.config.settings import Settings
from warrener.config.target_address import parse_target_address
from warrener.core.errors import InvalidRequestError, UnavailableError
from warrener.model.task_queues import LOCAL_TARGET
from warrener.ssh.client import SshHost, get_control_dir, quote_output
from warrener.ssh.connections import INTERACTIVE_IDLE_HOURS, SshConnectionPool
from warrener_services.cli.formatting.terminal import confirm, print_json, print_line, print_stderr


def log_in(settings: Settings, name: str, *, as_json: bool = False) -> None:
    """Log in to an SSH host on the terminal, and leave the connection open for workers.

    Raises:
        UnavailableError: If the login fails.
    """
    pool, host = _resolve_host(settings, name)
    path = asyncio.run(pool.log_in_interactively(host))
    if as_json:
        print_json({"host": host[0], "control_path": str(path)})
    else:
        print_line(f"Logged in to {host[0]}. Waiting work resumes within seconds.")
        print_line(f"The connection closes after {INTERACTIVE_IDLE_HOURS} hours without use, or with:")
        print_line(f"  ssh -S {path} -O exit {host[0]}")


def verify_and_pin_host_key(settings: Settings, name: str, fingerprint: str, *, as_json: bool = False) -> None:
    """Add an SSH host's key to `known_hosts` if it matches `fingerprint` or, without one, if the user confirms it.

    Raises:
        InvalidRequestError: If the key does not match, or cannot be confirmed or saved.
        UnavailableError: If the host is unreachable.
    """
    offered = asyncio.run(fetch_host_key(*_resolve_host(settings, name)))
    known_hosts = offered.known_hosts
    is_new = offered.fingerprint not in offered.pinned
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
            pin_host_key(offered)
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


def _resolve_host(settings: Settings, name: str) -> tuple[SshConnectionPool, SshHost]:
    """Return the host that a name refers to, and a pool that logs in to it as the worker would."""
    own = settings.target_address
    is_own = own.host and name in ("", settings.target_name or LOCAL_TARGET)
    with suppress(ValueError):
        url = settings.site_urls.get(name) or (name if "://" in name else f"ssh://{name}")
        address = own if is_own else parse_target_address(url)
        if address.host:
            user = address.user or (settings.account if is_own else "")
            return SshConnectionPool.from_settings(settings, user=user), (address.host, address.port)
    raise InvalidRequestError("specify [USER@]HOST[:PORT] or a site from WARRENER_OTHER_SITES, or set WARRENER_TARGET")


class OfferedHostKey(NamedTuple):
    """The public key that an SSH host presents.

    Attributes:
        name: The host's name as it is written in `known_hosts`.
        key: The key type and the base64-encoded key.
        fingerprint: The fingerprint of the presented key.
        pinned: The fingerprints of the keys that `known_hosts` already has for the host.
        known_hosts: The file in which `ssh` stores the keys of this host.
    """

    name: str
    key: str
    fingerprint: str
    pinned: Sequence[str]
    known_hosts: Path


async def fetch_host_key(pool: SshConnectionPool, host: SshHost) -> OfferedHostKey:
    """Fetch an SSH host's public key without logging in, preferring a key type that is already in `known_hosts`.

    Raises:
        UnavailableError: If the host cannot be reached or presents no key.
    """
    destination = await pool.resolve(host)
    pinned = await destination.list_host_keys()
    pinned_types = {key.partition(" ")[0] for key in pinned}
    algorithms = sorted(
        (name for name in destination.get("hostkeyalgorithms").split(",") if "-cert-" not in name),
        key=lambda name: ("ssh-rsa" if name.startswith("rsa-") else name) not in pinned_types,
    )
    # Unlike `ssh-keyscan`, `ssh` follows the configured proxies. These options do not apply to jump hosts.
    with tempfile.NamedTemporaryFile("r", dir=get_control_dir()) as received:
        result = await destination.run_unattended(
            "-N", "-Snone", f"-oUserKnownHostsFile={received.name}", "-oGlobalKnownHostsFile=/dev/null",
            "-oStrictHostKeyChecking=no", "-oVerifyHostKeyDNS=no", "-oPreferredAuthentications=none",
            f"-oHostKeyAlgorithms={','.join(algorithms)}", "-oLogLevel=INFO",
        )  # fmt: skip
        key = " ".join(received.readline().split()[1:3])
    if not key:
        jump = destination.get("proxyjump")
        remedy = f". If the jump host is new, run `warrener admin targets trust {jump.split(',')[-1]}`" if jump else ""
        raise UnavailableError(f"{host[0]} cannot be reached: {quote_output(result.stderr)}{remedy}")
    fingerprints = [_compute_fingerprint(text) for text in pinned]
    file = destination.known_hosts_files[0]
    return OfferedHostKey(destination.known_hosts_name, key, _compute_fingerprint(key), fingerprints, file)


def pin_host_key(offered: OfferedHostKey) -> None:
    """Write a key to `known_hosts`, replacing the host's earlier keys. Raises `OSError` on failure."""
    known = offered.known_hosts.resolve()
    if known.exists() and not known.is_file():  # Some configurations name /dev/null.
        raise OSError(errno.EINVAL, "it is not a regular file")
    lines = [
        _remove_host_from_line(line, offered.name) if _matches_host(line, offered.name) else line
        for line in _read_lines(known)
    ]
    known.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    new = known.with_name(f".{known.name}.new")
    new.write_text("\n".join([*lines, f"{offered.name} {offered.key}", ""]), "utf-8", "surrogateescape")
    new.chmod(known.stat().st_mode if known.exists() else 0o644)
    new.replace(known)


def _remove_host_from_line(line: str, name: str) -> str:
    """Remove a host from a `known_hosts` line. If no other host remains, comment the line out."""
    hosts, *key = line.split()
    others = [entry for entry in hosts.split(",") if entry != name and not entry.startswith("|")]
    return " ".join([",".join(others), *key]) if others else f"# {line}"


def _read_lines(file: Path) -> list[str]:
    try:
        return file.read_text("utf-8", "surrogateescape").splitlines()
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


def _compute_fingerprint(key: str) -> str:
    """Return a public key's fingerprint as `ssh-keygen -l` prints it."""
    try:
        return "SHA256:" + b64encode(hashlib.sha256(b64decode(key.partition(" ")[2])).digest()).decode().rstrip("=")
    except ValueError:
        return "an unreadable key"
