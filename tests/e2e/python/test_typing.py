"""mypy and pyright accept the right uses of tasks and workflows, and reject the wrong ones."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """\
import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any, assert_type

from warrener import Future, approve, as_completed, current_run, now, shell, sleep, task, wait, workflow


@dataclass
class Release:
    version: str


@task
def add(a: int, b: int = 1) -> int:
    return a + b


@task(retries=2)
def repeat(text: str, times: int) -> str:
    return text * times


@task
async def count_to(n: int) -> list[int]:
    return [*range(n)]


@task(timeout="1m")
async def fetch(url: str) -> bytes:
    return url.encode()


@task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@workflow
def add_two(n: int) -> int:
    return add(add(n))


@workflow(schedule="0 2 * * *", defaults={"retries": 1})
def right(n: int) -> None:
    assert_type(add(1), int)
    assert_type(add.options(retries=1, needs=[add.submit(1)])(1, b=2), int)
    assert_type(add.submit(1), Future[int])
    assert_type(add.submit(1).result(), int)
    assert_type(add.submit(1).result(timeout="1h"), int)
    assert_type(add.submit(1).done(), bool)
    assert_type(wait(add.submit_map([1]), timeout=5).not_done, set[Future[int]])
    assert_type(add.map(range(3), b=2), list[int])
    assert_type(repeat.map(["a"], times=2), list[str])
    assert_type(add.submit_map([1])[0], Future[int])
    futures: list[Future[int]] = add.submit_map([1])
    futures += add.submit_map([2])
    assert_type([future.result() for future in as_completed(add.submit_map([1]))], list[int])
    assert_type(fetch.submit("url").result(), bytes)
    assert_type(add_two(1), int)
    assert_type(add_two.options(jobs=1).run(n=1), int)
    assert_type(add_two.submit(1), Future[int])
    assert_type(add_two.map([1]), list[int])

    assert_type(add(add.submit(1), b=add_two.submit(1)), int)
    assert_type(total([add.submit(1), 2]), int)
    assert_type(total(add.submit_map([1])), int)
    assert_type(add.map(add.submit_map([1])), list[int])
    assert_type(add.map(count_to.submit(3)), list[int])
    shell.map("cat {item}", shell.submit_map("echo > {outputs}", ["a"], outputs="{item}"), inputs=Path("x"))
    sleep("1h")
    assert_type(approve("Publish?"), bool)
    assert_type(approve("Publish?", fields={"threshold": float}), dict[str, Any] | None)
    assert_type(approve("Publish?", fields=Release), Release | None)
    current_run().state["approved"] = (approve("Publish?"), now().year)


@workflow(name="other")
async def fetch_all(urls: list[str]) -> list[bytes]:
    return await asyncio.gather(*(fetch(url) for url in urls))


@workflow
async def awaits() -> int:
    assert_type(await count_to(3), list[int])
    assert_type(await fetch.options(retries=1)("url"), bytes)
    assert_type(await count_to.map([1]), list[list[int]])
    assert_type(await asyncio.create_task(fetch("url")), bytes)
    assert_type(await fetch_all(["url"]), list[bytes])
    assert_type(await fetch_all.map([["url"]]), list[list[bytes]])
    assert_type(await add.submit(1), int)
    assert_type(add(1), int)
    await add(1)  # wrong
    await fetch(1)  # wrong
    await fetch_all("url")  # wrong
    return 1


assert_type(awaits.run(), int)
assert_type(asyncio.run(awaits.options(jobs=1)()), int)


@workflow
def wrong() -> None:
    add("one")  # wrong
    add(1, c=2)  # wrong
    add()  # wrong
    add(1).upper()  # wrong
    add.options(retries=1)("one")  # wrong
    add.submit("one")  # wrong
    add.submit(1).result().upper()  # wrong
    add.map(["one"])  # wrong
    add.map([1])[0].upper()  # wrong
    add.submit_map(["one"])  # wrong
    add.submit_map([1])[0].result().upper()  # wrong
    total(repeat.map(["a"], times=2))  # wrong
    count_to("three")  # wrong
    count_to(3).upper()  # wrong
    fetch.submit(1)  # wrong
    fetch.map([1])  # wrong
    add_two("one")  # wrong
    add_two.run(m=1)  # wrong
    add_two.submit("one")  # wrong
    add_two.map(["one"])  # wrong
    add.options(retries="2")  # wrong
    task(retry=2)  # wrong
    workflow(schedule=2)  # wrong
    sleep([1])  # wrong
"""


@pytest.mark.parametrize(
    "command", [("mypy", "--strict"), ("pyright", "--pythonpath", sys.executable)], ids=lambda command: command[0]
)
def test_checker_reports_exactly_the_wrong_lines(command: tuple[str, ...], tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    env = {"PYTHONPATH": str(Path(__file__).parents[3] / "common"), "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    done = subprocess.run(
        [sys.executable, "-m", *command, "program.py"], cwd=tmp_path, capture_output=True, text=True, check=False,
        env=os.environ | env,
    )  # fmt: skip
    lines = PROGRAM.splitlines()
    numbers = sorted({*map(int, re.findall(r"program\.py:(\d+)[:\d -]+error", done.stdout))})
    assert [lines[n - 1] for n in numbers] == [line for line in lines if line.endswith("# wrong")], (
        done.stdout + done.stderr
    )
