"""Tests for the `external` field, using the documentation's adapter installed through entry points."""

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
from tests.support.scheduler_harness import call, run_sync
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.external import registry
from warrener.external.registry import get_adapter
from warrener.plugins import list_entry_points
from warrener.workflows.planning.definition import WorkflowDefinition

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


def parsed(**tasks: Any) -> WorkflowDefinition:
    return WorkflowDefinition.parse({"workflow": "w", "tasks": tasks})


def test_consumer_receives_output_of_external_job(tmp_path: Path) -> None:
    events_harness = ExternalJobHarness(tmp_path, "spool", {"directory": str(tmp_path)})
    run = events_harness.start_run({"a": SPOOL, "b": READER})
    result = tmp_path / f"{events_harness.launch()}.csv"
    result.touch()
    assert events_harness.poll(run) == "succeeded"
    order = json.loads((tmp_path / f"{events_harness.launch()}.order").read_text())
    assert order == {"of": f"tasks.a.output is {result}"}


def test_definition_loads_without_adapter(entry_points: Path) -> None:
    digest = parsed(a=SPOOL, b=READER).digest
    entry_points.write_text("[warrener.external_adapters]\nspool = gone:Spool\n")
    list_entry_points.cache_clear()
    with pytest.raises(TaskFailedError, match="The adapter 'spool' cannot be imported"):
        get_adapter("spool")
    stored = json.dumps({"workflow": "w", "tasks": {"a": SPOOL, "b": READER}})
    assert WorkflowDefinition.load_stored(stored).digest == digest


@pytest.mark.parametrize(
    ("task", "description"),
    [
        ({"external": {"name": "x", "reads": "csv"}}, ".external.reads: unknown field 'reads'"),
        ({"external": {"name": "x", "args": {"n": "{{ params.no }}"}}}, ".external.args.n: "),
        ({"external": "spool"}, ".external: "),
        ({**SPOOL, "defer": {"timeout": 1}}, ".defer: an external task always defers"),
        ({**SPOOL, **call()}, ": a task must have exactly one of"),
    ],
)
def test_invalid_external_task_is_rejected_with_location(task: Any, description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=re.escape(f"tasks.b{description}")):
        parsed(a=SPOOL, b=task)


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
    assert (events_harness.get_task(run).output, events_harness.client.get("dataset/spectra/7").versions) == (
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
