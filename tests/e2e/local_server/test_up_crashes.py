"""A user function kills the `warrener up` process, and the next start recovers from the crash."""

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

from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.api.runs import RunDetailView
from warrener.core.errors import UnavailableError

pytestmark = pytest.mark.slow

APP = """\
import os
import threading
import time

from warrener import task


@task(worker="deadly")
def dies():
    if threading.current_thread() is not threading.main_thread():  # It is not isolated yet.
        os.kill(os.getppid(), 9)
    os._exit(3)


@task(worker="deadly")
def sleeps(seconds: float):
    with open("began", "a") as file:
        file.write(".")
    time.sleep(seconds)
    return "slept"
"""
WITHIN_S = 240.0


@dataclass
class UpTestbed:
    """A directory with an app, in which `warrener up` is started repeatedly."""

    directory: Path

    @cached_property
    def client(self) -> Client:
        return Client(f"unix:{self.directory / 'state/gateway.sock'}")

    @contextmanager
    def up(self) -> Iterator[subprocess.Popen[bytes]]:
        ours = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
        command = [Path(sys.executable).with_name("warrener"), "up", "--app", "deadly"]
        with (self.directory / "screen").open("wb") as screen:
            process = subprocess.Popen(
                command, cwd=self.directory, stdout=screen, stderr=subprocess.STDOUT,
                env=ours | {"WARRENER_STATE": str(self.directory / "state"), "WARRENER_LOAD_THROTTLE": "false"},
            )  # fmt: skip
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    @property
    def screen(self) -> str:
        return (self.directory / "screen").read_text()

    def until(self, process: subprocess.Popen[bytes], seen: Callable[[], bool]) -> bool:
        """Wait until `seen` returns true or the process exits. Return False if it exited."""

        def poll() -> str:
            if process.poll() is not None:
                return "ended"
            return "seen" if "Ctrl-C to stop" in self.screen and seen() else self.screen

        return (
            wait_until_sync(poll, ("ended", "seen").__contains__, ignore=UnavailableError, timeout_s=WITHIN_S) == "seen"
        )


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[UpTestbed]:
    (tmp_path / "deadly.py").write_text(APP)
    place = UpTestbed(tmp_path)
    yield place
    place.client.close()
    gc.collect()  # Collect now, while this test's filters still ignore unclosed sockets.


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # Refused connections leak sockets.
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_function_that_crashes_up_three_times_is_poison_and_other_tasks_succeed(testbed: UpTestbed) -> None:
    calls = {"dies": {"call": {"function": "deadly.dies"}}, "near": _sleeps(1.0), "next": _sleeps(0.0)}
    seen: list[RunDetailView] = []

    def is_over() -> bool:
        run = testbed.client.submit({"workflow": "w", "tasks": calls}, key="k")  # The key always yields the same run.
        seen[:] = [run.status()]
        return seen[0].finished_at is not None

    crashes = 0
    while True:
        with testbed.up() as process:
            if testbed.until(process, is_over):
                break
        crashes += 1
        assert crashes <= 3, testbed.screen
    assert "did not shut down cleanly" in testbed.screen
    assert "/dies" in testbed.screen
    ends = {task.name: (str(task.state), task.cause) for task in seen[0].tasks}
    assert ends == {"dies": ("failed", "poison"), "near": ("succeeded", None), "next": ("succeeded", None)}


def _sleeps(seconds: float) -> dict[str, object]:
    return {"call": {"function": "deadly.sleeps", "args": {"seconds": seconds}}}
