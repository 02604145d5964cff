"""Tests of the warnings about lines that a replay of a workflow function may not repeat."""

from __future__ import annotations

import shutil
import subprocess
import time
from pathlib import Path

from warrener import task
from warrener.packaging.user_code import list_replay_warnings


@task
def tidy_in_task() -> None:
    shutil.rmtree("out")


def tidy(depth: int) -> None:
    shutil.rmtree("out")
    tidy(depth - 1)


def flow() -> None:
    tidy(1)
    tidy_in_task()
    subprocess.run("true", check=True)
    print(time.time(), *Path("data").iterdir())  # noqa: T201


def list_named_calls(*, with_effects: bool) -> list[str]:
    return [warning.split()[1] for warning in list_replay_warnings(flow, with_effects=with_effects)]


def test_clocks_are_always_named() -> None:
    assert list_named_calls(with_effects=False) == ["time.time()"]


def test_effects_of_the_function_and_its_helpers_are_named_but_not_those_of_tasks() -> None:
    expected = ["shutil.rmtree()", "subprocess.run()", "Path('data').iterdir()", "time.time()"]
    assert list_named_calls(with_effects=True) == expected
