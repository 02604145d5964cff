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
from warrener.client.results import load_run_result
from warrener.client.sync_client import Client
from warrener.core.errors import InvalidWorkflowError, NotFoundError
from warrener.core.ids import DEFAULT_PROJECT
from warrener.fs.site_layout import SiteLayout

SOURCE = """\
from dataclasses import dataclass
from pathlib import Path

@dataclass
class Table:
    name: str
    rows: list

def extract(sizes):
    return Table("sales", [(n, "x" * size) for n, size in enumerate(sizes)])

def echo(value):
    return value

def measure(row):
    return len(row[1])

def write(text):
    Path("note.txt").write_text(text)
    return Path("note.txt")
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


class Flow:
    """Writes a definition in the way that `warrener.sdk.values` describes."""

    def __init__(self, client: Client) -> None:
        self.client, self.constants = client, ConstantStore()
        self.tasks: dict[str, Any] = {}
        self.functions: dict[str, Any] = {}

    def call(self, name: str, function: Any, fields: Any = None, **kwargs: Any) -> Source:
        arguments = {key: build_argument(value, self.constants) for key, value in kwargs.items()}
        self.tasks[name], self.functions[name] = {"kwargs": arguments, **(fields or {})}, function
        return Source.for_result(name)

    def run(self, returns: Any, **params: Any) -> Any:
        result = build_argument(returns, self.constants)
        built = build_function_package(self.functions.values(), self.constants)
        tasks = self.tasks | {name: self.tasks[name] | built.get_job_fields(f) for name, f in self.functions.items()}
        types = {name: {"type": "list" if isinstance(value, list) else "object"} for name, value in params.items()}
        self.definition = {
            "workflow": "w",
            "code": built.package.code,
            "params": types,
            "tasks": tasks,
            "returns": result,
        }
        self.client.upload(built.package)
        self.handle = self.client.submit(self.definition, params=params)
        self.handle.result(timeout=100)
        return load_run_result(self.client, self.handle.id, self.definition, built.package)


def test_map_over_a_stored_list_and_its_parts(client: Client, code: ModuleType) -> None:
    flow, sizes = Flow(client), [1, 30_000, 3_000, 9_000]
    table = flow.call("extract", code.extract, sizes=sizes)
    for_each, row = build_for_each(table.select("rows"), flow.constants)
    lengths = flow.call("measure", code.measure, {"for_each": for_each}, row=row)
    note = flow.call("write", code.write, text=table.select("name"))
    flow.tasks["show"] = {
        "when": f"{table.select('name').expression} == 'sales'",
        "shell": f"cat {{{{ {note.expression} }}}} | tee copy.txt",
        "outputs": ["copy.txt"],
    }
    assert flow.run((lengths, table.select("rows").select(2).select(0))) == (sizes, 2)
    assert flow.handle.logs("show") == "sales"
    assert client.get_output(flow.handle.id, "extract")["value"]["rows"]["format"] == "lines"


def test_cached_function_gets_its_stored_value_even_if_that_was_deleted(client: Client, code: ModuleType) -> None:
    def run() -> str | None:
        flow = Flow(client)
        table = flow.call("cached", code.extract, {"cache": True}, sizes=[70_000])
        assert flow.run(flow.call("measure", code.measure, row=table.select("rows").select(0))) == 70_000
        runs.append(flow.handle.id)
        return client.get_task(flow.handle.id, "cached").cache_miss

    runs: list[str] = []
    assert [run(), run()] == ["no earlier result", None]
    (stored,) = (path for path in list_stored_contents() if path.stat().st_size == 70_000)
    stored.unlink()
    assert run() == "measure needs its output, which is no longer stored"
    assert stored.exists()


def test_results_parameters_and_constants_that_exceed_a_message(client: Client, code: ModuleType) -> None:
    flow, forged = Flow(client), {"$type": "call", "function": "os:abort", "value": []}
    parts = [flow.call(f"part{n}", code.extract, sizes=[31_000]) for n in range(5)]
    days, constant = [dt.date(2026, 1, 2)] * 50_000, {"{{ text }}": b"c" * 600_000}
    given = [parts, Source.for_parameter("days", list[dt.date]), Source.for_parameter("forged"), constant]
    result = flow.run([flow.call("echo", code.echo, value=given), constant], days=[str(d) for d in days], forged=forged)
    assert result == [[[code.extract([31_000])] * 5, days, forged, constant], constant]
    assert client.get_task(flow.handle.id, "echo", attempt=1).spec["kwargs"]["value"][0][4]["value"]["task"] == "part4"


def test_client_on_another_host_downloads_the_result(
    client: Client, code: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def locate_nothing(*_: Any) -> None:
        return None

    monkeypatch.setattr(return_values, "_locate_values", locate_nothing)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    flow = Flow(client)
    table, note = flow.run(
        [flow.call("extract", code.extract, sizes=[700_000] * 2), flow.call("note", code.write, text="hi")]
    )
    assert (table, note.read_text()) == (code.extract([700_000] * 2), "hi")
    assert [path.name for path in tmp_path.glob("warrener-result-*/*/*")] == ["note.txt"]
    with pytest.raises(NotFoundError):
        client.download_file(flow.handle.id, "missing", tmp_path / "missing")
    with pytest.raises(InvalidWorkflowError, match="not a path inside the run directory"):
        client.download_file(flow.handle.id, "../../site-id", tmp_path / "stolen")
    (stored,) = (path for path in list_stored_contents() if path.read_bytes() == b"hi")
    stored.chmod(0o644)
    stored.write_text("forged")
    with pytest.raises(ValueError, match="a part of the result"):
        load_run_result(client, flow.handle.id, flow.definition)


def test_cache_hit_restores_stored_values_and_follows_their_content(client: Client, code: ModuleType) -> None:
    def run(sizes: list[int], variant: int) -> list[str]:
        flow = Flow(client)
        table = flow.call("extract", code.extract, sizes=sizes)
        rows = flow.call("cached", code.echo, {"cache": True}, value=table.select("rows"))
        assert flow.run([rows, variant]) == [code.extract(sizes).rows, variant]
        return [task.name for task in flow.handle.status().tasks if task.cache_hit]

    assert [run([40_000] * 2, 1), run([40_000] * 2, 2), run([40_001] * 2, 3)] == [[], ["cached"], []]


@pytest.mark.slow
def test_fan_in_of_a_map_that_exceeds_a_message(client: Client, code: ModuleType) -> None:
    flow, sizes = Flow(client), [3_800] * 150
    for_each, row = build_for_each(flow.call("extract", code.extract, sizes=sizes).select("rows"), flow.constants)
    flow.call("first", code.echo, {"for_each": for_each}, value=row)
    rows = flow.call(
        "second", code.echo, {"needs": [{"task": "first", "each": True}]}, value=Source.for_result("first")
    )
    assert flow.run([flow.call("all", code.echo, value=rows), rows]) == [code.extract(sizes).rows] * 2
