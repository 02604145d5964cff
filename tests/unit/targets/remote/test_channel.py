"""The beginning of a channel, with a real Python on the other side of two pipes."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from warrener.errors import Unavailable
from warrener.targets.remote.channel import Channel
from warrener.targets.remote.packing import START, packed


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
