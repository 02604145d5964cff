"""How fast files travel by SFTP, beside OpenSSH's own `sftp`, with a private sshd on this host."""

from __future__ import annotations

import asyncio
import os
import resource
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from tests.support.servers.sshd import SshServer
from warrener.core.ids import RunId
from warrener.fs.site import Site
from warrener.ssh.connections import SshHosts
from warrener.transfers.base import Folders, unseen
from warrener.transfers.directories import bring_folder
from warrener.transfers.factory import open_transfers
from warrener.transfers.local import RunFiles

_LARGE_BYTES: Final = 256 * 1024 * 1024
_PIECE_BYTES: Final = 1024 * 1024
_SMALL_BYTES: Final = 1_000


async def transfer(folder: Path, files: int) -> dict[str, Any]:
    """MB for a CPU second of one large file by SFTP, beside OpenSSH's sftp; and seconds for many small files."""
    server = SshServer(folder / "sshd")
    server.folder.mkdir()
    server.start()
    try:
        return await _measured(folder, server, files)
    finally:
        server.stop()


async def _measured(folder: Path, server: SshServer, files: int) -> dict[str, Any]:
    site, there = Site("bench", folder / "site"), folder / "there"
    run, host = site.run_folder(RunId("0" * 16)), f"127.0.0.1:{server.port}"
    for place in (run, there / "small"):
        place.mkdir(parents=True)
    piece = os.urandom(_PIECE_BYTES)
    with (there / "large").open("wb") as large:
        for _ in range(_LARGE_BYTES // _PIECE_BYTES):
            large.write(piece)
    for number in range(files):
        (there / "small" / f"{number:06}").write_bytes(piece[:_SMALL_BYTES])
    url, ours = f"sftp://{host}{there}", RunFiles(site.runs, run)
    async with open_transfers(site, sftp=[f"{host}{there}"], ssh=SshHosts(server.client))["sftp"] as sftp:
        assert isinstance(sftp, Folders)
        get = await _timed(lambda: sftp.fetch(f"{url}/large", run / "large", sha256=None))
        put = await _timed(lambda: sftp.deliver(run / "large", f"{url}/back"))
        own_get = await _timed(lambda: _openssh(server, f"get {there}/large {run}/own"))
        own_put = await _timed(lambda: _openssh(server, f"put {run}/own {there}/own"))
        told: dict[str, Any] = {"owner": "bench", "expect": lambda _: None, "along": unseen}
        small_in = await _timed(lambda: bring_folder(sftp, f"{url}/small/", ours, "small/", **told))
        small_out = await _timed(lambda: bring_folder(ours, "small/", sftp, f"{url}/new/", **told))
    mb = _LARGE_BYTES / 1e6
    return {
        "get_mb_per_cpu_s": round(mb / get[1]),
        "put_mb_per_cpu_s": round(mb / put[1]),
        "openssh_get_mb_per_cpu_s": round(mb / own_get[1]),
        "openssh_put_mb_per_cpu_s": round(mb / own_put[1]),
        "files": files,
        "files_in_s": round(small_in[0], 1),
        "files_in_cpu_s": round(small_in[1], 1),
        "files_out_s": round(small_out[0], 1),
        "files_out_cpu_s": round(small_out[1], 1),
    }


async def _timed(act: Callable[[], Awaitable[object]]) -> tuple[float, float]:
    """Return the seconds that something takes, and those of the CPU here and in programs that have ended meanwhile."""
    since_s, cpu_s = time.perf_counter(), _cpu_s()
    await act()
    return time.perf_counter() - since_s, _cpu_s() - cpu_s


def _cpu_s() -> float:
    used = (resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(one.ru_utime + one.ru_stime for one in used)


async def _openssh(server: SshServer, command: str) -> None:
    client = server.client
    process = await asyncio.create_subprocess_exec(
        "sftp", "-q", "-b", "-", "-P", str(server.port), "-i", str(client / "id_ed25519"), "-F", str(client / "config"),
        "-o", f"UserKnownHostsFile={client / 'known_hosts'}", "127.0.0.1",
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    await process.communicate(command.encode())
    if process.returncode:
        raise RuntimeError(f"sftp ended with {process.returncode}")
