"""Tests for exporting the provenance of a run as RO-Crate and as PROV-JSON."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker, call, make_job_worker
from warrener.core.errors import InvalidRequestError
from warrener.model.task_kinds import TaskKind
from warrener_plugins.provenance.cli import write_document
from warrener_plugins.provenance.collector import RECORD_LIMITS

BUILT = {"path": "/e", "python": "/e/python", "packages": ["numpy==2.1.3"], "digest": "e" * 64}


@pytest.fixture
def run(events_harness: EventsHarness) -> str:
    events_harness.add_workers(make_job_worker("north"))
    events_harness.add_workers(FakeWorker("builder", TaskKind.ENV))
    events_harness.client.announce("raw/1", digest="abc")
    tasks = {
        "fit": {"argv": ["fit"], "pip": ["numpy"], "retries": 1, "awaits": {"dataset": "raw/1"}},
        "each": call(needs=["fit"], for_each=[1, 2]),
        "draw": call(needs=["fit"], produces="map/1"),
        "never": call(when="params.n > 1"),
    }
    run = events_harness.start_run(tasks, top={"params": {"n": 0}})
    events_harness.finish_attempts(output=BUILT)
    events_harness.finish_attempts(cause="exit", exit_code=3, message="broken")
    events_harness.advance_and_settle(minutes=5)
    events_harness.finish_attempts()
    events_harness.finish_attempts()
    assert events_harness.get_run(run).state == "succeeded"
    return run


def entities(events_harness: EventsHarness, run: str) -> dict[str, Any]:
    return {item["@id"]: item for item in events_harness.client.get_provenance(run)["@graph"]}


def test_crate_includes_attempts_workers_environments_and_dataset_versions(
    events_harness: EventsHarness, run: str
) -> None:
    crate = entities(events_harness, run)
    failed, second = (crate[item["@id"]] for item in crate["#control/fit"]["object"])
    assert (failed["error"], second["actionStatus"]) == ("exit: 3: broken", "http://schema.org/CompletedActionStatus")
    assert crate[second["location"]["@id"]]["name"] == "north"
    assert "numpy" in crate[second["object"][0]["@id"]]["description"]
    assert {crate[item["@id"]]["name"] for item in crate["workflow.json"]["step"]} == {
        "fit",
        "warrener.pip-ef3289f581",
        "each",
        "draw",
    }
    made = crate[crate[crate["#control/draw"]["object"][0]["@id"]]["result"][0]["@id"]]
    assert (made["name"], crate[made["isBasedOn"][0]["@id"]]["identifier"]) == ("map/1", "abc")
    assert "creativeWorkStatus" not in crate["./"]


def test_prov_json_contains_same_relations(events_harness: EventsHarness, run: str) -> None:
    prov = events_harness.client.get_provenance(run, "prov-json")
    labels = {
        key: item.get("prov:label") for sort in ("entity", "activity", "agent") for key, item in prov[sort].items()
    }

    def related(sort: str) -> list[list[str]]:
        return [[labels[key] for key in item.values()] for item in prov[sort].values()]

    assert related("wasDerivedFrom") == [["map/1", "raw/1"]]
    assert related("wasGeneratedBy") == [["map/1", "draw, attempt 1"]]
    assert ["fit, attempt 2", "north", "fit"] in related("wasAssociatedWith")


@pytest.mark.slow
def test_validator_accepts_crate_and_rejects_damaged_one(
    events_harness: EventsHarness, run: str, tmp_path: Path
) -> None:
    """The validator supports RO-Crate 1.3 but only run profiles 0.5, so the profile cases declare older versions."""
    text = json.dumps(events_harness.client.get_provenance(run))
    older = text.replace('/0.6"', '/0.5"').replace("ro-crate/1.1", "ro-crate/1.0").replace("crate/1.3", "crate/1.1")
    cases = [
        (text, "ro-crate-1.3"), (older, "provenance-run-crate-0.5"),
        (older.replace('"workExample"', '"about"'), "provenance-run-crate-0.5"),
    ]  # fmt: skip
    argv = [sys.executable, "-P", str(Path(__file__).parents[2] / "support" / "validate_ro_crate.py")]
    for n, (crate, profile) in enumerate(cases):
        write_document(json.loads(crate), tmp_path / str(n))
        argv += [str(tmp_path / str(n)), profile]
    output = subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True).stdout
    original_errors, downgraded_errors, damaged_errors = json.loads(output.splitlines()[0])
    assert (original_errors, downgraded_errors) == ([], [])
    assert "A HowToStep must refer to its corresponding tool via workExample" in damaged_errors


def test_secrets_and_tokens_are_redacted(events_harness: EventsHarness) -> None:
    args = {"t": "{{ defer_token }}", "argv": ["--password", "hush-1", "https://me:hush-2@host/seen?sig=hush-3"]}
    tasks = {"a": call(args=args, defer=True), "b": call(args={"x": "{{ params.api_key }}"})}
    run = events_harness.start_run(tasks, top={"params": {"api_key": "hush-4"}}, params={"api_key": "hush-5"})
    (token,) = (attempt.body["args"]["t"] for attempt in events_harness.list_in_flight() if "t" in attempt.body["args"])
    events_harness.finish_attempts(cause="error", message=f"told {token} and hush-5")
    for form in ("ro-crate", "prov-json"):
        text = json.dumps(events_harness.client.get_provenance(run, form))
        assert [secret_text for secret_text in ("hush", token, "host/seen", "told ***") if secret_text in text] == [
            "host/seen",
            "told ***",
        ]


def test_export_of_large_run_states_what_is_omitted(events_harness: EventsHarness, run: str) -> None:
    whole = str(entities(events_harness, run)).count("@id")
    for what in RECORD_LIMITS.keys() - {"files"}:  # Its jobs have none.
        with patch.dict(RECORD_LIMITS, {what: int(what != "derivations")}):
            crate = entities(events_harness, run)
        assert f"omits {what} beyond" in crate["./"]["creativeWorkStatus"]
        assert str(crate).count("@id") < whole


def test_unstarted_run_has_no_provenance(events_harness: EventsHarness) -> None:
    with pytest.raises(InvalidRequestError, match=r"409.*has no provenance"):
        events_harness.client.get_provenance(events_harness.start_run({"a": call(awaits={"event": "go"})}))
