"""Maps over a file that a task has made: the real performer of staging reads it, page by page."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.core.errors import InvalidWorkflow, TaskFailed
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.fs.site import Site
from warrener.messages.reports import Outcome, Reports
from warrener.worker.attempt_runner import unheard
from warrener.worker.executor import Assignment
from warrener.workflow.loader import read_workflow
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.map_items import MAX_FILE_BYTES
from warrener_services.data_staging.executor import StagePerformer
from warrener_services.scheduler.lifecycle import map_readers

ITEM = {"args": {"x": "{{ item }}"}}
FILE = {"lines": "names", "made_by": "list"}
TWO_PAGES = f"{'a' * 40_000}\n{'b' * 40_000}\n"


class Reading:
    """A run whose task `list` makes the file of the map `each`."""

    def __init__(self, rig: Rig, caller: Hand, root: Path) -> None:
        self.rig, self.caller, self.site = rig, caller, Site("local", root)
        self.stager = Hand("stager", Kind.STAGE)
        rig.hire(self.stager)

    def begin(self, text: str, each: dict[str, Any] = FILE, closing: tuple[str, ...] = (), **tasks: Any) -> None:
        tasks = {"list": call(), "each": call(for_each=each, **ITEM), **tasks}
        self.run = begin(self.rig, tasks, params={"end": "mes"}, **{"finally": list(closing)})
        self.file = self.site.run_folder(self.run) / "names"
        self.file.parent.mkdir(parents=True)
        self.file.write_text(text)
        finish(self.rig, self.caller, "list", output="na")
        self.rig.wait(seconds=1)

    def page(self) -> Reports:
        order = self.rig.take_order("each[]")
        grant = self.rig.grant(self.stager, order)
        assignment = Assignment(order, self.site, grant.token, self.stager.boot, None, unheard)
        try:
            return self.stager.report(grant, output=asyncio.run(StagePerformer({}).perform(assignment)))
        except TaskFailed as error:
            return self.stager.report(grant, Outcome.FAILED, cause=error.cause, message=str(error))

    def read(self) -> None:
        while self.states["each[]"] is State.ORDERED:
            self.rig.deliver(self.page())
        self.rig.wait(seconds=1)
        self.rig.check()

    def ask(self, what: What, **detail: Any) -> str | None:
        wish = Wish(self.run, what, self.rig.now, None, json.dumps(detail))
        self.rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
        for _ in range(3):
            self.rig.hire(self.caller, self.stager)
            self.rig.wait(seconds=1)
        return self.rig.do(lambda tx: tx.intents.interventions(self.run))[-1].problem

    def kept(self, n: int = 1) -> list[Any]:
        ref = TaskRef(self.run, n)
        parts = self.rig.do(lambda tx: [tx.maps.items(ref, first) for first in sorted(tx.maps.parts(ref))])
        return [item for part in parts if part for item in json.loads(part.items)]

    def succeeds_with(self, *names: str) -> None:
        for name in names:
            finish(self.rig, self.caller, name)
        assert self.rig.run(self.run).state == RunState.SUCCEEDED
        self.rig.check()

    def has_failed(self, says: str) -> None:
        assert says in (self.rig.task(self.run, 1).message or "")
        assert self.rig.run(self.run).state == RunState.FAILED
        assert "each[0]" not in self.states

    @property
    def states(self) -> dict[str, State]:
        return self.rig.states(self.run)


@pytest.fixture
def reading(rig: Rig, caller: Hand, tmp_path: Path) -> Reading:
    return Reading(rig, caller, tmp_path)


@pytest.mark.parametrize(
    ("fields", "text", "items"),
    [
        ({"lines": "names"}, "mon\r\n\n{{ tü }}", ["mon", "{{ tü }}"]),
        ({"json_lines": "names"}, '{"day": 1}\nnull\n', [{"day": 1}, None]),
        ({"lines": "names", "batch": 2, "max_items": 2}, "a\nb\nc\n", [["a", "b"], ["c"]]),
        ({"lines": "{{ tasks.list.output }}{{ params.end }}"}, "a", ["a"]),
        ({"lines": "names"}, "\n", []),
        ({"lines": "names"}, "\ufeff\r\na", ["a"]),
        ({"json_lines": "names"}, "\ufeff", []),
    ],
)
def test_each_line_is_an_item_that_others_can_follow(
    reading: Reading, fields: dict[str, Any], text: str, items: list[Any]
) -> None:
    reading.begin(text, {**fields, "made_by": "list"}, next=call(needs=[{"task": "each", "each": True}], **ITEM))
    reading.read()
    names = [f"{task}[{n}]" for task in ("each", "next") for n in range(len(items))]
    reading.succeeds_with(*names)
    assert [reading.rig.take_order(name).body["args"]["x"] for name in names] == items * 2


def test_fifty_thousand_names_arrive_in_their_order_and_are_kept_once(reading: Reading) -> None:
    names = [f"photos/2026/img-{n:06}.png" for n in range(50_000)]
    reading.begin("\n".join(names), {**FILE, "max_items": 50_000, "max_parallel": 2})
    reading.read()
    assert (reading.kept(), reading.kept(2)) == (names, [])


def test_crashes_and_repeated_reports_neither_lose_nor_double_a_page(reading: Reading, rig: Rig) -> None:
    reading.begin(TWO_PAGES)
    for _ in range(2):
        report = reading.page()
        rig.deliver(report, report)
        rig.crash()
        rig.hire(reading.caller, reading.stager)
        rig.deliver(report)
    rig.wait(seconds=1)
    assert reading.kept() == TWO_PAGES.split()
    reading.succeeds_with("each[0]", "each[1]")


def test_a_file_that_changes_between_pages_fails_the_map_and_a_retry_reads_it_anew(reading: Reading) -> None:
    reading.begin(TWO_PAGES)
    reading.rig.deliver(reading.page())
    reading.file.write_text("c")
    reading.read()
    reading.has_failed("names: it has changed while it was read")
    reading.ask("retry")
    reading.read()
    assert (reading.kept(), reading.kept(2)) == (["c"], [])
    reading.succeeds_with("each[0]")


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda _: None, "No such file"),
        (os.mkfifo, "is a pipe"),
        (Path.mkdir, "it is a directory"),
        (lambda file: file.symlink_to("/etc/passwd"), "is a symbolic link"),
        (lambda file: (file.parent.rmdir(), file.parent.symlink_to("/etc")), "is a symbolic link"),
        (lambda file: (file.touch(), os.truncate(file, MAX_FILE_BYTES + 1)), "are read at most"),
        (lambda file: file.write_text("1" * 70_000), "line 1 has more than"),
        (lambda file: file.write_bytes(b'1\n\n"\xff"'), "line 3 is not JSON"),
        (lambda file: file.write_text("1e999"), "line 1 is not JSON"),
        (lambda file: file.write_text("[" * 9_000 + "]" * 9_000), "line 1 is not JSON"),
        (lambda file: file.write_text("1\n" * 1_001), "more than 1,000 lines; raise max_items"),
        (lambda file: file.write_text("1\n1"), "the same key"),
    ],
)
def test_a_hostile_file_fails_the_map_before_any_item(
    reading: Reading, make: Callable[[Path], object], says: str
) -> None:
    follower = call(needs=[{"task": "each", "each": True}])
    reading.begin("", {"json_lines": "names", "made_by": "list", "key": "item", "tolerate": "100%"}, next=follower)
    reading.file.unlink()
    make(reading.file)
    reading.read()
    reading.has_failed(says)
    assert reading.states["next"] is State.UPSTREAM_FAILED


def test_a_template_cannot_lead_out_of_the_folder_of_the_run(reading: Reading) -> None:
    reading.begin("", {**FILE, "lines": "{{ '..' }}/names"})
    reading.has_failed("below the run's folder")


@pytest.mark.parametrize("output", [None, {"items": 1, "next": None}, {"items": [], "next": {}}])
def test_a_report_without_lines_fails_the_map(reading: Reading, rig: Rig, output: Any) -> None:
    reading.begin("")
    rig.deliver(reading.stager.report(rig.grant(reading.stager, rig.take_order("each[]")), output=output))
    rig.wait(seconds=1)
    reading.has_failed("something else than lines")


def test_a_skipped_map_reads_nothing(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"list": call(), "each": call(for_each=FILE, when="tasks.list.output")})
    finish(rig, caller, "list", output=False)
    assert rig.states(run) == {"list": State.SUCCEEDED, "each": State.SKIPPED}


def test_a_map_that_is_cancelled_while_it_reads_has_one_reader_after_a_retry(reading: Reading) -> None:
    reading.begin(TWO_PAGES)
    report = reading.page()
    reading.ask("cancel")
    reading.rig.deliver(report)
    reading.rig.wait(seconds=1)
    assert reading.rig.run(reading.run).state == RunState.CANCELLED
    reading.ask("retry")
    reading.read()
    reading.succeeds_with("each[0]", "each[1]")


def test_half_a_file_is_no_list_though_a_person_calls_its_reader_succeeded(reading: Reading) -> None:
    reading.begin(TWO_PAGES)
    report = reading.page()
    reading.ask("pause")
    reading.rig.deliver(report)
    assert reading.ask("skip", tasks=["each[]"], succeeded=True) is None
    reading.ask("resume")
    reading.has_failed("each[] was stopped")


@pytest.mark.parametrize(
    ("each", "says"),
    [
        ({**FILE, "made_by": "lsit"}, "made_by: there is no task 'lsit'; did you mean 'list'"),
        ({**FILE, "made_by": "each"}, "needs itself"),
        ({**FILE, "lines": "/etc/passwd"}, "below the run's folder"),
        ({**FILE, "lines": "{{ params.no }}"}, "no such parameter"),
        ({**FILE, "over": [1]}, "made_by goes with one file"),
        ({**FILE, "json_lines": "x"}, "made_by goes with one file"),
        ({"made_by": "list"}, "made_by goes with one file"),
    ],
)
def test_a_wrong_source_is_refused_at_submission(each: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidWorkflow, match=says):
        Definition.parse({"workflow": "w", "tasks": {"list": call(), "each": call(for_each=each)}})


def test_the_client_leaves_the_file_of_a_task_alone(tmp_path: Path) -> None:
    workflow = {"workflow": "w", "tasks": {"list": call(), "each": call(for_each=FILE)}}
    (tmp_path / "w.yaml").write_text(json.dumps(workflow))
    assert read_workflow(tmp_path / "w.yaml").definition == workflow


def test_a_rerun_keeps_the_list_unless_fresh_items_are_asked_for(reading: Reading, rig: Rig, caller: Hand) -> None:
    reading.begin("a\nb", next=call(needs=[{"task": "each", "each": True}], **ITEM), last=call(needs=["each", "next"]))
    reading.read()
    for name, code in (("each[0]", 0), ("next[0]", 0), ("each[1]", 1)):
        finish(rig, caller, name, code=code)
    reading.file.write_text("c")
    assert reading.ask("rerun") is None
    assert (rig.take_order().attempt, rig.take_order().body["args"]) == (2, {"x": "b"})
    finish(rig, caller, "each[1]", code=1)
    assert reading.ask("rerun", fresh_items=True) is None
    reading.read()
    reading.succeeds_with("each[0]", "next[0]", "last")
    assert [rig.take_order(name).body["args"]["x"] for name in ("each[0]", "next[0]")] == ["c", "c"]


@pytest.mark.parametrize("over", [["na"], "[tasks.list.output]"])
def test_fresh_items_are_for_whole_maps_of_any_source(reading: Reading, rig: Rig, over: Any) -> None:
    reading.begin("", {"over": over})
    reading.succeeds_with("each[0]")
    assert "name its map, each" in str(reading.ask("rerun", tasks=["each[0]"], fresh_items=True))
    assert "are for maps" in str(reading.ask("rerun", tasks=["list"], alone=True, fresh_items=True))
    assert reading.ask("rerun", tasks=["each"], fresh_items=True) is None
    assert (rig.take_order().n, rig.take_order().body["args"]) == (3, {"x": "na"})
    reading.succeeds_with("each[0]")


def test_a_reader_stays_a_task_of_staging_when_its_run_is_changed(reading: Reading) -> None:
    reading.begin(TWO_PAGES)
    reading.ask("cancel")
    reading.rig.drain("worker", "stager")
    reading.ask("retry")
    assert reading.ask("change", priority=7) is None
    reader = reading.rig.task(reading.run, 3)
    assert (reader.name, reader.state, reader.lane) == ("each[]", State.READY, "stage")


def test_maps_that_open_together_have_a_reader_each(reading: Reading) -> None:
    reading.begin("a", other=call(for_each=FILE), third=call(for_each="[tasks.list.output]"))
    reading.read()
    assert {"each[]", "each[0]", "other[]", "third[0]"} <= reading.states.keys()


def test_a_closing_map_reads_its_file_anew_after_its_maker_has_run_again(reading: Reading) -> None:
    reading.begin("a", closing=("each",))
    reading.read()
    reading.succeeds_with("each[0]")
    reading.file.write_text("b")
    assert reading.ask("rerun", tasks=["list"]) is None
    finish(reading.rig, reading.caller, "list")
    reading.rig.wait(seconds=1)
    reading.read()
    assert reading.kept() == ["b"]
    reading.succeeds_with("each[0]")


def test_a_worker_cannot_report_tiny_pages_without_end(reading: Reading, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(map_readers, "_MAX_KEPT_BYTES", 20_000)
    reading.begin("a")
    for _ in range(3):
        grant = reading.rig.grant(reading.stager, reading.rig.take_order("each[]"))
        reading.rig.deliver(reading.stager.report(grant, output={"items": [1], "next": {}}))
    assert reading.states["each[]"] is State.FAILED
