"""Whole runs whose data stays behind SSH. Set `TEST_DATA_BYTES` to try a larger file."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until
from warrener.config.state_directory import read_record

pytestmark = pytest.mark.slow

MB = 1_000_000
DATA_BYTES = int(os.environ.get("TEST_DATA_BYTES", 20 * MB))


class Laptop:
    """A project whose SSH host is behind a proxy that counts bytes."""

    def __init__(self, directory: Path, sshd: SshServer, proxy: FaultyProxy) -> None:
        known = shutil.copytree(sshd.client, directory / "ssh") / "known_hosts"
        known.write_text(known.read_text().replace(f":{sshd.port} ", f":{proxy.port} "))
        self.proxy, self.project, self.root = proxy, directory / "project", directory / "there"
        self.project.mkdir()
        self.target, self._ran = f"--target=ssh://127.0.0.1:{proxy.port}{self.root}", directory / "ran"
        self._terminal = Terminal.create(
            self.project, WARRENER_SSH=str(known.parent), WARRENER_TARGET_PYTHON=sys.executable
        )

    async def call(self, *args: str, succeeds: bool = True, **env: str) -> str:
        done = await asyncio.to_thread(self._terminal.run, *args, **env)
        print(*args, self.proxy.forwarded_bytes, f"\n{done.stdout}{done.stderr}")  # noqa: T201
        assert (done.returncode == 0) == succeeds
        return done.stdout + done.stderr

    async def run(self, tasks: dict[str, dict[str, object]], *args: str) -> list[str]:
        """Run a workflow that publishes `result`, and return the tasks whose commands were executed."""
        logged = {
            name: task | ({"shell": f"echo {name} >> {self._ran}; {task['shell']}"} if "shell" in task else {})
            for name, task in tasks.items()
        }
        (self.project / "w.yaml").write_text(json.dumps({"workflow": "w", "publish": ["result"], "tasks": logged}))
        self._ran.write_text("")
        await self.call("run", "w.yaml", *args)
        return sorted(self._ran.read_text().split())

    @property
    def result(self) -> str:
        return (self.project / "results/result").read_text().strip()

    async def kill_server(self) -> None:
        if record := read_record(self.project / "state"):
            with suppress(ProcessLookupError):
                os.kill(record.pid, signal.SIGKILL)
        await wait_until(lambda: read_record(self.project / "state") is None)


@pytest.fixture
async def laptop(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Laptop]:
    async with FaultyProxy(sshd.port) as proxy:
        laptop = Laptop(tmp_path, sshd, proxy)
        yield laptop
        await laptop.kill_server()


async def test_large_file_stays_through_cache_hits_and_is_recomputed_after_a_purge(laptop: Laptop) -> None:
    tasks = {
        "make": {
            "shell": f"head -c {DATA_BYTES} /dev/zero > big; head -c {MB} big > part",
            "outputs": ["big", "part"],
        },
        "count": {"shell": "cat big | wc -c > result", "inputs": ["big"], "outputs": ["result"]},
    }
    assert await laptop.run(tasks, laptop.target) == ["count", "make"]
    assert laptop.result == str(DATA_BYTES)
    await laptop.kill_server()
    assert await laptop.run(tasks) == []
    assert laptop.proxy.forwarded_bytes < MB

    await laptop.kill_server()
    await laptop.call("runs", "download", "last", "part")
    assert (laptop.project / "part").stat().st_size == MB
    shutil.rmtree(laptop.root / "store")
    assert "big" in await laptop.call("runs", "download", "last", "big", succeeds=False)
    tasks["count"]["shell"] += " # edited"
    assert await laptop.run(tasks, laptop.target) == ["count", "make"]


async def test_maps_temporary_outputs_and_files_of_the_cluster(laptop: Laptop, tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    for name in ("a.in", "b.in", "reference"):
        (data / name).write_bytes(os.urandom(MB))
    tasks = {
        "get": {"stage": [{"from": f"sftp://127.0.0.1:{laptop.proxy.port}{data}/reference", "to": "reference"}]},
        "join": {
            "for_each": f"{data}/{{name}}.in", "inputs": [f"{data}/{{{{ name }}}}.in", "reference"],
            "outputs": ["joined/{{ name }}"], "temporary": True, "shell": "cat {{ inputs }} > {{ outputs }}",
        },
        "size": {
            "for_each": "joined/{file}", "inputs": ["joined/{{ file }}"], "outputs": ["sizes/{{ file }}"],
            "shell": "wc -c < {{ inputs }} > {{ outputs }}",
        },
        "all": {"inputs": ["sizes/*"], "outputs": ["result"], "shell": "cat sizes/* > result", "target": "local"},
    }  # fmt: skip
    assert await laptop.run(tasks, laptop.target) == ["all", "join", "join", "size", "size"]
    (data / "a.in").write_bytes(b"")
    assert await laptop.run(tasks, laptop.target) == ["all", "join", "size"]
    tasks["size"]["shell"] += " # edited"
    assert await laptop.run(tasks, laptop.target) == ["join", "join", "size", "size"]
    assert laptop.result.split() == [str(MB), str(2 * MB)]
    assert laptop.proxy.forwarded_bytes < MB
    assert [path.name for path in laptop.root.glob("store/*/??/*-*")] == []  # No temporary output is left.
    assert "changed" not in await laptop.call("rerun", "last", "--from", "all", "--watch")
    (data / "c.in").write_bytes(b"")
    await laptop.call("rerun", "last", "--from", "all", "--watch")
    assert laptop.result.split() == [str(MB), str(2 * MB), str(MB)]
