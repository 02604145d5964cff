"""A task that keeps the values of its own import cannot use one that differs between imports."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import NoReturn

import pytest

from warrener.sdk.task_process.changing_variables import block_changing_variables

HEADER = """
import os, random, time, uuid
from datetime import datetime
from pathlib import Path
import own_settings
from own_settings import STAMP as IMPORTED, pick_device, stamp
"""
SETTINGS = """
import time
def stamp(): return time.strftime("%H%M%S")
def pick_device():
    print(time.time(), "looking for a GPU")
    return "cpu"
STAMP = stamp()
"""
Load = Callable[[str], ModuleType]


class RefusedError(BaseException):
    pass


def refuse(message: str) -> NoReturn:
    raise RefusedError(message)


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    def import_flow(source: str) -> ModuleType:
        (tmp_path / "own_settings.py").write_text(SETTINGS)
        (tmp_path / "own_flow.py").write_text(HEADER + source)
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module("own_flow")

    yield import_flow
    del sys.modules["own_flow"], sys.modules["own_settings"]


@pytest.mark.parametrize(("source", "is_blocked"), [
    ("X = uuid.uuid4().hex", True),
    ("X: str = f'{datetime.now():%H%M}'", True),
    ("X = random.randrange(100)", True),
    ("X = Path('out', stamp())", True),
    ("X = Path(__file__).parent / IMPORTED", True),
    ("X = own_settings.STAMP", True),
    ("X = {}\nif os.name:\n    X.update(started=time.time())", True),
    ("START = datetime.now()\nX = START.second", True),
    ("X = os.environ.get('DEVICE', 'cpu')", False),
    ("X = Path(__file__).parent", False),
    ("X = pick_device()", False),
    ("X = random.Random(time.time())", False),
    ("CONFIG = {'device': 'cpu', 'started': time.time()}\nX = CONFIG['device']", False),
    ("X = 1\nif __name__ == '__main__':\n    X = time.time()", False),
])  # fmt: skip
def test_only_a_value_from_a_clock_or_a_random_source_is_blocked(load: Load, source: str, is_blocked: bool) -> None:
    load(source)
    assert bool(block_changing_variables(["own_flow:X"], (), refuse)) == is_blocked


@pytest.mark.parametrize("use", ["f'{X}'", "Path('a') / X", "X + 'a'", "'a' + X", "X.upper()", "isinstance(X, str)"])
def test_task_stops_only_when_it_uses_the_value(load: Load, use: str) -> None:
    module = load("X = stamp()")
    block_changing_variables(["own_flow:X"], (), refuse)
    with pytest.raises(RefusedError, match=r"another value of X, .* pass the value as an argument, or compute it in"):
        eval(use, vars(module))


def test_default_stops_the_call_at_once_if_its_code_can_reach_it(load: Load) -> None:
    load("def save(since=time.time()): pass")
    names = ["own_flow:save.__defaults__"]
    assert block_changing_variables(names, names, refuse) == []
    with pytest.raises(RefusedError, match=r"save\.__defaults__"):
        block_changing_variables(names, (), refuse)
