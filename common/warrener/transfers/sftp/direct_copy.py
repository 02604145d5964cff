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

from warrener.core.errors import Unavailable
from warrener.ssh.connections import Host, SshHosts
from warrener.ssh.script_session import NOISE_BYTES, SUM_WITHIN_S, Dialogue, dialogue
from warrener.transfers.sftp.locations import SftpPlace

_USUAL_KEYS: Final = ".ssh/authorized_keys"
_KEY_S: Final = 120
"""How long a throw-away key is good for, by the clock of the source."""
_REST_S: Final = 600.0
"""How long two hosts are left alone after a login between them has failed, for many hosts ban those who try."""
_AT_ONCE: Final = 2
"""So many files go to a host at a time: each takes one of the ten sessions of sshd."""
_PIECE_BYTES: Final = 64 * 1024 * 1024

# `rewrite` takes a lock, and replaces the file in one step: without our own line and expired ones, and with its
# argument. That goes first, because the last line may lack its line break. `cmp` notices editors that take no lock.
_ADMIT: Final = r"""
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
_FETCH: Final = """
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


class DirectCopies:
    """Copies between the hosts of WARRENER_STAGE_DIRECT: `host`, or `host/path` with its file of authorized keys."""

    def __init__(self, hosts: SshHosts, allowed: Sequence[str]) -> None:
        self._hosts = hosts
        named = (text.partition("/") for text in allowed)
        self._keys = {host.lower(): f"/{path}" if path else _USUAL_KEYS for host, _, path in named}
        self._turns: dict[Host, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(_AT_ONCE))
        self._failed: dict[tuple[Host, Host], tuple[float, str]] = {}
        """Until when no login is tried from one host at another one, and why."""

    def allows(self, source: SftpPlace, to: SftpPlace) -> bool:
        return source.on != to.on and source.named in self._keys and to.named in self._keys

    async def copy(self, source: SftpPlace, to: SftpPlace, size_bytes: int, sha256: str) -> None:
        """Let a host fetch a file and check it; raises Unavailable, and then a part of the file may be there."""
        async with self._turns[to.on]:
            until_s, reason = self._failed.get((to.on, source.on), (0.0, ""))
            if time.monotonic() < until_s:
                raise Unavailable(reason)
            async with dialogue(self._hosts, to.on, _FETCH) as fetching:
                await fetching.tell(to.path, size_bytes + NOISE_BYTES, *await self._way_to(source.on))
                try:
                    await self._log_in(fetching, source, to.on)
                except Unavailable as error:
                    self._failed[to.on, source.on] = time.monotonic() + _REST_S, str(error)
                    raise
                arrived = await _fetched(fetching, size_bytes)
        if arrived != sha256:
            raise Unavailable(f"the file has arrived with the sha256 {arrived}, but {sha256} was expected")

    async def _way_to(self, host: Host) -> Sequence[object]:
        """Return the user, name, port and host key of our own connection to a host."""
        connection = await self._hosts.connection(host)
        key = connection.get_server_host_key()
        if key is None:
            raise Unavailable(f"{host[0]} has shown no host key")
        known = f"{key.get_algorithm()} {b64encode(key.public_data).decode()}"
        return *map(connection.get_extra_info, ("username", "host", "port")), known

    async def _log_in(self, fetching: Dialogue, source: SftpPlace, to: Host) -> None:
        """Admit the key of the destination for as long as its login takes."""
        key = (await fetching.answer("ssh-ed25519 [A-Za-z0-9+/]{68}"))[0]
        addresses = (await fetching.answer(".*"))[0].split()
        reached = (await self._hosts.connection(to)).get_extra_info("peername") or ("",)
        async with dialogue(self._hosts, source.on, _ADMIT) as admitting:
            options = _from(addresses, reached[0]) + _command(source.path, admitting.mark)
            await admitting.tell(self._keys[source.named], _KEY_S, options, key)
            await admitting.answer("admitted")
            await fetching.tell(admitting.mark)
            await fetching.answer("begun", within_s=_KEY_S)


def _from(addresses: Sequence[str], reached: str) -> str:
    """Bind a key to the addresses of a host. If we reach it at another one, they are translated, and so unknown."""
    plain = sorted({address for address in addresses if re.fullmatch("[0-9a-f.:]{2,45}", address)})
    return f'from="{",".join(plain)}",' if reached in plain else ""


def _command(path: str, mark: str) -> str:
    """Bind a key to printing one file. The mark ends the noise, and base64 keeps the name from the shell."""
    return f'command="echo; echo {mark}; echo {b64encode(path.encode()).decode()} | base64 -d | xargs -0 cat"'


async def _fetched(fetching: Dialogue, size_bytes: int) -> str:
    """Ask for piece after piece, so that a copy ends with its worker; return the checksum at the destination."""
    for at in range(0, size_bytes, _PIECE_BYTES):
        await fetching.tell(min(_PIECE_BYTES, size_bytes - at))
        await fetching.answer("written")
    await fetching.tell(0)
    return (await fetching.answer("[0-9a-f]{64}", within_s=SUM_WITHIN_S))[0]
