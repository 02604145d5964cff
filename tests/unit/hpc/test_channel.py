"""Tests for the RPC channel to a remote host, using a real Python subprocess connected by pipes."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from asyncio.subprocess import PIPE
from pathlib import Path
from random import Random

import pytest

from tests.support.waiting import wait_until
from warrener.core.errors import UnavailableError
from warrener.model.ids import AttemptRef
from warrener.targets.base import JobHandle
from warrener_plugins.hpc.remote.bootstrap import BOOTSTRAP_SCRIPT, build_helper_archive
from warrener_plugins.hpc.remote.rpc_channel import RemoteHelperRpcChannel
from warrener_plugins.hpc.remote.target import RemoteTarget


@pytest.mark.parametrize(
    ("before", "description"), [("", "Not a directory"), ("import sys; sys.version_info = (3, 9)", "but it has 3.9")]
)
async def test_remote_reads_whole_handshake_before_reporting_error(
    before: str, description: str, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    remote = await asyncio.create_subprocess_exec(
        sys.executable, "-c", before + BOOTSTRAP_SCRIPT, stdin=PIPE, stdout=PIPE
    )
    assert remote.stdout is not None
    assert remote.stdin is not None
    text = {"root": str(tmp_path / "file" / "x"), "more than a pipe holds": "x" * 200_000}
    with pytest.raises(UnavailableError, match=description):
        await RemoteHelperRpcChannel(remote.stdout, remote.stdin, lambda: None).handshake(text)
    await remote.stdin.drain()  # This raises if the remote side did not read everything.
    await remote.communicate()


@pytest.mark.parametrize("module", ["target_server", "store_server", "environment_server", "diagnostics"])
def test_remote_module_needs_only_standard_library_and_helper_archive(module: str, tmp_path: Path) -> None:
    subprocess.run(["tar", "xz"], input=build_helper_archive().tar, cwd=tmp_path, check=True, capture_output=True)
    subprocess.run(
        [sys.executable, "-E", "-S", "-c", f"import warrener_plugins.hpc.remote.{module}"], cwd=tmp_path, check=True
    )


WAITS = """
import asyncio, sys
from warrener_plugins.hpc.remote.rpc_server import serve_rpc
class Served:
    waiting = set()
    async def poll(self, name):
        self.waiting.add(name)
        try:
            await asyncio.Future()
        finally:
            self.waiting.remove(name)
    clean_up = poll
    async def names(self):
        return sorted(self.waiting)
def main(options):
    serve_rpc(Served())
"""


@pytest.mark.slow
async def test_cancelling_call_stops_remote_poll_but_not_remote_cleanup(tmp_path: Path) -> None:
    remote = await asyncio.create_subprocess_exec(
        sys.executable, "-c", WAITS + BOOTSTRAP_SCRIPT, stdin=PIPE, stdout=PIPE
    )
    channel = RemoteHelperRpcChannel(remote.stdout, remote.stdin, remote.stdin.close)
    await channel.handshake({"root": str(tmp_path), "module": "__main__"})
    requester = [asyncio.create_task(channel.call(do, name=do)) for do in ("clean_up", "poll")]
    await wait_until(lambda: channel.call("names"), lambda names: names == ["clean_up", "poll"])
    for item in requester:
        item.cancel()
    await wait_until(lambda: channel.call("names"), lambda names: names == ["clean_up"])
    channel.close()
    await remote.communicate()


async def test_closed_target_stops_retrying_its_cleanups() -> None:
    async def connect():
        has_tried.set()
        raise UnavailableError("the host is down")

    has_tried = asyncio.Event()
    others = asyncio.all_tasks()
    target = RemoteTarget(connect, Random(0))
    caller = asyncio.create_task(target.clean_up(JobHandle(AttemptRef("a" * 16, 0, 1), "")))
    await has_tried.wait()
    caller.cancel()
    target.close()
    await wait_until(lambda: asyncio.all_tasks() <= others, timeout_s=10)
