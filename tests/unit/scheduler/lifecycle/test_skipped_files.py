"""Tests that a job gets the files that skips have left, and that a run never succeeds because all was skipped."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import FakeWorker, job
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_kinds import PUBLISH_TASK_NAME, TaskKind

SHEET = "s,lane,layout\nA,1,paired\nB,1,single\nB,2,single\n"
SAMPLES = "s,layout\nA,paired\nB,single\n"
TABLE = {"table": "sheet.csv"}
SWITCH = {"switch": {"on": "'left'", "cases": {"left": "left"}, "default": "right"}}


def step(inputs: str | dict[str, str], outputs: str, **fields: Any) -> dict[str, Any]:
    """Return a job with paths separated by spaces, in which `<x>` is short for `{{ x }}`."""

    def split(text: str) -> list[str]:
        return [path.replace("<", "{{ ").replace(">", " }}") for path in text.split()]

    named = split(inputs) if isinstance(inputs, str) else {name: split(text)[0] for name, text in inputs.items()}
    return job(inputs=named, outputs=split(outputs), cache=False, **fields)


class Pipeline(RunDriver):
    """A run in which every job succeeds. `inputs` has the inputs of those that have run, and of the publish task."""

    def __init__(self, tasks: dict[str, Any], sheet: str = SAMPLES, **top: Any) -> None:
        super().__init__(tasks, kind=TaskKind.JOB, directory="/project", **top)
        self.inputs: dict[str, str] = {}
        stager = FakeWorker("stager", TaskKind.STAGE, slots=50)
        for _ in range(100):
            if self.state in FINAL_RUN_STATES:
                self.harness.check_invariants()
                return
            self.harness.add_workers(self.worker, stager)
            self.settle(0.1)
            for dispatch in map(self.get_dispatch, self.running):
                if "source" not in dispatch.body:
                    self.inputs[dispatch.task_name] = " ".join(dispatch.body.get("inputs", ()))
                if dispatch.task_kind == TaskKind.STAGE:
                    page = {"items": [[0, sheet]], "next": None}
                    self.harness.deliver(stager.report(self.harness.grant(stager, dispatch), output=page))
                else:
                    self.succeed(dispatch.task_name)
        raise AssertionError(f"the run does not end: {self.harness.get_states(self.run)}")

    def list_inputs(self, task: str) -> dict[str, str]:
        return {name: inputs for name, inputs in self.inputs.items() if name.partition("[")[0] == task}

    def get_message(self, task: str) -> str:
        return str(self.harness.get_task(self.run, [*self.harness.get_states(self.run)].index(task)).message)


def trim(single: str = "layout == 'single'", paired: str = "layout == 'paired'", **fields: Any) -> dict[str, Any]:
    return {
        "single": step("", "se/<s>", when=single, **({"for_each": TABLE} | fields)),
        "paired": step("", "pe/<s>.1 pe/<s>.2", when=paired, **({"for_each": TABLE} | fields)),
    }


READS = "se/<s> pe/<s>.1 pe/<s>.2"
BY_LIST = {"over": ["A", "B"], "as": "s"}


@pytest.mark.parametrize("own", [{}, {"for_each": TABLE}])
@pytest.mark.parametrize(("writers", "first", "second"), [
    (trim(), "pe/A.1 pe/A.2", "se/B"),
    (trim("s == 'B'", "s == 'A'", for_each=BY_LIST), "pe/A.1 pe/A.2", "se/B"),
    (trim("false", "true"), "pe/A.1 pe/A.2", "pe/B.1 pe/B.2"),
    (trim("true", "false"), "se/A", "se/B"),
    (trim("false", "true", for_each=BY_LIST), "pe/A.1 pe/A.2", "pe/B.1 pe/B.2"),
])  # fmt: skip
def test_list_takes_the_reads_that_exist(writers: dict[str, Any], first: str, second: str, own: dict[str, Any]) -> None:
    steps = {"align": step(f"{READS} index", "bam/<s>", **own), "table": step("bam/<s>", "table")}
    run = Pipeline({**writers, "index": step("", "index"), **steps}, publish=["table"])
    assert run.list_inputs("align") == {"align[A]": f"{first} index", "align[B]": f"{second} index"}
    assert (run.inputs["table"], run.state) == ("bam/A bam/B", RunState.SUCCEEDED)


def test_steps_that_follow_one_map_stand_in_for_each_other() -> None:
    run = Pipeline({
        "fetch": step("", "raw/<s>", for_each=TABLE),
        "single": step("raw/<s>", "se/<s>", when="layout == 'single'"),
        "paired": step("raw/<s>", "pe/<s>", when="layout == 'paired'"),
        "align": step("se/<s> pe/<s>", "bam/<s>"),
        "table": step("bam/<s> notes/<layout>", "table"),
    })  # fmt: skip
    assert run.list_inputs("align") == {"align[A]": "pe/A", "align[B]": "se/B"}
    assert run.inputs["table"] == "bam/A bam/B notes/paired notes/single"


def test_list_gathers_the_lanes_of_either_layout() -> None:
    run = Pipeline({
        "single": step("", "se/<s>_<lane>", for_each=TABLE, when="layout == 'single'"),
        "paired": step("", "pe/<s>_<lane>", for_each=TABLE, when="layout == 'paired'"),
        "merge": step("se/<s>_<lane> pe/<s>_<lane>", "all/<s>"),
        "table": step("all/<s> notes/<layout>", "table"),
    }, SHEET)  # fmt: skip
    assert run.list_inputs("merge") == {"merge[A]": "pe/A_1", "merge[B]": "se/B_1 se/B_2"}
    assert run.inputs["table"] == "all/A all/B notes/paired notes/single"


@pytest.mark.parametrize("inputs", ["se/<s> pe/<s>.1", "se/* pe/<s>.1"])
def test_report_takes_the_only_layout_in_the_table(inputs: str) -> None:
    run = Pipeline({**trim(), "report": step(inputs, "report")}, "s,layout\nA,paired\n")
    assert (run.inputs["report"], run.state) == ("pe/A.1", RunState.SUCCEEDED)


def test_long_list_takes_the_one_file_that_exists() -> None:
    writers = {f"t{n}": step("", f"results-of-a-step/{n}", when=n == 7) for n in range(300)}
    inputs = " ".join(f"results-of-a-step/{n}" for n in range(300))
    assert Pipeline({**writers, "use": step(inputs, "out")}).inputs["use"] == "results-of-a-step/7"


def test_list_takes_the_file_of_the_branch_that_has_run() -> None:
    branches = {name: step("", name, needs=[{"task": "fork", "case": name}]) for name in ("left", "right")}
    assert Pipeline({"fork": SWITCH, **branches, "use": step("left right", "out")}).inputs["use"] == "left"


@pytest.mark.parametrize("inputs", ["se/<s> index", "se/<s> mine/<s>", {"reads": "se/<s>", "other": "pe/<s>.1"}])
def test_shared_source_or_named_file_does_not_stand_in_for_the_reads(inputs: Any) -> None:
    run = Pipeline({**trim(), "index": step("", "index"), "align": step(inputs, "bam/<s>")})
    assert run.harness.get_states(run.run)["align[A]"] == "skipped"


NOTHING = {"a": step("", "a/<s>", for_each=TABLE, when="layout == 'typo'"), "b": step("a/<s>", "b/<s>")}


def test_gather_that_skips_have_emptied_fails() -> None:
    run = Pipeline({**NOTHING, "table": step("b/<s>", "table")})
    assert (run.state, run.get_message("table")) == (
        RunState.FAILED,
        (
            "the input b/{{ s }} has no files, because every item of 'b' that writes it was skipped. "
            "If that is intended, "
            "skip this task with `when: s | length > 0`, or let it run by adding `optional: true` to 'b'"
        ),
    )


@pytest.mark.parametrize(("changes", "expected"), [
    ({"table": step("b/<s>", "table", when="s | length > 0")}, {}),
    ({"b": NOTHING["b"] | {"optional": True}}, {"table": ""}),
    ({"a": NOTHING["a"] | {"optional": True}}, {"table": ""}),
    ({"a": step("", "a/<s>", for_each={"over": [], "as": "s"}, when="s == 'A'")}, {"table": ""}),
])  # fmt: skip
def test_gather_may_be_empty_if_that_is_allowed(changes: dict[str, Any], expected: dict[str, str]) -> None:
    run = Pipeline({**NOTHING, "table": step("b/<s>", "table")} | changes)
    assert (run.state, run.inputs) == (RunState.SUCCEEDED, expected)


REPORT = {"qc": step("", "qc", when=False), "plot": step("qc", "out/plot"), "other": step("", "out/other")}


@pytest.mark.parametrize(("tasks", "publish", "expected"), [
    (REPORT, ["qc"], ("the result qc is missing, because qc was skipped. If that is intended, write "
     '`publish: {files: [...], optional: ["qc"]}`')),
    (REPORT, ["out/"], "the result out/plot is missing, because plot was skipped"),
    (NOTHING, ["b/"], "is missing, because b[A] and 1 more were skipped"),
    (trim("false", "false") | {"align": step(READS, "bam/<s>")}, ["bam/"], "is missing, because align was skipped"),
    (trim(), ["se/A"], "the result se/A is missing, because single[A] was skipped"),
])  # fmt: skip
def test_skips_must_not_leave_out_a_result(tasks: dict[str, Any], publish: list[str], expected: str) -> None:
    run = Pipeline(tasks, publish=publish)
    assert run.state is RunState.FAILED
    assert expected in run.get_message(PUBLISH_TASK_NAME)


@pytest.mark.parametrize(("tasks", "publish"), [
    (REPORT, {"files": ["out/"], "optional": "out/plot"}),
    (REPORT | {"qc": REPORT["qc"] | {"optional": True}}, ["qc", "out/"]),
    (NOTHING, {"files": ["b/"], "optional": ["b/"]}),
    (trim(), ["se/", "pe/"]),
    ({"a": step("", "a/<item>", for_each=[], when="item == 'A'")}, ["a/"]),
    ({"split": step("", "c/{chunk}", when=True), "count": step("c/<chunk>", "n/<chunk>")}, ["c/", "n/"]),
])  # fmt: skip
def test_result_may_be_missing_if_that_is_allowed(tasks: dict[str, Any], publish: Any) -> None:
    assert Pipeline(tasks, publish=publish).state is RunState.SUCCEEDED


def test_user_may_skip_the_task_that_writes_a_result() -> None:
    run = RunDriver({"a": step("", "a", when=True)}, kind=TaskKind.JOB, directory="/project", publish=["a"])
    run.fail("a")
    run.skip_failed("a")
    assert run.state is RunState.SUCCEEDED
