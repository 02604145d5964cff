"""Data from outside is checked like a submission, and never read as a secret reference or an option."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, jobber
from warrener.core.errors import InvalidWorkflow, Refused
from warrener.core.ids import RunId, shard_of
from warrener.core.run_states import RunState
from warrener.maintenance.archive import verified
from warrener.messages.dispatches import Order
from warrener.workflow.planning.definition import Definition

DB = "secret://db"
TEXT, SECRET = {"p": {"type": "string"}}, {"p": {"type": "secret"}}


@pytest.fixture
def mill() -> Mill:
    found = Mill()
    found.hire(jobber("jobs", slots=8))
    return found


def job_with(value: str, **fields: Any) -> dict[str, Any]:
    return {"job": {"argv": ["true"], "env": {"X": value}}, **fields}


def dispatched_job(mill: Mill) -> Order:
    (order,) = (one for one in mill.flying() if one.task_kind == "job")
    return order


def _from_output(mill: Mill, task: dict[str, Any], output: Any, **top: Any) -> None:
    mill.end(mill.begin({"a": call(), "b": task}, top=top), output=output)


def _from_event(mill: Mill, params: dict[str, Any]) -> None:
    mill.put_up("w", {"a": job_with("{{ params.p }}")}, params=params)
    mill.client.apply_sources({"sources": {"s": {"map": {"run": "w", "params": {"p": "{{ event.title }}"}}}}})
    mill.client.ingest("s", [json.dumps({"title": DB})])
    mill.settle()


def _inner(params: dict[str, Any]) -> dict[str, Any]:
    return {"inner": {"params": params, "tasks": {"j": job_with("{{ params.p }}")}}}


SOURCES_OF_DATA: dict[str, Callable[[Mill], object]] = {
    "parameter": lambda mill: mill.begin({"a": job_with("{{ params.p }}")}, top={"params": TEXT}, params={"p": DB}),
    "output": lambda mill: _from_output(mill, job_with("{{ tasks.a.output }}"), DB),
    "two halves": lambda mill: _from_output(mill, job_with("secret:{{ tasks.a.output }}"), "//db"),
    "whole env": lambda mill: _from_output(mill, {"job": {"argv": ["true"], "env": "{{ tasks.a.output }}"}}, {"X": DB}),
    "map item": lambda mill: _from_output(mill, job_with("{{ item }}", for_each="tasks.a.output"), [DB]),
    "sub-workflow parameter": lambda mill: _from_output(
        mill, {"workflow": "inner", "params": {"p": "{{ tasks.a.output }}"}}, DB, workflows=_inner(TEXT)
    ),
    "event": lambda mill: _from_event(mill, TEXT),
}


@pytest.mark.parametrize("source", SOURCES_OF_DATA)
def test_data_that_looks_like_a_secret_reference_is_plain_text(mill: Mill, source: str) -> None:
    SOURCES_OF_DATA[source](mill)
    body = dispatched_job(mill).body
    assert (body["env"], body.get("secrets")) == ({"X": DB}, None)


@pytest.mark.parametrize(
    "tasks",
    [
        {"a": job_with(DB)},
        {"a": job_with("{{ params.p }}")},
        {"a": job_with("{{ params['p'] }}", for_each=[1])},
        {"a": {"workflow": "inner", "params": {"p": DB}}},
        {"a": {"workflow": "inner", "params": {"p": "{{ params.p }}"}}},
    ],
)
def test_a_literal_or_a_secret_parameter_names_a_secret(mill: Mill, tasks: dict[str, Any]) -> None:
    mill.begin(tasks, top={"params": SECRET, "workflows": _inner(SECRET)}, params={"p": DB})
    body = dispatched_job(mill).body
    assert (body.get("env"), body["secrets"]) == (None, {"X": DB})


@pytest.mark.parametrize(
    ("fields", "says"),
    [
        ({"tasks": {"a": job_with("secret://{{ run.owner }}")}}, "a template cannot choose a secret"),
        ({"tasks": {"a": job_with("{{ params.p | replace('a', run.owner) }}")}}, "params.p is a secret"),
        ({"tasks": {"a": job_with("secret://../x")}}, "not a valid secret name"),
        ({"tasks": {"a": {"job": {"argv": ["true"], "secrets": {"X": "{{ run.owner }}"}}}}}, "name a secret in env"),
        ({"tasks": {"a": {"workflow": "inner", "params": {"p": "{{ run.owner }}"}}}}, "a template cannot choose"),
        ({"tasks": {"a": {"workflow": "inner", "params": "{{ params }}"}}}, "params"),
        (
            {"tasks": {"a": {"workflow": "inner", "params": {"p": "{{ params.p }}"}}}, "workflows": _inner(TEXT)},
            "type secret",
        ),
        ({"schedule": {"cron": "0 0 * * *", "params": {"p": "{{ logical }}"}}}, "a template cannot choose"),
        ({"on": {"datasets": ["d/*"], "params": {"p": "{{ announcement.uri }}"}}}, "a template cannot choose"),
    ],
)
def test_a_definition_cannot_let_a_template_choose_a_secret(fields: dict[str, Any], says: str) -> None:
    workflow = {"workflow": "w", "params": SECRET, "tasks": {"a": call()}, "workflows": _inner(SECRET)}
    with pytest.raises(InvalidWorkflow, match=says):
        Definition.parse(workflow | fields)


def test_an_event_cannot_set_a_secret_parameter(mill: Mill) -> None:
    _from_event(mill, SECRET)
    assert not mill.runs_of("w")
    ((says, _),) = mill.alerted("dead-letter")
    assert "p is a secret" in says


@pytest.mark.parametrize(
    "added",
    [
        {"tasks": {"b": job_with(DB)}},
        {"tasks": {"b": {"workflow": "inner", "params": {"p": DB}}}, "workflows": _inner(SECRET)},
        {"tasks": {"b": {"workflow": "inner"}}, "workflows": _inner({"p": {"type": "secret", "default": DB}})},
    ],
)
@pytest.mark.parametrize("declared", [DB, "secret://other"])
def test_added_tasks_use_only_secrets_that_the_workflow_names(mill: Mill, added: dict[str, Any], declared: str) -> None:
    run = mill.begin({"a": call(adds=True)}, top={"params": {"key": {"type": "secret", "default": declared}}})
    mill.end(run, output=added)
    if declared == DB:
        assert dispatched_job(mill).body["secrets"] == {"X": DB}
    else:
        assert f"does not name {DB}" in (mill.task(run).message or "")


@pytest.mark.parametrize("is_inner", [False, True])
@pytest.mark.parametrize(
    ("task", "says"),
    [
        (call(limits=["missing"]), "there is no limit missing"),
        (call(awaits=[{"workflow": "missing", "runs": "TODAY"}]), "no workflow missing is deployed"),
    ],
)
def test_added_tasks_that_could_never_run_are_rejected(
    mill: Mill, task: dict[str, Any], says: str, is_inner: bool
) -> None:
    run = mill.begin({"a": call(adds=True)})
    inner = {"tasks": {"b": {"workflow": "inner"}}, "workflows": {"inner": {"tasks": {"c": task}}}}
    mill.end(run, output=inner if is_inner else {"tasks": {"b": task}})
    assert mill.run(run).state == RunState.FAILED
    assert says in (mill.task(run).message or "")


@pytest.mark.parametrize("version", ["1;\r--index-url=http://a", "1; os_name\u2028-e .", "1; x --hash=a", "1; x\\"])
def test_a_value_cannot_put_an_option_into_a_requirements_file(mill: Mill, version: str) -> None:
    run = mill.begin({"a": call(), "b": {"env": {"requirements": ["numpy=={{ tasks.a.output }}", "six"]}}})
    mill.end(run, output=version)
    assert "options do not belong here" in (mill.task(run, 1).message or "")


# ── archives ─────────────────────────────────────────────────────────────────────────────────────────────────

Rows = list[dict[str, Any]]
HONEST = {"workflow": "w", "tasks": {"a": call()}}


def _archived(mill: Mill) -> dict[RunId, Rows]:
    """Run a workflow with a map, a cached task and a sub-workflow; archive it, and return the rows of each run."""
    tasks = {"m": call(for_each=[1, 2]), "c": call(cache={"key": "k"}), "s": {"workflow": "inner"}}
    run = mill.begin(tasks, top={"workflows": {"inner": {"tasks": {"a": call()}}}})
    mill.end()
    mill.later()
    assert mill.run(run).state == RunState.SUCCEEDED
    rows = mill.do(lambda tx: tx.past.find(shard_of(run), mill.now, 100))
    mill.archive(run)
    return {row.run: [{"table": one.table, **one.fields} for one in rows if one.run == row.run] for row in rows}


def _import(mill: Mill, run: RunId, rows: Rows) -> bool:
    return mill.do(lambda tx: tx.past.bring_back(run, verified(run, rows), mill.now))


def _changed(rows: Rows, table: str, **fields: Any) -> Rows:
    return [row | fields if row["table"] == table else row for row in rows]


def test_an_archive_cannot_plant_or_smuggle_rows(mill: Mill) -> None:
    archived = _archived(mill)
    outer, inner = sorted(archived, key=lambda run: -len(archived[run]))
    rows, digest = archived[outer], Definition.parse(HONEST).digest
    definition = next(row for row in rows if row["table"] == "workflows")
    for forged, says in (
        ([row | {"digest": digest} if "digest" in row else row for row in rows], "does not match its digest"),
        ([*rows, definition | {"table": "other", "digest": digest}], "unknown table"),
        (_changed(rows, "workflows", definition='{"workflow": "w"}'), "invalid row in workflows"),
        (_changed(rows, "runs", owner="a\nb"), "invalid row in runs"),
        (_changed(rows, "tasks", policy='{"nonsense"'), "invalid row in tasks"),
        (_changed(rows, "tasks", project="other"), "belongs to another run"),
        (_changed(rows, "tasks", priority=2**70), "out of range"),
        (_changed(rows, "waits", name=f"{inner}/0/cache"), "belongs to another run"),
    ):
        with pytest.raises(Refused, match=says):
            _import(mill, outer, forged)
    with pytest.raises(Refused, match="when that run has ended"):
        _import(mill, inner, _changed(archived[inner], "runs", parent=mill.begin({"a": call()})))
    assert mill.do(lambda tx: tx.runs.definition(digest)) == json.dumps(HONEST, separators=(",", ":"))

    assert _import(mill, outer, _changed(rows, "maps", is_open=True))
    assert _import(mill, inner, archived[inner])
    assert not mill.do(lambda tx: tx.maps.open(mill.epochs))
    assert not _import(mill, outer, [row | {"n": row["n"] + 100} if row["table"] == "tasks" else row for row in rows])
    mill.check()
