"""Tests of which tasks run in a linked run: after `rerun`, `--from`, `--only`, `--with` and skipping a failed task."""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import call
from warrener.core.errors import ConflictError, NotFoundError
from warrener_services.scheduler.lifecycle import expansion


class Step(NamedTuple):
    """One run of a chain. Names are separated by spaces.

    Attributes:
        command: `run`, `rerun`, `from TASK...`, `only TASK...`, `skip TASK`, or `pass TASK` for `--as succeeded`.
        runs: The tasks that are expected to run, in alphabetical order.
        state: The expected state of the run.
        failing: The tasks that fail.
        cancel_at: The task during which a user cancels the run. It counts among `runs`.
    """

    command: str
    runs: str
    state: str = "succeeded"
    failing: str = ""
    cancel_at: str = ""


def send_command(driver: RunDriver, command: str) -> None:
    match command.split():
        case ["keep"]:
            driver.rerun(choose=["keep-work"])
        case ["rerun" | "from", *names]:
            driver.rerun(*names)
        case ["only", *names]:
            driver.rerun(*names, only=True)
        case ["skip", name]:
            driver.skip_failed(name)
        case ["pass", name]:
            driver.skip_failed(name, succeeded=True, output=5)


def perform(driver: RunDriver, step: Step, *, crashes: bool) -> Step:
    """Perform a step, and return it with the tasks that have run and the state in which the run has ended."""
    send_command(driver, step.command)
    names = []
    for _ in range(100):
        if driver.harness.get_run(driver.run).is_finished:
            break
        if crashes:
            driver.harness.crash()
            driver.settle()
        if not driver.running:
            driver.settle(seconds=6)
            continue
        name = driver.running[0]
        names.append(name)
        if name == step.cancel_at:
            driver.cancel()
        elif name in step.failing.split():
            driver.fail(name)
        else:
            driver.succeed(name, output=1)
    driver.harness.check_invariants()
    return step._replace(runs=" ".join(sorted(names)), state=driver.state)


def each(name: str) -> dict[str, Any]:
    return {"task": name, "each": True}


def with_handler(join: str) -> dict[str, Any]:
    tasks = {
        "a": call(),
        "handler": call(needs=[{"task": "a", "on": "failed"}], handles_failure=True),
        "next": call(needs=["a"]),
        "join": call(needs=["next", "handler"], join=join),
        "other": call(),
    }
    return {"tasks": tasks}


CHAIN: dict[str, Any] = {
    "tasks": {"a": call(), "b": call(args={"x": "{{ tasks.a.output }}"}), "c": call(needs=["b"]), "d": call()}
}
MAPS: dict[str, Any] = {
    "tasks": {"m": call(for_each=[1, 2]), "n": call(needs=[each("m")]), "z": call(needs=["m", "n"])}
}
TOLERANT_MAPS = {"tasks": {**MAPS["tasks"], "m": call(for_each={"over": [1, 2, 3], "tolerate": 1})}}
FAIL_FAST_MAPS = {
    "tasks": {**MAPS["tasks"], "m": call(for_each={"over": [1, 2], "max_parallel": 1, "on_failure": "fail_fast"})}
}
MAP_AFTER_TASK = {"tasks": {"a": call(), "m": call(needs=["a"], for_each=[1, 2, 3], when="item != 2")}}
FINALLY = {
    "tasks": {"a": call(), "b": call(needs=["a"]), "mail": call(), "tidy": call(for_each=[1, 2])},
    "finally": ["mail", "tidy"],
}
SWITCH = {
    "tasks": {
        "a": call(),
        "s": {"switch": {"on": "tasks.a.output", "cases": {"1": "one"}, "default": "other"}},
        "one": call(needs=[{"task": "s", "case": "one"}]),
        "other": call(needs=[{"task": "s", "case": "other"}]),
    }
}
ALLOWED = {"tasks": {"a": call(allow_failure=True), "b": call(needs=[{"task": "a", "on": "done"}]), "c": call()}}
STOPPING = {"tasks": {"a": call(), "b": call(delay="5s"), "c": call(delay="5s")}, "on_failure": "stop"}

ALL_OF_CHAIN = Step("run", "a b c d")
ALL_OF_MAPS = Step("run", "m[0] m[1] n[0] n[1] z")
ALL_OF_FINALLY = Step("run", "a b mail tidy[0] tidy[1]")
B_FAILS = Step("run", "a b d", "failed", failing="b")
ITEM_FAILS = Step("run", "m[0] m[1] n[1]", "failed", failing="m[0]")
FAILURE_IS_HANDLED = Step("run", "a handler join other", "failed", failing="a other")

CHAINS: dict[str, tuple[dict[str, Any], list[Step]]] = {
    "rerun": (CHAIN, [B_FAILS, Step("rerun", "b", "failed", failing="b"), Step("rerun", "b c")]),
    "rerun after cancel": (CHAIN, [Step("run", "a b", "cancelled", cancel_at="b"), Step("rerun", "b c d")]),
    "from": (CHAIN, [ALL_OF_CHAIN, Step("from a", "a b c"), Step("from b d", "b c d")]),
    "from leaves other failures": (CHAIN, [B_FAILS, Step("from d", "d", "failed"), Step("rerun", "b c")]),
    "from a task whose dependency has failed": (CHAIN, [B_FAILS, Step("from c", "", "failed"), Step("rerun", "b c")]),
    "from fails": (CHAIN, [ALL_OF_CHAIN, Step("from a", "a", "failed", failing="a"), Step("rerun", "a b c")]),
    "only": (CHAIN, [ALL_OF_CHAIN, Step("only a", "a"), Step("only b", "b")]),
    "only a failed task": (CHAIN, [B_FAILS, Step("only b", "b", "failed"), Step("rerun", "c")]),
    "results that only has kept are compared before from": (
        CHAIN,
        [ALL_OF_CHAIN, Step("only a", "a"), Step("from d", "b c d")],
    ),
    "results that only has kept are compared in a rerun": (
        CHAIN,
        [Step("run", "a b c d", "failed", failing="d"), Step("only a", "a", "failed"), Step("rerun", "b c d")],
    ),
    "skip": (CHAIN, [B_FAILS, Step("skip b", "")]),
    "skip as succeeded": (CHAIN, [B_FAILS, Step("pass b", "c")]),
    "skipped task stays skipped": (
        CHAIN,
        [Step("run", "a b d", "failed", failing="b d"), Step("pass b", "c", "failed"), Step("rerun", "d")],
    ),
    "skipped task runs if it is named": (CHAIN, [B_FAILS, Step("skip b", ""), Step("from b", "b c")]),
    "skipped task runs after its dependency": (CHAIN, [B_FAILS, Step("skip b", ""), Step("from a", "a b c")]),
    "middle run is cancelled before a succeeded task": (
        CHAIN,
        [ALL_OF_CHAIN, Step("from a", "a", "cancelled", cancel_at="a"), Step("rerun", "a b c")],
    ),
    "middle run is cancelled after its first task": (
        CHAIN,
        [ALL_OF_CHAIN, Step("from a", "a b", "cancelled", cancel_at="b"), Step("rerun", "b c")],
    ),
    "middle run is cancelled before a named task": (
        CHAIN,
        [ALL_OF_CHAIN, Step("only a c", "a", "cancelled", cancel_at="a"), Step("rerun", "a b c")],
    ),
    "middle runs are cancelled before a failed task": (
        CHAIN,
        [B_FAILS, *[Step("rerun", "b", "cancelled", cancel_at="b")] * 2, Step("rerun", "b c")],
    ),
    "middle run is cancelled before it has all items": (
        MAPS,
        [ITEM_FAILS, Step("rerun", "m[0]", "cancelled", cancel_at="m[0]"), Step("rerun", "m[0] n[0] z")],
    ),
    "failed item": (MAPS, [ITEM_FAILS, Step("rerun", "m[0] n[0] z")]),
    "from an item": (MAPS, [ITEM_FAILS, Step("from m[0]", "m[0] n[0] z"), Step("from m[1]", "m[1] n[1] z")]),
    "from a map": (MAPS, [ITEM_FAILS, Step("from m", ALL_OF_MAPS.runs), Step("from n", "n[0] n[1] z")]),
    "only a map or an item": (MAPS, [ALL_OF_MAPS, Step("only m", "m[0] m[1]"), Step("only n[1]", "n[1]")]),
    "item is skipped as succeeded": (MAPS, [ITEM_FAILS, Step("pass m[0]", "n[0] z")]),
    "item is skipped": (MAPS, [ITEM_FAILS, Step("skip m[0]", "z")]),
    "tolerated item stays failed": (
        {"tasks": {"m": TOLERANT_MAPS["tasks"]["m"], "z": call(needs=["m"])}},
        [Step("run", "m[0] m[1] m[2] z", "failed", failing="m[0] z"), Step("rerun", "z")],
    ),
    "too many failed items": (
        TOLERANT_MAPS,
        [Step("run", "m[0] m[1] m[2] n[2]", "failed", failing="m[0] m[1]"), Step("rerun", "m[0] m[1] n[0] n[1] z")],
    ),
    "map that failed fast": (
        FAIL_FAST_MAPS,
        [Step("run", "m[0]", "failed", failing="m[0]"), Step("rerun", ALL_OF_MAPS.runs)],
    ),
    "from an item of a map that failed fast": (
        FAIL_FAST_MAPS,
        [Step("run", "m[0]", "failed", failing="m[0]"), Step("from m[0]", ALL_OF_MAPS.runs)],
    ),
    "map is skipped": (
        FAIL_FAST_MAPS,
        [Step("run", "m[0]", "failed", failing="m[0]"), Step("skip m", ""), Step("from m", ALL_OF_MAPS.runs)],
    ),
    "map is skipped as succeeded": (
        FAIL_FAST_MAPS,
        [Step("run", "m[0]", "failed", failing="m[0]"), Step("pass m", "", "failed"), Step("from m", ALL_OF_MAPS.runs)],
    ),
    "items follow the dependency of their map": (
        MAP_AFTER_TASK,
        [
            Step("run", "a m[0] m[2]", "failed", failing="m[2]"),
            Step("from a", "a m[0] m[2]", "failed", failing="m[0]"),
            Step("rerun", "m[0]"),
        ],
    ),
    "item with a false condition": (MAP_AFTER_TASK, [Step("run", "a m[0] m[2]"), Step("from m[1]", "")]),
    "switch": (SWITCH, [Step("run", "a one"), Step("from a", "a one"), Step("from s", "one"), Step("only a", "a")]),
    "switch after a skipped task": (SWITCH, [Step("run", "a", "failed", failing="a"), Step("pass a", "other")]),
    "finally after from and only": (
        FINALLY,
        [ALL_OF_FINALLY, Step("from b", "b mail tidy[0] tidy[1]"), Step("only a", "a mail tidy[0] tidy[1]")],
    ),
    "finally after skip": (
        FINALLY,
        [Step("run", "a mail tidy[0] tidy[1]", "failed", failing="a mail"), Step("skip a", "mail")],
    ),
    "only failed finally tasks run if no other task does": (
        FINALLY,
        [
            ALL_OF_FINALLY._replace(state="failed", failing="tidy[1]"),
            Step("keep", "tidy[1]"),
            Step("from mail", "mail"),
        ],
    ),
    "allowed failure": (
        ALLOWED,
        [Step("run", "a b c", "failed", failing="a c"), Step("rerun", "c"), Step("from a", "a b")],
    ),
    "task that may fail is left out": (
        {"tasks": {"a": call(), "b": call(needs=["a"], allow_failure=True)}},
        [Step("run", "a", "failed", failing="a"), Step("only a", "a", "failed"), Step("rerun", "b")],
    ),
    "item that may fail is left out": (
        {"tasks": {"m": call(for_each={"over": [1, 2], "max_parallel": 1, "tolerate": 1})}},
        [Step("run", "m[0]", "cancelled", cancel_at="m[0]"), Step("only m[0]", "m[0]", "failed")],
    ),
    "handled failure before any": (with_handler("any"), [FAILURE_IS_HANDLED, Step("rerun", "other")]),
    "handled failure before all_done": (with_handler("all_done"), [FAILURE_IS_HANDLED, Step("rerun", "other")]),
    "handled task is repeated alone": (
        with_handler("any"),
        [FAILURE_IS_HANDLED, Step("only a", "a", "failed"), Step("rerun", "join next other")],
    ),
    "failure stops each run": (
        STOPPING,
        [Step("run", "a", "failed", failing="a"), Step("rerun", "a", "failed", failing="a"), Step("rerun", "a b c")],
    ),
    "from a task that a failure has stopped": (
        STOPPING,
        [Step("run", "a", "failed", failing="a"), Step("from b", "b", "failed"), Step("rerun", "a c")],
    ),
}


@pytest.mark.expensive
@pytest.mark.parametrize("name", CHAINS)
def test_each_run_of_a_chain_runs_the_expected_tasks(name: str) -> None:
    workflow, steps = CHAINS[name]
    driver = RunDriver(**workflow)
    assert [perform(driver, step, crashes=False) for step in steps] == steps


@pytest.mark.slow
@pytest.mark.parametrize("name", CHAINS)
def test_crashes_and_chunks_do_not_change_which_tasks_run(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expansion, "LARGE_RUN_TASKS", 0)
    monkeypatch.setattr(expansion, "CHUNK_ROWS", 1)
    workflow, steps = CHAINS[name]
    driver = RunDriver(**workflow)
    assert [perform(driver, step, crashes=True) for step in steps] == steps


def fail_at_b() -> RunDriver:
    driver = RunDriver(**CHAIN)
    driver.succeed("a", "d", output=7)
    driver.fail("b")
    return driver


def test_finally_task_is_not_reused_if_a_run_in_between_has_worked_without_it() -> None:
    driver = RunDriver({"a": call(), "tidy": call(delay="5s")}, **{"finally": ["tidy"]})
    driver.finish()
    driver.rerun("a")
    driver.succeed("a")
    driver.cancel()
    driver.cancel()
    driver.rerun()
    assert driver.finish() == ["tidy"]


def test_earlier_run_stays_as_it_has_ended() -> None:
    driver = fail_at_b()
    harness = driver.harness
    first = driver.run
    driver.rerun()
    assert driver.get_dispatch("b").attempt == 1
    driver.finish()
    assert harness.get_states(first) == {"a": "succeeded", "b": "failed", "c": "upstream_failed", "d": "succeeded"}
    assert harness.list_published_states(first) == ["running", "failed"]
    assert harness.list_published_states(driver.run) == ["running", "succeeded"]


def test_task_reads_a_reused_output_or_the_new_one() -> None:
    driver = fail_at_b()
    driver.rerun()
    assert driver.get_dispatch("b").body["args"] == {"x": 7}
    driver.finish()
    driver.rerun("a")
    driver.succeed("a", output=8)
    assert driver.get_dispatch("b").body["args"] == {"x": 8}


def test_task_reads_the_output_that_a_user_has_given_to_a_failed_task() -> None:
    driver = RunDriver(**CHAIN)
    driver.fail("a")
    driver.succeed("d")
    driver.skip_failed("a", succeeded=True, output=[7])
    assert driver.get_dispatch("b").body["args"] == {"x": [7]}


def test_outputs_of_reused_and_skipped_items_keep_their_order() -> None:
    reader = call(args={"x": "{{ tasks.m.output }}"})
    driver = RunDriver(tasks={"m": call(for_each=[1, 2, 3], when="item != 2"), "z": reader})
    driver.succeed("m[0]", output=10)
    driver.succeed("m[2]", output=30)
    driver.fail("z")
    driver.rerun()
    assert driver.get_dispatch("z").body["args"] == {"x": [10, None, 30]}


def test_repeating_one_item_recomputes_the_result_of_its_map() -> None:
    driver = RunDriver(**TOLERANT_MAPS)
    driver.fail("m[0]")
    driver.fail("m[1]")
    driver.finish()
    driver.rerun("m[0]", only=True)
    assert driver.finish() == ["m[0]"]
    states = driver.harness.get_states(driver.run)
    assert [states["m"], states["m[1]"], states["z"]] == ["succeeded", "failed", "upstream_failed"]


@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        ({}, ["b", "c"]),
        ({"a": call("demo.g")}, ["a", "b", "c"]),
        ({"d": call(args={"x": 1})}, ["b", "c", "d"]),
        ({"d": call(retries=3, priority=9)}, ["b", "c"]),
        ({"d": call(needs=["b"])}, ["b", "c", "d"]),
        ({"new": call(needs=["a"])}, ["b", "c", "new"]),
    ],
)
def test_edited_workflow_runs_the_changed_and_the_unfinished_tasks(edit: dict[str, Any], expected: list[str]) -> None:
    driver = fail_at_b()
    driver.rerun(workflow={"workflow": "w", "tasks": CHAIN["tasks"] | edit})
    assert driver.finish() == expected


def test_new_parameter_runs_only_the_tasks_that_depend_on_it() -> None:
    driver = RunDriver(CHAIN["tasks"] | {"b": call(needs=["a"], args={"p": "{{ params.p }}"})}, params={"p": 1})
    driver.finish()
    driver.rerun(params={"p": 2})
    assert driver.finish() == ["b", "c"]


def test_task_that_uses_the_id_of_its_run_is_not_repeated() -> None:
    driver = RunDriver({name: call(args={"id": "{{ run.id }}"}) for name in "ab"})
    first = driver.run
    driver.succeed("a")
    driver.fail("b")
    driver.rerun()
    assert driver.running == ["b"]
    assert driver.get_dispatch("b").body["args"] == {"id": first}


def test_run_that_is_cancelled_before_it_has_tasks_passes_its_selection_on() -> None:
    driver = RunDriver(**CHAIN)
    driver.finish()
    driver.run = driver.harness.request_rerun(driver.run, "b")
    driver.cancel()
    assert driver.harness.get_states(driver.run) == {}
    driver.rerun()
    assert driver.finish() == ["b", "c"]


def test_run_that_has_finished_while_paused_continues_without_a_pause() -> None:
    driver = RunDriver({"a": call()})
    driver.command("pause")
    driver.fail("a")
    driver.rerun()
    assert driver.running == ["a"]


def test_rerun_is_refused_if_it_cannot_apply() -> None:
    driver = RunDriver({"a": call()})
    with pytest.raises(ConflictError, match="has not finished"):
        driver.rerun()
    driver.finish()
    with pytest.raises(ConflictError, match="there is nothing to rerun"):
        driver.rerun()
    with pytest.raises(NotFoundError, match="no task"):
        driver.rerun("x")
    with pytest.raises(ConflictError, match="the state of a is succeeded"):
        driver.skip_failed("a")
    assert driver.harness.list_runs() == [driver.run]
