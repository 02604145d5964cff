"""Tests that the CLI does not let a run use different inputs than the user expects."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from warrener.model.task_states import TaskRole, TaskState
from warrener.workflows.loader import load_workflow
from warrener_services.cli.formatting.runs import suggest_next_commands
from warrener_services.cli.input_parsing import read_params


def make_task(name, kind, state):
    return SimpleNamespace(
        role=TaskRole.TASK,
        name=name,
        kind=kind,
        state=state,
        worker="a",
        cause=None,
        message=None,
        partial_output_dir=None,
        is_dynamic=False,
        excused=False,
    )


def test_label_in_a_list_parameter_is_not_read_as_another_number(tmp_path):
    definition = load_workflow("workflow: w\nparams: {samples: [a], rate: 0.5}\ntasks: {t: {argv: [a]}}")
    file = tmp_path / "params.yaml"
    file.write_text("samples: [1.1, 1.10]")
    assert read_params(definition.params, ["samples=[1.1, 1.10]"]) == {"samples": ["1.1", "1.10"]}
    assert read_params(definition.params, [], [file]) == {"samples": ["1.1", "1.10"]}
    assert read_params(definition.params, ["samples=['1.10']", "rate=0.10"]) == {"samples": ["1.10"], "rate": 0.1}


@pytest.mark.parametrize(("kind", "warns"), [("stage", True), ("job", False)])
def test_failed_run_warns_that_a_retry_keeps_staged_files(kind, warns):
    tasks = [
        make_task("fetch", kind, TaskState.SUCCEEDED),
        make_task("count", "job", TaskState.FAILED),
    ]
    lines = suggest_next_commands(
        SimpleNamespace(id="r1", state="failed", tasks=tasks, latest_run=None, is_finished=True)
    )
    assert any("are not staged again" in line for line in lines) is warns


def test_failed_run_explains_how_to_rerun_an_edited_workflow():
    tasks = [make_task("count", "job", TaskState.FAILED)]
    lines = suggest_next_commands(
        SimpleNamespace(id="r1", state="failed", tasks=tasks, latest_run=None, is_finished=True)
    )
    assert lines[-2:] == ["Run it again: warrener rerun r1", "If you have edited the workflow, add --with FILE."]
