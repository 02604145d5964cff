"""What a function does to the process of `warrener up`, and how the next start deals with it."""

from __future__ import annotations

import gc
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import pytest

from tests.support.waiting import until_now
from warrener import Client
from warrener.api.runs import RunDetail
from warrener.core.errors import Unavailable

pytestmark = pytest.mark.slow

APP = """\
import os
import time

from warrener import Worker

worker = Worker("deadly")


@worker.function
def dies():
    os._exit(3)


@worker.function
def sleeps(seconds: float):
    with open("began", "a") as file:
        file.write(".")
    time.sleep(seconds)
    return "slept"
"""
WITHIN_S = 240.0


@dataclass
class Place:
    """A folder with an app, where `up` is started again and again."""

    folder: Path

    @cached_property
    def client(self) -> Client:
        return Client(f"unix:{self.folder / 'state/gateway.sock'}")

    @contextmanager
    def up(self) -> Iterator[subprocess.Popen[bytes]]:
        ours = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
        command = [Path(sys.executable).with_name("warrener"), "up", "--app", "deadly"]
        with (self.folder / "screen").open("wb") as screen:
            process = subprocess.Popen(
                command, cwd=self.folder, stdout=screen, stderr=subprocess.STDOUT,
                env=ours | {"WARRENER_STATE": str(self.folder / "state"), "WARRENER_HONOUR_LOAD": "false"},
            )  # fmt: skip
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    @property
    def screen(self) -> str:
        return (self.folder / "screen").read_text()

    def until(self, process: subprocess.Popen[bytes], seen: Callable[[], bool]) -> bool:
        """Wait until something is seen; tell whether the process lived to see it."""

        def look() -> str:
            if process.poll() is not None:
                return "ended"
            return "seen" if "Ctrl-C stops it" in self.screen and seen() else self.screen

        return until_now(look, ("ended", "seen").__contains__, despite=Unavailable, within_s=WITHIN_S) == "seen"


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Place]:
    (tmp_path / "deadly.py").write_text(APP)
    place = Place(tmp_path)
    yield place
    place.client.close()
    gc.collect()  # now, while this test may leave sockets open


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # sockets of connections refused
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_function_that_ends_up_three_times_is_poison_and_its_neighbours_succeed(place: Place) -> None:
    calls = {"dies": {"call": {"function": "deadly.dies"}}, "near": _sleeps(1.0), "next": _sleeps(0.0)}
    seen: list[RunDetail] = []

    def is_over() -> bool:
        run = place.client.submit({"workflow": "w", "tasks": calls}, key="k")  # the same one, however often
        seen[:] = [run.status()]
        return seen[0].finished_at is not None

    deaths = 0
    while True:
        with place.up() as process:
            if place.until(process, is_over):
                break
        deaths += 1
        assert deaths <= 3, place.screen
    assert "ended without a goodbye" in place.screen
    assert "/dies" in place.screen
    ends = {task.name: (str(task.state), task.cause) for task in seen[0].tasks}
    assert ends == {"dies": ("failed", "poison"), "near": ("succeeded", None), "next": ("succeeded", None)}


def _sleeps(seconds: float) -> dict[str, object]:
    return {"call": {"function": "deadly.sleeps", "args": {"seconds": seconds}}}
