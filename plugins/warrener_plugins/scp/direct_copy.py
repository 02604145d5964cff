"""Direct copies between SSH hosts: the destination fetches a file from the source, using a single-use key.

1. The destination generates a key pair. The private key never leaves that host.
2. The source adds the public key to its authorized keys, restricted to one command that prints the file.
3. The destination logs in. It accepts only the host key that the worker has verified.
4. The authorization and the key are removed immediately, because only the login needs them. The file is then
  transferred in chunks.

The script that adds the authorization also removes it, when its input closes or when the authorization expires. Nothing
is therefore left behind if the worker dies. If the source host itself crashes, the authorization expires, and the next
copy from that host removes it.
"""

from __future__ import annotations

import asyncio
import re
import time
from base64 import b64encode
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from warrener.core.errors import UnavailableError
from warrener.files.transfers.address_checks import resolve_host
from warrener.files.transfers.ssh import SshHostToHostCopier, SshLocation
from warrener.ssh.client import SshHost
from warrener.ssh.connections import CHECKSUM_TIMEOUT_S, MAX_BANNER_BYTES, SshConnectionPool
from warrener_plugins.scp.script_session import SshScriptSession, open_script_session

_DEFAULT_AUTHORIZED_KEYS: Final = ".ssh/authorized_keys"
_KEY_TTL_S: Final = 120
"""How long a single-use key is valid, by the source host's clock."""
_LOGIN_COOLDOWN_S: Final = 600.0
"""How long to wait after a failed login between two hosts, because many hosts ban clients that keep retrying."""
_MAX_CONCURRENT_COPIES: Final = 2
"""The limit for concurrent copies to one host. Each uses one of sshd's ten sessions."""
_CHUNK_BYTES: Final = 64 * 1024 * 1024

# `rewrite` takes a lock and atomically replaces the file. It removes this script's line and any expired lines, and adds
# its argument. The new line goes first, because the last line may lack a newline. `cmp` detects concurrent changes by
# editors that do not take the lock.
_AUTHORIZE_SCRIPT: Final = r"""
    receive keys seconds options key;
    cd && keys=$(realpath -e "$keys") || exit; new=$keys.$marker; unset TZ;
    ours="^restrict,.* warrener-copy-";
    rewrite() (
        flock -w 30 9 || fail "$keys is locked";
        now=$(date +%s); gone="/$ours[0-9]*-$marker\$/d";
        for old in $(sed -n "s/$ours\([0-9]*\)-[0-9a-f]*\$/\1/p" "$keys"); do
            [ "$old" -lt "$now" ] && gone="$gone;/$ours$old-[0-9a-f]*\$/d";
        done;
        lines() { { [ -z "$1" ] || echo "$1"; } && sed "$gone" "$keys"; };
        for try in 1 2 3; do
            cp -p "$keys" "$new" && lines "$1" >"$new" && sync "$new" &&
            lines "$1" | cmp -s - "$new" && mv -f "$new" "$keys" && exit;
        done;
        rm -f "$new"; exit 1;
    ) 9>>"$keys.warrener-lock";
    trap "rewrite >/dev/null 2>&1" EXIT;
    end=$(($(date +%s) + seconds)); label=warrener-copy-$end-$marker;
    rewrite "restrict,expiry-time=\"$(date -d "@$end" +%Y%m%d%H%M%S)\",$options $key $label" || exit;
    reply authorized; timeout "$seconds" cat;
"""
_FETCH_SCRIPT: Final = """
    receive part limit user host port known;
    own=$(mktemp -d) && cd "$own" || exit; clean() { rm -rf "$own"; }; trap clean EXIT;
    echo "$known" | tr , "\\n" >known && ssh-keygen -q -t ed25519 -N "" -C "" -f key </dev/null || exit;
    reply "$(cat key.pub)"; set -- $SSH_CONNECTION; reply "$3" $(hostname -I 2>/dev/null); receive source_marker;
    rm -f "$part"; umask 077; set -C; exec 3<&0 4>"$part";
    ssh -F /dev/null -anxT -i key -o IdentitiesOnly=yes -o IdentityAgent=none -o BatchMode=yes
        -o PreferredAuthentications=publickey -o StrictHostKeyChecking=yes -o HostKeyAlias=source
        -o UserKnownHostsFile=known -o GlobalKnownHostsFile=/dev/null -o LogLevel=ERROR
        -o ConnectTimeout=15 -o ServerAliveInterval=15 -l "$user" -p "$port" -- "$host" false |
    head -c "$limit" | {
        until [ "$line" = "$source_marker" ]; do receive line; done; cd /; clean; reply started;
        while receive size <&3; [ "$size" -gt 0 ]; do head -c "$size" >&4 && reply written || exit; done;
        sync "$part" && sum=$(sha256sum <"$part") && reply "${sum%% *}";
    };
"""


class SingleUseKeyCopier(SshHostToHostCopier):
    """Copies files directly between the hosts in `WARRENER_STAGE_DIRECT`.

    Each entry of `allowed` is `host`, or `host/path` to give the path of the host's authorized keys file.
    """

    def __init__(self, hosts: SshConnectionPool, allowed: Sequence[str]) -> None:
        super().__init__(hosts, allowed)
        named = (text.partition("/") for text in allowed)
        self._keys = {host.lower(): f"/{path}" if path else _DEFAULT_AUTHORIZED_KEYS for host, _, path in named}
        self._semaphores: dict[SshHost, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_MAX_CONCURRENT_COPIES)
        )
        self._failed: dict[tuple[SshHost, SshHost], tuple[float, str]] = {}
        """For each (destination, source) pair whose login failed: when its cooldown ends, and the error."""

    def can_copy(self, source: SshLocation, to: SshLocation) -> bool:
        return source.ssh_host != to.ssh_host and all(end.host_name.lower() in self._keys for end in (source, to))

    async def copy(self, source: SshLocation, to: SshLocation, size_bytes: int, sha256: str) -> None:
        async with self._semaphores[to.ssh_host]:
            until_s, reason = self._failed.get((to.ssh_host, source.ssh_host), (0.0, ""))
            if time.monotonic() < until_s:
                raise UnavailableError(reason)
            async with open_script_session(self.hosts, to.ssh_host, _FETCH_SCRIPT) as destination_session:
                await destination_session.send_values(
                    to.path, size_bytes + MAX_BANNER_BYTES, *await self._get_login_details(source.ssh_host)
                )
                try:
                    await self._log_in(destination_session, source, to.ssh_host)
                except UnavailableError as error:
                    self._failed[to.ssh_host, source.ssh_host] = time.monotonic() + _LOGIN_COOLDOWN_S, str(error)
                    raise
                arrived = await _fetch_chunks(destination_session, size_bytes)
        if arrived != sha256:
            raise UnavailableError(f"the file has arrived with the sha256 {arrived}, but {sha256} was expected")

    async def _get_login_details(self, host: SshHost) -> Sequence[object]:
        """Return the user, host name and port with which the worker logs in to a host, and the keys that it trusts."""
        destination = await self.hosts.resolve(host)
        if not (keys := await destination.list_host_keys()):
            raise UnavailableError(f"known_hosts has no plain host key for {host[0]}")
        return *map(destination.get, ("user", "hostname", "port")), ",".join(f"source {key}" for key in keys)

    async def _find_address(self, host: SshHost) -> str:
        """Return the address at which the worker reaches a host, or an empty string if that is unknown."""
        destination = await self.hosts.resolve(host)
        try:
            return "" if destination.proxy else (await resolve_host(destination.get("hostname"), 0))[0]
        except OSError:
            return ""

    async def _log_in(self, destination_session: SshScriptSession, source: SshLocation, to: SshHost) -> None:
        """Let the destination host log in to the source host, with a key that is authorized only during that login."""
        key = (await destination_session.expect_reply("ssh-ed25519 [A-Za-z0-9+/]{68}"))[0]
        addresses = (await destination_session.expect_reply(".*"))[0].split()
        reached = await self._find_address(to)
        async with open_script_session(self.hosts, source.ssh_host, _AUTHORIZE_SCRIPT) as source_session:
            options = _build_from_option(addresses, reached) + _build_command_option(source.path, source_session.marker)
            await source_session.send_values(self._keys[source.host_name.lower()], _KEY_TTL_S, options, key)
            await source_session.expect_reply("authorized")
            await destination_session.send_values(source_session.marker)
            await destination_session.expect_reply("started", timeout_s=_KEY_TTL_S)


def _build_from_option(addresses: Sequence[str], reached: str) -> str:
    """Return the `from=` option that restricts a key to a host's addresses.

    The option is omitted if the worker reaches the host at another address. The host is then behind NAT, and its
    outgoing address is unknown.
    """
    plain = sorted({address for address in addresses if re.fullmatch("[0-9a-f.:]{2,45}", address)})
    return f'from="{",".join(plain)}",' if reached in plain else ""


def _build_command_option(path: str, marker: str) -> str:
    """Return the `command=` option that restricts a key to printing one file.

    The marker separates the file from any login output, and base64 keeps the shell from interpreting the path.
    """
    return f'command="echo; echo {marker}; echo {b64encode(path.encode()).decode()} | base64 -d | xargs -0 cat"'


async def _fetch_chunks(destination_session: SshScriptSession, size_bytes: int) -> str:
    """Tell the destination host to fetch the file chunk by chunk, and return the SHA-256 checksum of its copy.

    The worker requests each chunk, so that the copy stops if the worker dies.
    """
    for at in range(0, size_bytes, _CHUNK_BYTES):
        await destination_session.send_values(min(_CHUNK_BYTES, size_bytes - at))
        await destination_session.expect_reply("written")
    await destination_session.send_values(0)
    return (await destination_session.expect_reply("[0-9a-f]{64}", timeout_s=CHECKSUM_TIMEOUT_S))[0]
