"""Tests for parsing WfFormat executions, and for turning them into workflows that replay their run times."""

from __future__ import annotations

import json
from typing import Any

import pytest

from warrener import replay as app
from warrener.core.errors import InvalidWorkflowError
from warrener.core.validation_messages import MAX_PROBLEMS
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.importers.wfformat import RecordedExecution, WfFormatTask, build_replay_workflow, parse_execution


def document(
    *tasks: tuple[str, list[str]], seconds: dict[str, Any] | None = None, version: Any = "1.5"
) -> dict[str, Any]:
    """Build a WfFormat document from tasks and their parents. Run times default to one second."""
    children = {name: [child for child, parents in tasks if name in parents] for name, _ in tasks}
    specified = [{"name": n, "id": n, "parents": p, "children": children[n]} for n, p in tasks]
    duration = dict.fromkeys((name for name, _ in tasks), 1.0) if seconds is None else seconds
    executed = [{"id": n, "runtimeInSeconds": s, "command": {"program": "x"}} for n, s in duration.items()]
    return {
        "name": "Montage-0.5", "schemaVersion": version, "author": {"name": "somebody"},
        "workflow": {
            "specification": {"tasks": specified, "files": [{"id": "f", "sizeInBytes": 1}]},
            "execution": {"makespanInSeconds": 9, "tasks": executed, "machines": []},
        },
    }  # fmt: skip


DIAMOND = document(("a", []), ("b", ["a"]), ("c", ["a"]), ("d", ["b", "c"]), seconds={"a": 1, "b": 2.5, "c": 0, "d": 4})


def read(value: Any) -> RecordedExecution:
    return parse_execution(json.dumps(value), "wf.json")


def get_parse_error(value: Any) -> str:
    with pytest.raises(InvalidWorkflowError) as caught:
        parse_execution(value if isinstance(value, str) else json.dumps(value), "wf.json")
    return str(caught.value)


# ── Parsing ──


def test_tasks_are_parsed_with_dependencies_and_run_times() -> None:
    assert read(DIAMOND) == RecordedExecution(
        "Montage-0.5",
        (
            WfFormatTask("a", 1, ()),
            WfFormatTask("b", 2.5, ("a",)),
            WfFormatTask("c", 0, ("a",)),
            WfFormatTask("d", 4, ("b", "c")),
        ),
    )


@pytest.mark.parametrize("side", ["parents", "children"])
def test_either_parents_or_children_define_dependency(side: str) -> None:
    value = document(("b", ["a"]), ("a", []))
    for task in value["workflow"]["specification"]["tasks"]:
        del task[side]
    assert [task.needs for task in read(value).tasks] == [("a",), ()]


# ── Replay workflows ──


def test_replay_task_waits_in_worker_for_scaled_run_time() -> None:
    workflow = build_replay_workflow(read(DIAMOND), time_scale=0.1)
    definition = WorkflowDefinition.parse(workflow)
    assert definition.name == "montage-0-5"
    assert definition.definition["tasks"]["b"] == {
        "expected_duration": 0.25, "call": {"function": "replay.wait", "args": {"seconds": 0.25}}, "needs": ["a"],
    }  # fmt: skip
    assert definition.definition["tasks"]["c"]["expected_duration"] == 0
    assert f"{app.wait.settings['worker']}.{app.wait.__name__}" == "replay.wait"


def test_real_replay_runs_sleep_processes() -> None:
    tasks = build_replay_workflow(read(DIAMOND), real=True, name="again")["tasks"]
    assert tasks["b"]["argv"] == ["sleep", "2.500000"]
    assert tasks["b"]["expected_duration"] == 2.5


def test_tiny_time_scale_does_not_produce_scientific_notation() -> None:
    tasks = build_replay_workflow(read(DIAMOND), real=True, time_scale=1e-9)["tasks"]
    assert tasks["d"]["argv"] == ["sleep", "0.000000"]


def test_every_id_gets_unique_task_name() -> None:
    ids = ["a b", "a-b", "a/b", "ümlaut", "!!!", "-x-", "x" * 300, "x" * 299, "plain"]
    workflow = build_replay_workflow(read(document(*((item, []) for item in ids))))
    assert list(workflow["tasks"])[:6] == ["a-b-2", "a-b", "a-b-3", "mlaut", "task", "x"]
    assert len(workflow["tasks"]) == len(ids)
    assert workflow["tasks"]["a-b-2"]["description"] == "a b"
    assert "description" not in workflow["tasks"]["plain"]
    assert WorkflowDefinition.parse(
        build_replay_workflow(read(document(*((item, []) for item in ids))))
    ).task_names == tuple(workflow["tasks"])


@pytest.mark.parametrize(("text", "name"), [("", "replay"), ("!!", "replay"), ("A" * 99, "a" * 64), ("ä-b", "b")])
def test_workflow_name_is_made_valid(text: str, name: str) -> None:
    assert WorkflowDefinition.parse(build_replay_workflow(read(document(("a", [])) | {"name": text}))).name == name


# ── Invalid input ──


def test_invalid_json_is_reported_with_position() -> None:
    assert get_parse_error("{\n  nonsense") == (
        "wf.json: invalid JSON: line 2, column 3: Expecting property name enclosed in double quotes"
    )


@pytest.mark.parametrize("text", ["[" * 100_000, '{"a": ' + "9" * 10_000 + "}"])
def test_pathological_json_is_rejected(text: str) -> None:
    assert get_parse_error(text).startswith("wf.json: cannot parse the JSON")


@pytest.mark.parametrize("value", [[], 3, None])
def test_json_that_is_not_mapping_is_rejected(value: Any) -> None:
    assert "not a WfFormat document: expected a mapping" in get_parse_error(value)


def test_document_without_schema_version_is_rejected() -> None:
    assert get_parse_error({"name": "x"}) == "wf.json: not a WfFormat document: schemaVersion is missing"


@pytest.mark.parametrize("version", ["1.3", 1.5, None, "2.0"])
def test_unsupported_schema_version_is_reported(version: Any) -> None:
    assert f"WfFormat {version} is not supported, only 1.5" in get_parse_error(document(("a", []), version=version))


def test_missing_field_is_reported() -> None:
    assert get_parse_error({"schemaVersion": "1.5"}) == "wf.json: the field 'workflow' is missing"
    value = document(("a", []))
    del value["workflow"]["specification"]["tasks"][0]["id"]
    assert get_parse_error(value) == "wf.json: workflow.specification.tasks[0]: the field 'id' is missing"


def test_workflow_without_tasks_is_rejected() -> None:
    assert get_parse_error(document()) == "wf.json: workflow.specification.tasks: must not be empty"


def test_unknown_parent_is_reported() -> None:
    value = document(("first", []), ("b", ["firts"]))
    assert get_parse_error(value) == (
        "wf.json: workflow.specification.tasks.b.parents: there is no task 'firts'; did you mean 'first'?"
    )


def test_unknown_child_is_reported() -> None:
    value = document(("a", []))
    value["workflow"]["specification"]["tasks"][0]["children"] = ["zzz"]
    assert get_parse_error(value) == "wf.json: workflow.specification.tasks.a.children: there is no task 'zzz'"


def test_duplicate_task_id_is_rejected() -> None:
    assert "2 tasks have the id 'a'" in get_parse_error(document(("a", []), ("a", [])))


@pytest.mark.parametrize(
    ("tasks", "cycle"),
    [
        ([("a", ["a"])], "a → a"),
        ([("a", []), ("b", ["a", "d"]), ("c", ["b"]), ("d", ["c"]), ("e", ["d"])], "b → d → c → b"),
    ],
)
def test_dependency_cycle_is_reported(tasks: list[tuple[str, list[str]]], cycle: str) -> None:
    assert get_parse_error(document(*tasks)) == f"wf.json: dependency cycle: {cycle}"


def test_long_cycle_is_truncated_in_error() -> None:
    tasks = [(f"t{n:03}", [f"t{(n + 1) % 300:03}"]) for n in range(300)]
    assert get_parse_error(document(*tasks)).count("→") == 20


def test_document_without_execution_is_rejected() -> None:
    value = document(("a", []))
    del value["workflow"]["execution"]
    assert "no task run times are recorded" in get_parse_error(value)


def test_missing_run_time_is_reported() -> None:
    value = document(("a", []), ("b", []), seconds={"a": 1, "b": None})
    assert get_parse_error(value) == "wf.json: workflow.execution.tasks: the task 'b' has no runtimeInSeconds"


@pytest.mark.parametrize("seconds", [-1, "3", float("nan"), float("inf"), True])
def test_invalid_run_time_is_rejected(seconds: Any) -> None:
    assert "wf.json: workflow.execution.tasks[0].runtimeInSeconds: " in get_parse_error(
        document(("a", []), seconds={"a": seconds})
    )


def test_all_problems_are_reported_together() -> None:
    value = document(("a", ["x"]), ("b", ["y"]), seconds={"a": 1})
    assert len(get_parse_error(value).splitlines()) == 3


def test_last_task_of_large_file_is_validated() -> None:
    tasks = [{"id": str(n), "runtimeInSeconds": 1} for n in range(MAX_PROBLEMS + 2)]
    tasks[-1] |= {"parents": ["unknown"]}
    workflow = {"specification": {"tasks": tasks}, "execution": {"tasks": tasks}}
    with pytest.raises(InvalidWorkflowError, match="there is no task 'unknown'"):
        parse_execution(json.dumps({"schemaVersion": "1.5", "workflow": workflow}), "x.json")
