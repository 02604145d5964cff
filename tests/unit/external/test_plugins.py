"""The adapter and the converter of the documentation, installed with their entry points; the word `framework`."""

from __future__ import annotations

import json
import re
import sys
import tomllib
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.events_harness import Mill
from tests.support.external_job_harness import Served, example
from tests.support.scheduler_harness import Hand, at_once, call
from warrener import Workflow
from warrener.core.errors import InvalidWorkflow
from warrener.external import registry
from warrener.external.registry import adapter_of, installed
from warrener.workflow.planning.definition import Definition

SPOOL = {"framework": {"name": "spool"}}
READER = {"framework": {"name": "spool", "args": {"of": "tasks.a.output is {{ tasks.a.output }}"}}}


@pytest.fixture(autouse=True)
def entry_points(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (info := tmp_path / "spool-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: spool\nVersion: 1\n")
    groups = tomllib.loads(example("toml"))["project"]["entry-points"]
    lines = (f"[{group}]\n{name} = {value}\n" for group, points in groups.items() for name, value in points.items())
    (info / "entry_points.txt").write_text("".join(lines))
    (tmp_path / "spool.py").write_text(example("python"))
    monkeypatch.syspath_prepend(tmp_path)
    installed.cache_clear()
    yield info / "entry_points.txt"
    installed.cache_clear()
    sys.modules.pop("spool", None)


def parsed(**tasks: Any) -> Definition:
    return Definition.parse({"workflow": "w", "tasks": tasks})


def test_a_reader_gets_the_output_of_the_converter(tmp_path: Path) -> None:
    mill, tables = Served(tmp_path, "spool", {"folder": str(tmp_path)}), Hand("tables", app="tables")
    mill.hire(tables)
    run = mill.begin({"a": SPOOL, "b": READER})
    (result := tmp_path / f"{mill.launch()}.csv").touch()
    assert mill.poll(run) == "succeeded"
    order = mill.take_order("a-as-json")
    assert order.body["args"] == {"file": str(result)}
    mill.deliver(tables.report(order, output="a.json"))
    mill.settle()
    assert json.loads((tmp_path / f"{mill.launch()}.order").read_text()) == {"of": "tasks.a.output is a.json"}


@pytest.mark.parametrize(
    ("writer", "need"), [({}, "a"), ({"for_each": [1, 2]}, "a"), ({"for_each": [1, 2]}, {"task": "a", "each": True})]
)
def test_readers_share_a_converter_and_a_second_reading_changes_nothing(writer: Any, need: Any) -> None:
    found = parsed(a=SPOOL | writer, b={**SPOOL, "needs": [need]}, c=READER)
    assert [(one.name, one.needs) for one in found.written] == [
        ("a", ()),
        ("a-as-json", (0,)),
        ("b", (1,)),
        ("c", (1,)),
    ]
    assert bool(found.written[1].conditions) == bool(writer)
    assert Definition.parse(found.definition).digest == found.digest


def test_an_inner_workflow_gets_its_converters() -> None:
    inner = {"inner": {"tasks": {"a": SPOOL, "b": READER}}}
    found = Definition.parse({"workflow": "w", "workflows": inner, "tasks": {"t": {"workflow": "inner"}}})
    assert "a-as-json" in Definition.accepted(json.dumps(found.definition)).children["inner"].task_names


def test_tasks_that_fit_or_pass_no_data_get_no_converter() -> None:
    b, c = ({"framework": {"name": "spool", "reads": reads}, "needs": ["a"]} for reads in ([], ["json", "csv"]))
    assert len(parsed(a=SPOOL, b=b, c=c, d={**SPOOL, "needs": [{"task": "a", "on": "failed"}]}).written) == 4


def test_a_stored_definition_asks_no_plug_in(entry_points: Path) -> None:
    stored, mill = parsed(a=SPOOL, b=READER), Mill()
    run = mill.begin({"a": SPOOL, "more": call(adds=True)})
    entry_points.write_text("[warrener.frameworks]\nspool = gone:Spool\n")
    installed.cache_clear()
    with pytest.raises(InvalidWorkflow, match="the adapter spool cannot be loaded"):
        Definition.parse(stored.definition)
    assert Definition.accepted(json.dumps(stored.definition)).digest == stored.digest
    mill.end(output={"tasks": {"new": call()}})
    assert mill.task(run, 1).state == "succeeded"


@pytest.mark.parametrize(
    ("task", "says"),
    [
        (
            {"framework": {"name": "http-x", "reads": "avro"}, "needs": ["a"]},
            ".framework: a (spool) writes csv, but b (http-x) reads avro",
        ),
        (READER, ".framework: its converter needs the name of the task a-as-json"),
        ({"framework": {"name": "x", "args": {"n": "{{ params.no }}"}}}, ".framework.args.n: "),
        ({"framework": "spool"}, ".framework: "),
        ({**SPOOL, "defer": {"timeout": 1}}, ".defer: the job of a framework always defers"),
        ({**SPOOL, "adds": True}, ".adds: it does not go with framework"),
        ({**SPOOL, **call()}, ": a task has exactly one of"),
    ],
)
def test_a_wrong_task_is_refused_with_its_place(task: Any, says: str) -> None:
    with pytest.raises(InvalidWorkflow, match=re.escape(f"tasks.b{says}")):
        parsed(a=SPOOL, b=task, **{"a-as-json": call()})


def test_a_workflow_in_python_keeps_the_framework_and_the_data_of_a_task() -> None:
    fields = {**SPOOL, "defer": {"every": 5}, "cache": True, "produces": "x", "awaits": {"event": "go"}}
    assert Workflow("w").task("a", **fields).fields() == fields


def test_notifications_end_jobs_and_announce_data_or_are_dead_without_any_effect(tmp_path: Path) -> None:
    mill = Served(tmp_path, "spool-2", {"folder": str(tmp_path)})
    mill.client.apply_sources({"sources": {"s": {"map": {"framework": "spool-2"}}}})
    run = mill.order()
    event = {"type": "measured", "order": mill.launch(), "file": "x.csv"}
    for body, outcome, says in [
        ({"type": "warm"}, "filtered", ""),
        ({}, "dead", "the filter of spool-2: KeyError: 'type'"),
        ({**event, "sample": "a b"}, "dead", "the notifications of spool-2: dataset: "),
        ({**event, "sample": 7}, "taken", ""),
    ]:
        assert mill.task(run).state == "deferred"
        mill.client.ingest("s", [json.dumps(body)])
        mill.later()
        (uptake,) = mill.client.uptakes("source", "s", limit=1)
        assert (uptake.outcome, uptake.detail[: len(says)]) == (outcome, says)
    assert (mill.task(run).output, mill.client.dataset("spectra/7").versions) == ('"x.csv"', 1)


@pytest.mark.parametrize("part", ["filter", "notifications"])
def test_an_adapter_that_hangs_is_left_behind_once(part: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mill, free = Mill(), Event()
    monkeypatch.setattr(registry, "WITHIN_S", 0.3)
    monkeypatch.setattr(registry, "REST_S", 0)
    monkeypatch.setattr(registry, "_resting", {})
    monkeypatch.setattr(adapter_of("spool"), part, hanging := Mock(side_effect=lambda *_: free.wait(20) and []))
    mill.client.apply_sources({"sources": {"s": {"map": {"framework": "spool"}}}})
    mill.client.ingest("s", ['{"type": "measured"}'] * 3)
    mill.later()
    assert ([one.outcome for one in mill.client.uptakes("source", "s")], hanging.call_count) == (["dead"] * 3, 1)
    free.set()
    registry._resting["spool"][0].join()
    mill.client.steer_consumer("source", "s", "replay")
    mill.later()
    assert mill.client.uptakes("source", "s", outcome="dead") == []


def test_the_time_in_an_adapter_ends_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    mill = Mill()
    monkeypatch.setattr(registry, "monotonic", count(0, 0.2).__next__)
    mill.client.apply_sources({"sources": {"s": {"map": {"framework": "spool"}}}})
    mill.client.ingest("s", ['{"type": "warm"}'] * 3)
    at_once(mill.dispatcher.step())
    assert len(mill.client.uptakes("source", "s")) == 1
