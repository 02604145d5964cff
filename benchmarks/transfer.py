"""The `transfer` benchmark: the speed of SFTP transfers compared with OpenSSH's `sftp`, against a local sshd."""

from __future__ import annotations

import asyncio
import os
import resource
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from tests.support.servers.sshd import SshServer
from tests.support.transfers import deliver_file, fetch_file, open_transfers
from warrener.core.ids import RunId
from warrener.files.transfers.base import DirectoryCapableTransfer
from warrener.fs.site_layout import SiteLayout
from warrener_services.data_staging.directory_copy import transfer_directory
from warrener_services.data_staging.transfers.file import DirectoryTransfer

_LARGE_BYTES: Final = 256 * 1024 * 1024
_PIECE_BYTES: Final = 1024 * 1024
_SMALL_BYTES: Final = 1_000


async def transfer(directory: Path, files: int) -> dict[str, Any]:
    """Measure SFTP: MB per CPU second for a large file, compared with OpenSSH, and seconds for many small files."""
    server = SshServer(directory / "sshd")
    server.directory.mkdir()
    server.start()
    try:
        return await _measure(directory, server, files)
    finally:
        server.stop()


async def _measure(directory: Path, server: SshServer, files: int) -> dict[str, Any]:
    site, remote_dir = SiteLayout("bench", directory / "site"), directory / "there"
    run, host = site.get_run_dir(RunId("0" * 16)), f"127.0.0.1:{server.port}"
    for place in (run, remote_dir / "small"):
        place.mkdir(parents=True)
    piece = os.urandom(_PIECE_BYTES)
    with (remote_dir / "large").open("wb") as large:
        for _ in range(_LARGE_BYTES // _PIECE_BYTES):
            large.write(piece)
    for number in range(files):
        (remote_dir / "small" / f"{number:06}").write_bytes(piece[:_SMALL_BYTES])
    url, ours = f"sftp://{host}{remote_dir}", DirectoryTransfer(site.runs_dir, run)
    async with open_transfers(site, stage_sftp=[f"{host}{remote_dir}"], ssh=server.client) as transfers:
        sftp = transfers.load("sftp")
        assert isinstance(sftp, DirectoryCapableTransfer)
        get = await _time(lambda: fetch_file(sftp, f"{url}/large", run / "large"))
        put = await _time(lambda: deliver_file(sftp, run / "large", f"{url}/back"))
        own_get = await _time(lambda: _run_openssh(server, f"get {remote_dir}/large {run}/own"))
        own_put = await _time(lambda: _run_openssh(server, f"put {run}/own {remote_dir}/own"))
        options: dict[str, Any] = {"owner": "bench", "expect": lambda _: None, "observer": lambda source: source}
        small_in = await _time(lambda: transfer_directory(sftp, f"{url}/small/", ours, "small/", **options))
        small_out = await _time(lambda: transfer_directory(ours, "small/", sftp, f"{url}/new/", **options))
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


async def _time(action: Callable[[], Awaitable[object]]) -> tuple[float, float]:
    """Return the wall time of an action, and the CPU time of this process and of the children that exited meanwhile."""
    since_s, cpu_s = time.perf_counter(), _get_cpu_s()
    await action()
    return time.perf_counter() - since_s, _get_cpu_s() - cpu_s


def _get_cpu_s() -> float:
    used = (resource.getrusage(name) for name in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(item.ru_utime + item.ru_stime for item in used)


async def _run_openssh(server: SshServer, command: str) -> None:
    client = server.client
    process = await asyncio.create_subprocess_exec(
        "sftp", "-q", "-b", "-", "-P", str(server.port), "-i", str(client / "id_ed25519"), "-F", str(client / "config"),
        "-o", f"UserKnownHostsFile={client / 'known_hosts'}", "127.0.0.1",
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    await process.communicate(command.encode())
    if process.returncode:
        raise RuntimeError(f"sftp exited with code {process.returncode}")
