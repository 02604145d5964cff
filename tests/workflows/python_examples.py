"""Python workflows for the tests.

This is a top-level module, because the code package of a module in `tests` would contain all of the tests.

mypy checks this module, which shows that natural code is accepted. It reports a `type: ignore` that is not needed, so
`check_types` also shows which mistakes are rejected.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any, Literal, assert_type

from pydantic import BaseModel, field_validator

from warrener import Dataset, File, shell, task, workflow


class Mode(Enum):
    FAST = "fast"
    EXACT = "exact"


@dataclass
class Window:
    start: date
    days: list[int] = field(default_factory=lambda: [1, 2])


class Site(BaseModel):
    name: str

    @field_validator("name")
    @classmethod
    def _capitalize(cls, name: str) -> str:
        return name.upper()


@task
def echo(value: Any) -> Any:
    return value


@task
def add(a: int, b: int = 1) -> int:
    return a + b


@task
def total(*numbers: int) -> int:
    return sum(numbers)


@task(retries=2, timeout=timedelta(minutes=1))
async def count_to(n: int, /) -> list[int]:
    await asyncio.sleep(0)
    return [*range(n)]


@task
def is_positive(n: int) -> bool:
    return n > 0


@task
def fail(message: str) -> int:
    raise ValueError(message)


@task
def read(paths: list[Path]) -> list[str]:
    return [path.read_text() for path in paths]


@task
def write(text: str) -> Path:
    (path := Path("written.txt")).write_text(text)
    return path


@task
def make_table(rows: int) -> dict[str, Any]:
    return {"rows": [f"row {n:040}" for n in range(rows)], "window": Window(date(2026, 1, 1))}


@workflow
def add_two(n: int) -> int:
    return add(add(n))


@workflow
def typed_parameters(  # noqa: PLR0917
    day: date,
    moment: datetime,
    window: Window,
    site: Site,
    path: Path,
    mode: Mode = Mode.FAST,
    rate: float = 1,
    level: Literal[1, 2] = 2,
    days: tuple[date, ...] = (),
    note: str | None = None,
) -> list[Any]:
    values = [day, moment, window, site, path, mode, rate, level, days, note, site.name, window.days[1]]
    text = shell(
        'printf \'"%s"\' {day}/{day:%y}/{moment}/{rate}/{mode}/{site.name} > "$WARRENER_OUTPUT"',
        day=day,
        moment=moment,
        rate=rate,
        mode=mode,
        site=site,
    )
    return [echo(values), text, day]


@workflow
def graph(n: int) -> dict[str, Any]:
    numbers = add.options(max_parallel=2).map(add.submit_map(count_to(n), b=10))  # type: ignore[arg-type]
    table = make_table(3_000)
    return {
        "numbers": numbers,
        "total": total(numbers[0], numbers[-1], add_two(n)),
        "parts": echo((table["rows"][2_999], table["window"].start)),
        "branch": {"inner": fail("inner") if is_positive(0) else n} if is_positive(n) else fail("outer"),
        "constant": echo("{{ params.n }} {% if %}"),
    }


@workflow
def failing_branch() -> Any:
    return echo(fail("chosen") if is_positive(1) else None)


@workflow
def commands(words: list[str]) -> tuple[list[str], list[str]]:
    first = shell.map("echo {item} > {outputs}", words, outputs="words/{item}.txt")
    second = shell.map("tr a-z A-Z < {item} > {outputs}", first, outputs="{item}.upper")
    suffix = write("from python\n")
    merged = shell("cat {inputs} {suffix} > {out}", inputs=second, suffix=suffix, outputs={"out": "all.txt"})
    return read([merged["out"]]), read(first)


@task(awaits=[File("incoming/{day}.csv", stable="1m"), Dataset("rates/{day}")], produces="sales/{day}")
def load(day: date) -> None:
    """Load the sales of a day."""


@workflow(schedule="0 2 * * *", zone="Europe/Berlin", logical_date="day", concurrency=1, defaults={"retries": 3})
def daily_sales(day: date) -> None:
    load(day)


def check_types() -> None:
    assert_type(add(1), int)
    assert_type(add.options(retries=1, needs=[add.submit(1)])(1, b=2), int)
    assert_type(add.map(range(3), b=2), list[int])
    assert_type(add_two.run(n=1), int)
    assert_type(count_to.submit(3).result(), list[int])
    add("one")  # type: ignore[arg-type]
    add(1, c=2)  # type: ignore[call-arg]
    count_to.submit("three")  # type: ignore[arg-type]
    add_two.run(m=1)  # type: ignore[call-arg]
    add.options(retries="2")  # type: ignore[arg-type]
    task(retry=2)  # type: ignore[call-overload]
    workflow(schedule=2)  # type: ignore[call-overload]
