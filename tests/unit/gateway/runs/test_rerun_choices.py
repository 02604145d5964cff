"""A linked run starts only if continuing has one reading, or a person has chosen one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.api.descriptions.audit_log import format_audit_action
from warrener.core.errors import ChoiceRequiredError, ConflictError
from warrener.model.ids import RunId
from warrener.workflows.configuration_files import Configuration, apply_edits
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.runs.command_variables import list_mentioned_names, list_unknown_variables

TASKS = {"load": call(), "fetch": call(cache=True), "count": call(needs=["load"], retries=0)}
FINALLY = {"finally": ["tidy"]}


@pytest.fixture
def harness() -> EventsHarness:
    return EventsHarness()


def fail_second_step(harness: EventsHarness, tasks: dict[str, Any], **top: Any) -> RunId:
    """Run a workflow whose first tasks succeed, whose next ones fail, and whose cleanup succeeds."""
    run = harness.start_run(tasks, top=top)
    harness.finish_attempts()
    harness.finish_attempts(cause="exit")
    harness.finish_attempts()
    harness.advance_and_settle(seconds=1)
    return run


def list_executed(harness: EventsHarness, run: RunId) -> list[str]:
    for _ in range(4):
        harness.finish_attempts()
    return sorted(row.name for row in harness.transact(lambda tx: tx.tasks.list_by_run(run)) if row.attempt)


@pytest.mark.parametrize(
    ("tidy", "top"),
    [
        (call(), FINALLY),
        (call(needs=[{"task": "count", "on": "failed"}]), {}),
        (call(needs=[{"task": "count", "on": "done"}]), {}),
        (call(needs=["count"], join="all_done"), {}),
    ],
)
def test_cleanup_after_uncached_work_needs_a_choice(harness: EventsHarness, tidy: Any, top: dict[str, Any]) -> None:
    run = fail_second_step(harness, TASKS | {"tidy": tidy}, **top)
    with pytest.raises(ChoiceRequiredError) as raised:
        harness.rerun(run)
    cause = "the cleanup tidy has run after load, and may have undone that work"
    assert str(raised.value).splitlines() == [
        f"run {run} was not continued, because {cause}. Choose one:",
        f"Keep the finished work: warrener rerun {run} --choose keep-work",
        f"Repeat the finished work: warrener rerun {run} --choose repeat-work",
    ]
    assert harness.client.get_status(run).latest_run is None


@pytest.mark.parametrize(
    ("choice", "executed"), [("keep-work", ["count", "tidy"]), ("repeat-work", ["count", "load", "tidy"])]
)
def test_choice_is_applied_and_recorded(harness: EventsHarness, choice: str, executed: list[str]) -> None:
    linked = harness.rerun(fail_second_step(harness, TASKS | {"tidy": call()}, **FINALLY), choose=[choice])
    assert list_executed(harness, linked) == executed
    assert [*map(format_audit_action, harness.client.get_status(linked).audit_log)] == [f"rerun ({choice})"]


def test_choice_to_repeat_outlasts_a_run_that_never_started(harness: EventsHarness) -> None:
    first = fail_second_step(harness, TASKS | {"tidy": call(needs=[{"task": "count", "on": "failed"}])})
    harness.client.cancel(harness.request_rerun(first, choose=["repeat-work"]))
    harness.notice_new_runs()
    harness.finish_attempts(cause="exit")
    harness.advance_and_settle(seconds=60)
    assert list_executed(harness, harness.rerun(first)) == ["count", "load"]


@pytest.mark.parametrize("load", [call(cache=True), call(cache=True, for_each=[1, 2])])
def test_cleanup_after_cached_work_needs_no_choice(harness: EventsHarness, load: Any) -> None:
    run = fail_second_step(harness, TASKS | {"load": load, "tidy": call()}, **FINALLY)
    assert list_executed(harness, harness.rerun(run)) == ["count", "tidy"]


def test_items_are_work_too(harness: EventsHarness) -> None:
    run = fail_second_step(harness, TASKS | {"load": call(for_each=[1, 2]), "tidy": call()}, **FINALLY)
    with pytest.raises(ChoiceRequiredError, match="tidy has run after load,"):
        harness.rerun(run)
    assert list_executed(harness, harness.rerun(run, choose=["repeat-work"])) == ["count", "load[0]", "load[1]", "tidy"]


def test_selected_task_is_a_choice(harness: EventsHarness) -> None:
    run = fail_second_step(harness, TASKS | {"tidy": call()}, **FINALLY)
    with pytest.raises(ConflictError, match="cannot be combined with --from"):
        harness.rerun(run, "count", choose=["repeat-work"])
    with pytest.raises(ConflictError, match="only one of keep-work and repeat-work"):
        harness.rerun(run, choose=["keep-work", "repeat-work"])
    assert list_executed(harness, harness.rerun(run, "count")) == ["count", "tidy"]


def test_skip_needs_the_choice_too(harness: EventsHarness) -> None:
    run = fail_second_step(harness, TASKS | {"tidy": call()}, **FINALLY)
    with pytest.raises(ChoiceRequiredError, match=f"warrener tasks skip {run} count --choose repeat-work"):
        harness.skip_failed(run, "count")
    assert list_executed(harness, harness.skip_failed(run, "count", choose=["repeat-work"])) == ["load", "tidy"]


def test_bulk_rerun_lists_the_choices(harness: EventsHarness) -> None:
    run = fail_second_step(harness, TASKS | {"tidy": call()}, **FINALLY)
    (refused,) = harness.client.rerun_many([run])
    assert (refused.linked_run, [one.choose for one in refused.choices]) == (None, [["keep-work"], ["repeat-work"]])
    assert harness.client.rerun_many([run], choose=["keep-work"])[0].linked_run is not None


@pytest.mark.parametrize(("choice", "cutoff"), [("old-config", 10), ("new-config", 30)])
def test_edited_file_needs_a_choice(harness: EventsHarness, choice: str, cutoff: int) -> None:
    top = {"config": {"cutoff": 10}, "configuration_files": [{"paths": ["/c.yaml"]}]}
    run = fail_second_step(harness, TASKS | {"count": call(needs=["load"], retries=0)}, **top)
    texts = {"/c.yaml": "cutoff: 30"}
    with pytest.raises(ChoiceRequiredError, match=r"/c\.yaml has changed since the run was submitted, in cutoff"):
        harness.rerun(run, "count", config_texts=texts)
    linked = harness.rerun(run, config_texts=texts, choose=[choice])
    assert harness.client.get_params(linked) == {"cutoff": cutoff}


@pytest.mark.parametrize(("text", "params"), [("cutoff: 10 # a comment", {}), ("cutoff: 30", {"cutoff": 5})])
def test_edit_without_an_effect_needs_no_choice(harness: EventsHarness, text: str, params: dict[str, int]) -> None:
    run = fail_second_step(harness, TASKS, config={"cutoff": 10}, configuration_files=[{"paths": ["/c.yaml"]}])
    assert list_executed(harness, harness.rerun(run, config_texts={"/c.yaml": text}, params=params)) == ["count"]


def test_edited_params_file_changes_only_its_own_edits() -> None:
    values = {"a": 1, "b": 2, "gone": 3, "trim": {"x": 1, "y": 1}}
    source = {"paths": ["/p"], "values": values, "overrides": {"b": 2}}
    current = Configuration({}, values | {"a": 7})
    edited, _ = apply_edits({}, [source], {"/p": "{a: 1, b: 9, trim: {x: 1, y: true}}"}, current)
    assert edited.params == {"a": 7, "b": 2, "trim": {"x": 1, "y": True}}
    assert current.list_differences(edited) == ["gone", "trim.y"]


def test_variables_are_found_in_commands_and_scripts(tmp_path: Path) -> None:
    (tmp_path / "plot.py").write_text("import os; os.environ['DPI']")
    tasks = {"a": {"shell": "echo ${CUTOFF:-10} $OWN", "env": {"OWN": "1"}}, "b": {"script": "plot.py"}}
    definition = {"directory": str(tmp_path), "source_paths": ["plot.py"], "tasks": tasks}
    assert list_mentioned_names(definition) == {"CUTOFF", "DPI"}


def test_other_value_counts_only_if_a_command_supplies_it(harness: EventsHarness, monkeypatch: Any) -> None:
    first = harness.start_run(TASKS)
    run: RunRow = harness.transact(lambda tx: tx.runs.load([first])[first])
    run.used_variables = '{"CUTOFF": "000000"}'
    monkeypatch.setenv("CUTOFF", "7")
    assert [list_unknown_variables(run, env) for env in (None, {}, {"CUTOFF": "7"})] == [["CUTOFF"], ["CUTOFF"], []]
