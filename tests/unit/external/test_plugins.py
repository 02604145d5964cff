"""Tests for the `external` field, using the documentation's adapter and converter installed through entry points."""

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

from tests.support.events_harness import EventsHarness
from tests.support.external_job_harness import ExternalJobHarness, read_doc_example
from tests.support.scheduler_harness import FakeWorker, call, run_sync
from warrener.core.errors import InvalidWorkflowError
from warrener.external import registry
from warrener.external.registry import get_adapter
from warrener.plugins import list_entry_points
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.testing.converters import FormatConverterTestSuite

SPOOL = {"external": {"name": "spool"}}
READER = {"external": {"name": "spool", "args": {"of": "tasks.a.output is {{ tasks.a.output }}"}}}


@pytest.fixture(autouse=True)
def entry_points(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (info := tmp_path / "spool-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: spool\nVersion: 1\n")
    groups = tomllib.loads(read_doc_example("toml"))["project"]["entry-points"]
    lines = (f"[{group}]\n{name} = {value}\n" for group, points in groups.items() for name, value in points.items())
    (info / "entry_points.txt").write_text("".join(lines))
    (tmp_path / "spool.py").write_text(read_doc_example("python"))
    monkeypatch.syspath_prepend(tmp_path)
    list_entry_points.cache_clear()
    yield info / "entry_points.txt"
    list_entry_points.cache_clear()
    sys.modules.pop("spool", None)


class TestDocumentedConverter(FormatConverterTestSuite):
    @pytest.fixture
    def name(self) -> str:
        return "csv-to-json"


def parsed(**tasks: Any) -> WorkflowDefinition:
    return WorkflowDefinition.parse({"workflow": "w", "tasks": tasks})


def test_consumer_receives_converter_output(tmp_path: Path) -> None:
    events_harness, tables = (
        ExternalJobHarness(tmp_path, "spool", {"directory": str(tmp_path)}),
        FakeWorker("tables", app="tables"),
    )
    events_harness.add_workers(tables)
    run = events_harness.start_run({"a": SPOOL, "b": READER})
    (result := tmp_path / f"{events_harness.launch()}.csv").touch()
    assert events_harness.poll(run) == "succeeded"
    dispatch = events_harness.last_dispatch("a-as-json")
    assert dispatch.body["args"] == {"file": str(result)}
    events_harness.deliver(tables.report(dispatch, output="a.json"))
    events_harness.settle()
    assert json.loads((tmp_path / f"{events_harness.launch()}.order").read_text()) == {"of": "tasks.a.output is a.json"}


@pytest.mark.parametrize(
    ("writer", "need"), [({}, "a"), ({"for_each": [1, 2]}, "a"), ({"for_each": [1, 2]}, {"task": "a", "each": True})]
)
def test_consumers_share_one_converter_and_parsing_is_idempotent(writer: Any, need: Any) -> None:
    found = parsed(a=SPOOL | writer, b={**SPOOL, "needs": [need]}, c=READER)
    assert [(item.name, item.needs) for item in found.task_templates] == [
        ("a", ()),
        ("a-as-json", (0,)),
        ("b", (1,)),
        ("c", (1,)),
    ]
    assert bool(found.task_templates[1].conditions) == bool(writer)
    assert WorkflowDefinition.parse(found.definition).digest == found.digest


def test_converters_are_inserted_in_sub_workflows() -> None:
    inner = {"inner": {"tasks": {"a": SPOOL, "b": READER}}}
    found = WorkflowDefinition.parse({"workflow": "w", "workflows": inner, "tasks": {"t": {"workflow": "inner"}}})
    assert "a-as-json" in WorkflowDefinition.load_stored(json.dumps(found.definition)).children["inner"].task_names


def test_no_converter_is_inserted_if_formats_match_or_no_data_is_passed() -> None:
    b, c = ({"external": {"name": "spool", "reads": reads}, "needs": ["a"]} for reads in ([], ["json", "csv"]))
    assert len(parsed(a=SPOOL, b=b, c=c, d={**SPOOL, "needs": [{"task": "a", "on": "failed"}]}).task_templates) == 4


def test_stored_definition_loads_without_plugin(entry_points: Path) -> None:
    stored, events_harness = parsed(a=SPOOL, b=READER), EventsHarness()
    run = events_harness.start_run({"a": SPOOL, "more": call(generates_tasks=True)})
    entry_points.write_text("[warrener.external_adapters]\nspool = gone:Spool\n")
    list_entry_points.cache_clear()
    with pytest.raises(InvalidWorkflowError, match="The adapter 'spool' cannot be imported"):
        WorkflowDefinition.parse(stored.definition)
    assert WorkflowDefinition.load_stored(json.dumps(stored.definition)).digest == stored.digest
    events_harness.finish_attempts(output={"tasks": {"new": call()}})
    assert events_harness.get_task(run, 1).state == "succeeded"


@pytest.mark.parametrize(
    ("task", "description"),
    [
        (
            {"external": {"name": "http-x", "reads": "avro"}, "needs": ["a"]},
            ".external: a (spool) writes csv, but b (http-x) reads avro",
        ),
        (READER, ".external: the task name a-as-json is needed for a converter"),
        ({"external": {"name": "x", "args": {"n": "{{ params.no }}"}}}, ".external.args.n: "),
        ({"external": "spool"}, ".external: "),
        ({**SPOOL, "defer": {"timeout": 1}}, ".defer: an external task always defers"),
        ({**SPOOL, "generates_tasks": True}, ".generates_tasks: cannot be combined with external"),
        ({**SPOOL, **call()}, ": a task must have exactly one of"),
    ],
)
def test_invalid_external_task_is_rejected_with_location(task: Any, description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=re.escape(f"tasks.b{description}")):
        parsed(a=SPOOL, b=task, **{"a-as-json": call()})


def test_notifications_complete_jobs_or_are_dead_lettered_without_effect(tmp_path: Path) -> None:
    events_harness = ExternalJobHarness(tmp_path, "spool-2", {"directory": str(tmp_path)})
    events_harness.client.apply({"sources": {"s": {"map": {"external": "spool-2"}}}})
    run = events_harness.submit_external()
    event = {"type": "measured", "order": events_harness.launch(), "file": "x.csv"}
    for body, outcome, description in [
        ({"type": "warm"}, "filtered", ""),
        ({}, "dead", "the filter of spool-2: KeyError: 'type'"),
        ({**event, "sample": "a b"}, "dead", "the notifications of spool-2: dataset: "),
        ({**event, "sample": 7}, "accepted", ""),
    ]:
        assert events_harness.get_task(run).state == "deferred"
        events_harness.client.ingest("s", [json.dumps(body)])
        events_harness.advance_and_settle()
        (delivery,) = events_harness.client.list_history("source/s", limit=1)
        assert (delivery.outcome, delivery.detail[: len(description)]) == (outcome, description)
    assert (events_harness.get_task(run).output, events_harness.client.get_dataset("spectra/7").versions) == (
        '"x.csv"',
        1,
    )


@pytest.mark.parametrize("part", ["filter", "parse_notifications"])
def test_hung_adapter_is_abandoned_and_not_called_again_until_it_returns(
    part: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    events_harness, free = EventsHarness(), Event()
    monkeypatch.setattr(registry, "ADAPTER_TIMEOUT_S", 0.3)
    monkeypatch.setattr(registry, "ADAPTER_COOLDOWN_S", 0)
    monkeypatch.setattr(registry, "_cooldowns", {})
    monkeypatch.setattr(get_adapter("spool"), part, hanging := Mock(side_effect=lambda *_: free.wait(20) and []))
    events_harness.client.apply({"sources": {"s": {"map": {"external": "spool"}}}})
    events_harness.client.ingest("s", ['{"type": "measured"}'] * 3)
    events_harness.advance_and_settle()
    assert (
        [delivery.outcome for delivery in events_harness.client.list_history("source/s")],
        hanging.call_count,
    ) == (
        ["dead"] * 3,
        1,
    )
    free.set()
    registry._cooldowns["spool"][0].join()
    events_harness.client.replay("source/s")
    events_harness.advance_and_settle()
    assert events_harness.client.list_history("source/s", outcome="dead") == []


def test_time_spent_in_adapter_ends_event_processor_step(monkeypatch: pytest.MonkeyPatch) -> None:
    events_harness = EventsHarness()
    monkeypatch.setattr(registry, "monotonic", count(0, 0.2).__next__)
    events_harness.client.apply({"sources": {"s": {"map": {"external": "spool"}}}})
    events_harness.client.ingest("s", ['{"type": "warm"}'] * 3)
    run_sync(events_harness.event_processor.step())
    assert len(events_harness.client.list_history("source/s")) == 1
