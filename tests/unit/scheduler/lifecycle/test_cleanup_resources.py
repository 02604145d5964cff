"""Tests that a cleaned-up resource is recreated before it is used, and that cleanups run in reverse order."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.core.errors import InvalidWorkflowError
from warrener.core.run_states import RunState
from warrener.workflows.planning.definition import WorkflowDefinition

NESTED = {
    "net": call(),
    "subnet": call(needs=["net"]),
    "vm": call(needs=["subnet"]),
    "work": call(needs=["vm"]),
    "delete-net": call(cleanup={"of": "net"}),
    "delete-vm": call(cleanup={"of": "vm"}),
}
IN_ORDER = ["net", "subnet", "vm", "work", "delete-vm", "delete-net"]
CLUSTER = {"start": call(), "train": call(needs=["start"]), "stop": call(cleanup={"of": "start"})}


@pytest.mark.parametrize("cancel", [False, True])
def test_resources_are_cleaned_up_in_reverse_order_of_creation(cancel: bool) -> None:
    driver = RunDriver(NESTED)
    driver.succeed("net", "subnet", "vm")
    if cancel:
        driver.cancel()
    assert driver.finish() == IN_ORDER[4 if cancel else 3 :]


@pytest.mark.parametrize("alone", [False, True])
def test_rerun_recreates_nested_resources_in_order(alone: bool) -> None:
    driver = RunDriver(NESTED)
    driver.finish()
    driver.command("rerun", tasks=["work"], skip_downstream=alone)
    assert (driver.finish(), driver.state) == (IN_ORDER, RunState.SUCCEEDED)


def test_single_task_rerun_does_not_repeat_other_users_of_resource() -> None:
    driver = RunDriver({**CLUSTER, "compare": call(needs=["start"]), "publish": call(needs=["train"])})
    driver.finish()
    driver.command("rerun", tasks=["train"], skip_downstream=True)
    assert driver.finish() == ["start", "train", "stop"]
    driver.command("rerun", tasks=["publish"], skip_downstream=True)
    assert driver.finish() == ["publish"]


def test_recreated_resource_is_not_created_twice() -> None:
    driver = RunDriver({**CLUSTER, "compare": call(needs=["start"])})
    driver.finish()
    driver.command("rerun", tasks=["train"])
    driver.succeed("start", "train")
    driver.command("rerun", tasks=["train"])
    assert driver.finish() == ["compare", "train", "stop"]


@pytest.mark.parametrize(
    ("start", "parts"), [(call(for_each=[0, 1]), ["start[0]", "start[1]"]), ({"workflow": "inner"}, ["one", "two"])]
)
def test_retry_fully_recreates_partly_created_resource(start: dict[str, Any], parts: list[str]) -> None:
    driver = RunDriver({**CLUSTER, "start": start}, workflows={"inner": {"tasks": {"one": call(), "two": call()}}})
    driver.succeed(parts[0])
    driver.fail(parts[1])
    assert driver.finish() == ["stop"]
    driver.command("rerun")
    assert driver.finish() == [*parts, "train", "stop"]


def test_rerun_of_one_item_recreates_all_cleaned_up_items() -> None:
    driver = RunDriver({**CLUSTER, "start": call(for_each=[0, 1])})
    driver.finish()
    driver.command("rerun", tasks=["start[1]"])
    assert driver.finish() == ["start[0]", "start[1]", "train", "stop"]


def test_cleaned_up_resource_is_recreated_for_generated_task() -> None:
    driver = RunDriver({**CLUSTER, "plan": call(generates_tasks=True)})
    driver.succeed("start", "train", "stop")
    driver.succeed("plan", output={"tasks": {"late": call(needs=["start"])}})
    assert (driver.finish(), driver.state) == (["start", "late", "stop"], RunState.SUCCEEDED)


@pytest.mark.parametrize("name", ["start", "stop"])
@pytest.mark.parametrize("form", [call(cache=True), {"workflow": "middle"}], ids=["task", "workflow"])
def test_cache_is_rejected_where_hit_would_contradict_cleanup(name: str, form: dict[str, Any]) -> None:
    workflows = {"middle": {"tasks": {"a": {"workflow": "inner"}}}, "inner": {"tasks": {"b": call(cache=True)}}}
    tasks = {**CLUSTER, name: {**form, **({"cleanup": {"of": "start"}} if name == "stop" else {})}}
    with pytest.raises(InvalidWorkflowError, match=f"tasks.{name}.*a cache hit would"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, "workflows": workflows})
    user = {**form, "needs": ["start"]}
    assert WorkflowDefinition.parse(
        {"workflow": "w", "tasks": {**CLUSTER, "train": user}, "workflows": workflows}
    ).uses_cache
