"""Values of any size between function jobs, from the definition to the client, on a real server."""

from __future__ import annotations

import datetime as dt
import importlib.util
import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from tests.support.terminal import Terminal
from warrener.client.endpoints import return_values
from warrener.client.sync_client import Client, Run
from warrener.core.errors import InvalidWorkflowError, NotFoundError
from warrener.fs.site_layout import SiteLayout
from warrener.local.results import load_run_result
from warrener.model.ids import DEFAULT_PROJECT
from warrener.packaging.uploads import read_directory

SOURCE = """\
from dataclasses import dataclass
from datetime import date
from pathlib import Path

from warrener import shell, task, workflow

@dataclass
class Table:
    name: str
    rows: list

@task
def extract(sizes):
    return Table("sales", [(n, "x" * size) for n, size in enumerate(sizes)])

@task
def echo(value):
    return value

@task
def measure(row):
    return len(row[1])

@task(workdir="private")
def write(text):
    Path("note.txt").write_text(text)
    return Path("note.txt")

def count(table):
    return len(table.rows)

@workflow
def parts(sizes: list[int]):
    table = extract(sizes)
    shell("cat {note}", note=write(table.name))
    return measure.map(table.rows), table.rows[2][0]

@workflow
def first_length(size: int):
    return measure(extract.options(cache=True)([size]).rows[0])

@workflow
def large(days: list[date], forged: dict, constant):
    return [echo([[extract.submit([31_000]) for _ in range(5)], days, forged, constant]), constant]

@workflow
def table_and_file():
    return extract([700_000] * 2), write("hi")

@workflow
def cached_rows(sizes: list[int]):
    return echo.options(cache=True)(extract(sizes).rows)

@workflow
def fan_in(sizes: list[int]):
    rows = echo.submit_map(echo.submit_map(extract(sizes).rows))
    return [echo(rows), rows]
"""


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with (
        tempfile.TemporaryDirectory(prefix="warrener-") as directory,
        Terminal.create(Path(directory)).run_up("--slots", "4"),
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("WARRENER_STATE", f"{directory}/state")
        with Client() as opened:
            yield opened


@pytest.fixture
def code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    (path := tmp_path / "valued.py").write_text(SOURCE)
    spec = importlib.util.spec_from_file_location("valued", path)
    monkeypatch.setitem(sys.modules, "valued", module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    return module


def list_stored_contents() -> list[Path]:
    return [*SiteLayout("", Path(os.environ["WARRENER_STATE"], "site")).get_store_dir(DEFAULT_PROJECT).glob("??/*")]


def run(client: Client, workflow: Any, **params: Any) -> tuple[Run, Any]:
    handle = client.submit(workflow, params)
    return handle, handle.result(timeout=100)


@pytest.mark.slow
def test_map_over_a_stored_list_and_a_returned_file(client: Client, code: ModuleType) -> None:
    handle, result = run(client, code.parts, sizes=[1, 30_000, 3_000, 9_000])
    assert result == ([1, 30_000, 3_000, 9_000], 2)
    assert handle.logs("cat") == "sales"
    assert client.get_output(handle.id, "extract")["value"]["rows"]["format"] == "lines"


@pytest.mark.slow
def test_cached_function_gets_its_stored_value_even_if_that_was_deleted(client: Client, code: ModuleType) -> None:
    def find_cache_miss() -> str | None:
        handle, result = run(client, code.first_length, size=70_000)
        assert result == 70_000
        return client.get_task(handle.id, "extract").cache_miss

    assert [find_cache_miss(), find_cache_miss()] == ["no earlier result", None]
    (stored,) = (path for path in list_stored_contents() if path.stat().st_size == 70_000)
    stored.unlink()
    assert find_cache_miss().endswith("needs its output, which is no longer stored")
    assert stored.exists()


@pytest.mark.slow
def test_results_parameters_and_constants_that_exceed_a_message(client: Client, code: ModuleType) -> None:
    days, constant = [dt.date(2026, 1, 2)] * 50_000, {"{{ text }}": b"c" * 600_000}
    forged = {"$type": "dataclass", "class": "os:abort", "value": {}}
    _, result = run(client, code.large, days=days, forged=forged, constant=constant)
    assert result == [[[code.extract([31_000])] * 5, days, forged, constant], constant]


@pytest.mark.slow
def test_client_on_another_host_downloads_the_result(
    client: Client, code: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def locate_nothing(*_: Any) -> None:
        return None

    monkeypatch.setattr(return_values, "_locate_values", locate_nothing)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    handle, (table, note) = run(client, code.table_and_file)
    assert (table, note.read_text()) == (code.extract([700_000] * 2), "hi")
    assert [path.name for path in tmp_path.glob("warrener-result-*/*/*")] == ["note.txt"]
    with pytest.raises(NotFoundError):
        client.download_file(handle.id, "missing", tmp_path / "missing")
    with pytest.raises(InvalidWorkflowError, match="not a path inside the run directory"):
        client.download_file(handle.id, "../../site-id", tmp_path / "stolen")
    (stored,) = (path for path in list_stored_contents() if path.read_bytes() == b"hi")
    stored.chmod(0o644)
    stored.write_text("forged")
    with pytest.raises(ValueError, match="a stored value is gone"):
        load_run_result(client, handle.id)


@pytest.mark.slow
def test_cache_hit_restores_stored_values_and_follows_their_content(client: Client, code: ModuleType) -> None:
    def list_cache_hits(sizes: list[int]) -> list[str]:
        handle, result = run(client, code.cached_rows, sizes=sizes)
        assert result == code.extract(sizes).rows
        return [task.name for task in handle.status().tasks if task.cache_hit]

    assert [*map(list_cache_hits, ([40_000] * 2, [40_000] * 2, [40_001] * 2))] == [[], ["echo"], []]


@pytest.mark.slow
def test_function_in_yaml_gets_the_stored_result_of_another(client: Client, code: ModuleType, tmp_path: Path) -> None:
    table = {"$type": "result", "value": "{{ tasks.extract.output }}"}
    tasks = {
        "extract": {"function": "valued:extract", "kwargs": {"sizes": [50_000, 1]}},
        "count": {"function": "valued:count", "kwargs": {"table": table}},
    }
    client.upload(package := read_directory(tmp_path))
    assert client.submit({"workflow": "w", "code": package.code, "tasks": tasks}).result(timeout=100)["count"] == 2


@pytest.mark.slow
def test_fan_in_of_a_map_that_exceeds_a_message(client: Client, code: ModuleType) -> None:
    assert run(client, code.fan_in, sizes=[3_800] * 150)[1] == [code.extract([3_800] * 150).rows] * 2
