"""The beginning of a channel, with a real Python on the other side of two pipes."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from tests.support.waiting import until
from warrener.core.errors import Unavailable
from warrener.targets.remote.bootstrap import START, packed
from warrener.targets.remote.channel import Channel


@pytest.mark.parametrize(
    ("before", "says"), [("", "Not a directory"), ("import sys; sys.version_info = (3, 9)", "and it is 3.9")]
)
async def test_a_host_hears_us_out_before_it_says_why_it_cannot(before: str, says: str, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    there = await asyncio.create_subprocess_exec(sys.executable, "-c", before + START, stdin=PIPE, stdout=PIPE)
    assert there.stdout is not None
    assert there.stdin is not None
    said = {"root": str(tmp_path / "file" / "x"), "more than a pipe holds": "x" * 200_000}
    with pytest.raises(Unavailable, match=says):
        await Channel(there.stdout, there.stdin, lambda: None).begin(said)
    await there.stdin.drain()  # raises if a part was not read
    await there.communicate()


@pytest.mark.parametrize("program", ["targets.remote.serve", "targets.remote.survey", "housekeeping.cleaner"])
def test_a_program_needs_nothing_but_python_and_what_travels_with_it(program: str, tmp_path: Path) -> None:
    subprocess.run(["tar", "x"], input=packed().tar, cwd=tmp_path, check=True, capture_output=True)
    subprocess.run([sys.executable, "-E", "-S", "-c", f"import warrener.{program}"], cwd=tmp_path, check=True)


WAITS = """
import asyncio, sys
from warrener.targets.remote.rpc_server import answer_by
class Served:
    waiting = set()
    async def look(self, name):
        self.waiting.add(name)
        try:
            await asyncio.Future()
        finally:
            self.waiting.remove(name)
    forget = look
    async def names(self):
        return sorted(self.waiting)
def main(said):
    answer_by(Served())
"""


async def test_a_look_that_nobody_waits_for_ends_there_and_a_change_goes_on(tmp_path: Path) -> None:
    there = await asyncio.create_subprocess_exec(sys.executable, "-c", WAITS + START, stdin=PIPE, stdout=PIPE)
    channel = Channel(there.stdout, there.stdin, there.stdin.close)
    await channel.begin({"root": str(tmp_path), "program": "__main__"})
    asking = [asyncio.create_task(channel.ask(do, name=do)) for do in ("forget", "look")]
    await until(lambda: channel.ask("names"), lambda names: names == ["forget", "look"])
    for one in asking:
        one.cancel()
    await until(lambda: channel.ask("names"), lambda names: names == ["forget"])
    channel.close()
    await there.communicate()
