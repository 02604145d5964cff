"""Tests for loading the workers of a Python module with `--app`."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import InvalidSettingsError
from warrener.worker.functions.worker import load_apps

pytestmark = pytest.mark.slow

_TASK = 'import warrener\n@warrener.task(worker="{}")\ndef {}(): pass\n'


@pytest.fixture(autouse=True)
def _write_app_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "my_workers.py").write_text(_TASK.format("one", "a") + _TASK.format("two", "b"))
    (tmp_path / "my_empty.py").write_text("")
    (tmp_path / "my_broken.py").write_text("\n1 / 0\n")
    (tmp_path / "my_needy.py").write_text("import no_such_module_at_all\n")
    (tmp_path / "my_duplicate.py").write_text(_TASK.format("one", "a"))
    (tmp_path / "my_misnamed.py").write_text(_TASK.format("My App", "a"))
    (tmp_path / "my_exit.py").write_text("import os; os._exit(3)")
    (tmp_path / "my_more.py").write_text("from my_workers import a\n" + _TASK.format("one", "c"))


@pytest.mark.parametrize(
    ("named", "functions"),
    [
        (["my_workers"], {"one": ["one.a"], "two": ["two.b"]}),
        (["my_workers:two"], {"two": ["two.b"]}),
        (["my_workers:one", "my_more"], {"one": ["one.a", "one.c"]}),
    ],
)
def test_loads_all_workers_of_module_or_only_named_one(named: list[str], functions: dict[str, list[str]]) -> None:
    workers = load_apps(named)
    workers[0].code.version.kill()
    assert {worker.app: worker.functions for worker in workers} == functions


@pytest.mark.parametrize(
    ("named", "message"),
    [
        (["my_nothing"], "no module my_nothing"),
        (["my_empty"], r'@task\(worker="my_empty"\)'),
        (["my_workers:three"], 'no top-level function with @task.worker="three"'),
        (["my_broken"], r"ZeroDivisionError: division by zero \(my_broken.py:2\)"),
        (["my_needy"], "needs no_such_module_at_all"),
        (["my_misnamed"], "worker.*My App"),
        (["my_exit"], "cannot be imported: .* exit code 3"),
        (["my_workers.py"], "expected a module name"),
        (["my_workers", "my_duplicate"], "two functions are named one.a"),
    ],
)
def test_app_that_cannot_be_loaded_is_rejected_with_reason(named: list[str], message: str) -> None:
    with pytest.raises(InvalidSettingsError, match=message):
        load_apps(named)
