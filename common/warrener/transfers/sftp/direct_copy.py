"""Direct copies: one SSH host fetches a file from another one, with a throw-away key.

1. The destination makes a key. Its secret half never leaves that host.
2. The source admits the key by a line among its authorized keys. The line allows one command, which prints the file.
3. The destination logs in. It accepts only the host key that the worker has verified.
4. Line and key are removed at once, for only the login needs them. Then the file travels, piece by piece.

The script that adds the line also removes it: when its input ends, or when the line expires. So the death of a worker
leaves nothing. After a crash of the source itself the line expires, and the next copy from there removes it.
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
from warrener.ssh.connections import SshConnectionPool, SshHost
from warrener.ssh.script_session import CHECKSUM_TIMEOUT_S, MAX_BANNER_BYTES, ScriptSession, open_script_session
from warrener.transfers.sftp.locations import SftpLocation

_DEFAULT_AUTHORIZED_KEYS: Final = ".ssh/authorized_keys"
_KEY_TTL_S: Final = 120
"""How long a throw-away key is good for, by the clock of the source."""
_LOGIN_COOLDOWN_S: Final = 600.0
"""How long two hosts are left alone after a login between them has failed, for many hosts ban those who try."""
_MAX_CONCURRENT_COPIES: Final = 2
"""So many files go to a host at a time: each takes one of the ten sessions of sshd."""
_CHUNK_BYTES: Final = 64 * 1024 * 1024

# `rewrite` takes a lock, and replaces the file in one step: without our own line and expired ones, and with its
# argument. That goes first, because the last line may lack its line break. `cmp` notices editors that take no lock.
_AUTHORIZE_SCRIPT: Final = r"""
    hear keys seconds options key;
    cd && keys=$(realpath -e "$keys") || exit; new=$keys.$mark; unset TZ;
    ours="^restrict,.* warrener-copy-";
    rewrite() (
        flock -w 30 9 || fail "$keys is locked";
        now=$(date +%s); gone="/$ours[0-9]*-$mark\$/d";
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
    end=$(($(date +%s) + seconds));
    rewrite "restrict,expiry-time=\"$(date -d "@$end" +%Y%m%d%H%M%S)\",$options $key warrener-copy-$end-$mark" || exit;
    say admitted; timeout "$seconds" cat;
"""
_FETCH_SCRIPT: Final = """
    hear part most user host port known;
    own=$(mktemp -d) && cd "$own" || exit; clean() { rm -rf "$own"; }; trap clean EXIT;
    echo "source $known" >known && ssh-keygen -q -t ed25519 -N "" -C "" -f key </dev/null || exit;
    say "$(cat key.pub)"; set -- $SSH_CONNECTION; say "$3" $(hostname -I 2>/dev/null); hear admitted;
    rm -f "$part"; umask 077; set -C; exec 3<&0 4>"$part";
    ssh -F /dev/null -anxT -i key -o IdentitiesOnly=yes -o IdentityAgent=none -o BatchMode=yes
        -o PreferredAuthentications=publickey -o StrictHostKeyChecking=yes -o HostKeyAlias=source
        -o UserKnownHostsFile=known -o GlobalKnownHostsFile=/dev/null -o LogLevel=ERROR
        -o ConnectTimeout=15 -o ServerAliveInterval=15 -l "$user" -p "$port" -- "$host" false |
    head -c "$most" | {
        until [ "$line" = "$admitted" ]; do hear line; done; cd /; clean; say begun;
        while hear size <&3; [ "$size" -gt 0 ]; do head -c "$size" >&4 && say written || exit; done;
        sync "$part" && sum=$(sha256sum <"$part") && say "${sum%% *}";
    };
"""


class DirectCopier:
    """Copies between the hosts of WARRENER_STAGE_DIRECT: `host`, or `host/path` with its file of authorized keys."""

    def __init__(self, hosts: SshConnectionPool, allowed: Sequence[str]) -> None:
        self._hosts = hosts
        named = (text.partition("/") for text in allowed)
        self._keys = {host.lower(): f"/{path}" if path else _DEFAULT_AUTHORIZED_KEYS for host, _, path in named}
        self._semaphores: dict[SshHost, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_MAX_CONCURRENT_COPIES)
        )
        self._failed: dict[tuple[SshHost, SshHost], tuple[float, str]] = {}
        """Until when no login is tried from one host at another one, and why."""

    def can_copy(self, source: SftpLocation, to: SftpLocation) -> bool:
        return source.ssh_host != to.ssh_host and source.host_name in self._keys and to.host_name in self._keys

    async def copy(self, source: SftpLocation, to: SftpLocation, size_bytes: int, sha256: str) -> None:
        """Let a host fetch a file and check it; raises Unavailable, and then a part of the file may be there."""
        async with self._semaphores[to.ssh_host]:
            until_s, reason = self._failed.get((to.ssh_host, source.ssh_host), (0.0, ""))
            if time.monotonic() < until_s:
                raise UnavailableError(reason)
            async with open_script_session(self._hosts, to.ssh_host, _FETCH_SCRIPT) as destination_session:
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
        """Return the user, name, port and host key of our own connection to a host."""
        connection = await self._hosts.get_connection(host)
        key = connection.get_server_host_key()
        if key is None:
            raise UnavailableError(f"{host[0]} has shown no host key")
        host_key = f"{key.get_algorithm()} {b64encode(key.public_data).decode()}"
        return *map(connection.get_extra_info, ("username", "host", "port")), host_key

    async def _log_in(self, destination_session: ScriptSession, source: SftpLocation, to: SshHost) -> None:
        """Admit the key of the destination for as long as its login takes."""
        key = (await destination_session.expect_reply("ssh-ed25519 [A-Za-z0-9+/]{68}"))[0]
        addresses = (await destination_session.expect_reply(".*"))[0].split()
        reached = (await self._hosts.get_connection(to)).get_extra_info("peername") or ("",)
        async with open_script_session(self._hosts, source.ssh_host, _AUTHORIZE_SCRIPT) as source_session:
            options = _build_from_option(addresses, reached[0]) + _build_command_option(
                source.path, source_session.marker
            )
            await source_session.send_values(self._keys[source.host_name], _KEY_TTL_S, options, key)
            await source_session.expect_reply("admitted")
            await destination_session.send_values(source_session.marker)
            await destination_session.expect_reply("begun", timeout_s=_KEY_TTL_S)


def _build_from_option(addresses: Sequence[str], reached: str) -> str:
    """Bind a key to the addresses of a host. If we reach it at another one, they are translated, and so unknown."""
    plain = sorted({address for address in addresses if re.fullmatch("[0-9a-f.:]{2,45}", address)})
    return f'from="{",".join(plain)}",' if reached in plain else ""


def _build_command_option(path: str, marker: str) -> str:
    """Bind a key to printing one file. The mark ends the noise, and base64 keeps the name from the shell."""
    return f'command="echo; echo {marker}; echo {b64encode(path.encode()).decode()} | base64 -d | xargs -0 cat"'


async def _fetch_chunks(destination_session: ScriptSession, size_bytes: int) -> str:
    """Ask for piece after piece, so that a copy ends with its worker; return the checksum at the destination."""
    for at in range(0, size_bytes, _CHUNK_BYTES):
        await destination_session.send_values(min(_CHUNK_BYTES, size_bytes - at))
        await destination_session.expect_reply("written")
    await destination_session.send_values(0)
    return (await destination_session.expect_reply("[0-9a-f]{64}", timeout_s=CHECKSUM_TIMEOUT_S))[0]
