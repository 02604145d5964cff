"""Tests for maps over a file that a task has written. The real staging executor reads the file page by page."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, job, submit_run
from tests.support.staging import store_directory
from tests.support.transfers import open_transfers
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.reports import AttemptOutcome, ReportBatch
from warrener.model.ids import TaskRef
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskFlag, TaskState
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.workflows import item_sources
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.map_items import MAX_ITEM_FILE_BYTES, parse_item_chunk
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.scheduler.lifecycle import maps

ITEM = {"args": {"x": "{{ item }}"}}
FILE = {"lines": "names"}
TWO_PAGES = f"{'a' * 40_000}\n{'b' * 40_000}\n"


class MapReaderRun:
    """A run in which the task `list` writes the item file of the map `each`."""

    def __init__(self, harness: SchedulerHarness, call_worker: FakeWorker, root: Path) -> None:
        self.harness, self.call_worker, self.site = harness, call_worker, SiteLayout("local", root)
        self.stager = FakeWorker("stager", TaskKind.STAGE)
        harness.add_workers(self.stager)

    def begin(self, text: str, each: dict[str, Any] = FILE, closing: tuple[str, ...] = (), **tasks: Any) -> None:
        tasks = {
            "list": call(),
            "each": tasks.pop("task", None) or call(for_each=each, needs=[] if closing else ["list"], **ITEM),
            **tasks,
        }
        self.run = submit_run(self.harness, tasks, params={"end": "mes"}, **{"finally": list(closing)})
        self.file = self.site.root / "outputs/names"
        self.file.parent.mkdir(parents=True)
        self.file.write_text(text)
        finish_call(self.harness, self.call_worker, "list", output="na")
        self.harness.advance(seconds=1)

    def read_page(self) -> ReportBatch:
        dispatch = self.harness.last_dispatch("each[]")
        grant = self.harness.grant(self.stager, dispatch)
        dispatch = dispatch.model_copy(
            update={"layers": [store_directory(self.site, self.site.root / "outputs"), *dispatch.layers]}
        )
        assignment = AssignedAttempt(dispatch, self.site, grant.token, self.stager.instance_id, None, discard_log)
        try:
            output = asyncio.run(StageExecutor(open_transfers(assignment.site)).execute(assignment))
            return self.stager.report(grant, output=output, files=assignment.files)
        except TaskFailedError as error:
            return self.stager.report(grant, AttemptOutcome.FAILED, cause=error.cause, message=str(error))

    def read_all_pages(self) -> None:
        while self.states["each[]"] is TaskState.DISPATCHED:
            self.harness.deliver(self.read_page())
        for _ in range(20):  # A long list is built over several ticks.
            self.harness.advance(seconds=0.05)
        self.harness.check_invariants()

    def send_command(self, what: CommandAction, **detail: Any) -> str | None:
        command = NewRunCommand(self.run, what, self.harness.now, None, json.dumps(detail))
        self.harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
        for _ in range(3):
            self.harness.add_workers(self.call_worker, self.stager)
            self.harness.advance(seconds=1)
        return self.harness.transact(lambda tx: tx.commands.list_audit_entries(self.run))[-1].problem

    def rerun(self, *tasks: str) -> None:
        self.harness.add_workers(self.call_worker, self.stager)
        self.run = self.harness.rerun(self.run, *tasks)

    def list_stored_items(self, n: int = 1) -> list[Any]:
        chunks = self.harness.transact(lambda tx: tx.maps.list_chunks(TaskRef(self.run, n)))
        return [item.variables["item"] for chunk in chunks for item in parse_item_chunk(chunk.items)]

    def finish_and_assert_succeeded(self, *names: str) -> None:
        for name in names:
            finish_call(self.harness, self.call_worker, name)
        assert self.harness.get_run(self.run).state == RunState.SUCCEEDED
        self.harness.check_invariants()

    def assert_failed(self, description: str) -> None:
        assert description in (self.harness.get_task(self.run, 1).message or "")
        assert self.harness.get_run(self.run).state == RunState.FAILED
        assert {name for name in self.states if name.startswith("each[")} <= {"each[]"}

    @property
    def states(self) -> dict[str, TaskState]:
        return self.harness.get_states(self.run)


@pytest.fixture
def reading(harness: SchedulerHarness, call_worker: FakeWorker, tmp_path: Path) -> MapReaderRun:
    return MapReaderRun(harness, call_worker, tmp_path)


@pytest.mark.sampled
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
def test_each_line_becomes_item_that_other_maps_can_chain_to(
    reading: MapReaderRun, fields: dict[str, Any], text: str, items: list[Any]
) -> None:
    reading.begin(text, fields, next=call(needs=[{"task": "each", "each": True}], **ITEM))
    reading.read_all_pages()
    keys = items if items == ["a"] else range(len(items))
    names = [f"{task}[{key}]" for task in ("each", "next") for key in keys]
    reading.finish_and_assert_succeeded(*names)
    assert [reading.harness.last_dispatch(name).body["args"]["x"] for name in names] == items * 2


@pytest.mark.slow
def test_fifty_thousand_items_keep_their_order_and_are_stored_once(reading: MapReaderRun) -> None:
    names = [f"photos/2026/img-{n:06}.png" for n in range(50_000)]
    reading.begin("\n".join(names), {**FILE, "max_items": 50_000, "max_parallel": 2})
    reading.read_all_pages()
    assert (reading.list_stored_items(), reading.list_stored_items(2)) == (names, [])


def test_crashes_and_duplicate_reports_neither_lose_nor_duplicate_pages(
    reading: MapReaderRun, harness: SchedulerHarness
) -> None:
    reading.begin(TWO_PAGES)
    for _ in range(2):
        report = reading.read_page()
        harness.deliver(report, report)
        harness.crash()
        harness.add_workers(reading.call_worker, reading.stager)
        harness.deliver(report)
    harness.advance(seconds=1)
    assert reading.list_stored_items() == TWO_PAGES.split()
    reading.finish_and_assert_succeeded("each[0]", "each[1]")


def test_file_changed_between_pages_fails_map_and_retry_rereads_it(reading: MapReaderRun) -> None:
    reading.begin(TWO_PAGES)
    reading.harness.deliver(reading.read_page())
    reading.file.write_text("c")
    item_sources._snapshots.clear()  # Another worker serves the next page.
    reading.read_all_pages()
    reading.assert_failed("names changed while it was being read")
    reading.rerun()
    reading.read_all_pages()
    assert (reading.list_stored_items(), reading.list_stored_items(2)) == (["c"], [])
    reading.finish_and_assert_succeeded("each[c]")


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(
    ("make", "description"),
    [
        (lambda _: None, "no upstream task has written"),
        (Path.mkdir, "no upstream task has written"),
        (lambda file: file.symlink_to("names"), "no upstream task has written"),
        (lambda file: (file.touch(), os.truncate(file, MAX_ITEM_FILE_BYTES + 1)), "bytes; split it"),
        (lambda file: file.write_text("1" * 70_000), "names:1: the line is not JSON"),
        (lambda file: file.write_bytes(b'1\n\n"\0"'), "names: it is binary"),
        (lambda file: file.write_text("1e999"), "names:1: the line is not JSON"),
        (lambda file: file.write_text("[" * 9_000 + "]" * 9_000), "names:1: the line is not JSON"),
        (lambda file: file.write_text("1\n" * 100_001), "more than 100,000 lines; raise max_items"),
        (lambda file: file.write_text("1\n1"), "the same key"),
    ],
)
def test_malicious_file_fails_map_before_any_item_starts(
    reading: MapReaderRun, make: Callable[[Path], object], description: str
) -> None:
    follower = call(needs=[{"task": "each", "each": True}])
    reading.begin("", {"json_lines": "names", "key": "item", "tolerate": "100%"}, next=follower)
    reading.file.unlink()
    make(reading.file)
    reading.read_all_pages()
    reading.assert_failed(description)
    assert reading.states["next"] is TaskState.UPSTREAM_FAILED


def test_templated_path_is_checked_when_it_is_rendered(reading: MapReaderRun) -> None:
    reading.begin("", {**FILE, "lines": "a/{{ '..' }}/../names"})
    reading.assert_failed("must name a file")


@pytest.mark.parametrize(
    "output", [None, {"items": 1, "next": None}, {"items": [], "next": {}}, {"items": [1], "next": None}]
)
def test_malformed_reader_output_fails_map(reading: MapReaderRun, harness: SchedulerHarness, output: Any) -> None:
    reading.begin("")
    harness.deliver(
        reading.stager.report(harness.grant(reading.stager, harness.last_dispatch("each[]")), output=output)
    )
    harness.advance(seconds=1)
    reading.assert_failed("did not return a valid page")


def test_file_outside_the_allowed_directories_is_not_read(reading: MapReaderRun) -> None:
    reading.begin("", {"table": "/etc/passwd"})
    reading.read_all_pages()
    reading.assert_failed("WARRENER_STAGE_ROOTS")


def test_missing_input_in_generated_table_is_reported_before_any_item(reading: MapReaderRun) -> None:
    each = job(for_each={"table": "names"}, needs=["list"], inputs="{{ file }}")
    reading.begin("file\nnames\nnone\n", task=each)
    reading.read_all_pages()
    reading.assert_failed("names:3: none does not exist")


def test_skipped_map_reads_nothing(harness: SchedulerHarness, call_worker: FakeWorker) -> None:
    run = submit_run(harness, {"list": call(), "each": call(for_each=FILE, when="tasks.list.output")})
    finish_call(harness, call_worker, "list", output=False)
    assert harness.get_states(run) == {"list": TaskState.SUCCEEDED, "each": TaskState.SKIPPED}


def test_map_cancelled_while_reading_has_one_reader_after_retry(reading: MapReaderRun) -> None:
    reading.begin(TWO_PAGES)
    report = reading.read_page()
    reading.send_command("cancel")
    reading.harness.deliver(report)
    reading.harness.advance(seconds=1)
    assert reading.harness.get_run(reading.run).state == RunState.CANCELLED
    reading.rerun()
    reading.read_all_pages()
    reading.finish_and_assert_succeeded("each[0]", "each[1]")


def test_partly_read_file_fails_map_even_if_reader_is_marked_succeeded(reading: MapReaderRun) -> None:
    reading.begin(TWO_PAGES)
    report = reading.read_page()
    reading.send_command("pause")
    reading.harness.deliver(report)
    assert reading.send_command("skip", tasks=["each[]"], succeeded=True) is None
    reading.send_command("resume")
    reading.assert_failed("each[] was stopped")


@pytest.mark.parametrize(
    ("each", "description"),
    [
        ({"lines": "a/../../b"}, "must name a file"),
        ({"table": "*.csv"}, "expected the path of one file"),
        ({"lines": "{{ params.no }}"}, "no such parameter"),
        ({**FILE, "over": [1]}, "set exactly one of"),
        ({**FILE, "table": "x"}, "set exactly one of"),
        ({**FILE, "group_by": "x"}, "group the rows of a table"),
    ],
)
def test_invalid_item_source_is_rejected_at_submission(each: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"list": call(), "each": call(for_each=each)}})


def test_rerun_reads_the_list_again_and_keeps_the_succeeded_items(
    reading: MapReaderRun, harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    reading.begin("a\nb", next=call(needs=[{"task": "each", "each": True}], **ITEM), last=call(needs=["each", "next"]))
    reading.read_all_pages()
    for name, code in (("each[a]", 0), ("next[a]", 0), ("each[b]", 1)):
        finish_call(harness, call_worker, name, code=code)
    reading.file.write_text("c\na")
    reading.rerun()
    reading.read_all_pages()
    reading.finish_and_assert_succeeded("each[c]", "next[c]", "last")
    assert [harness.last_dispatch(name).body["args"]["x"] for name in ("each[c]", "next[c]")] == ["c", "c"]


def test_reader_remains_staging_task_when_run_is_changed(reading: MapReaderRun) -> None:
    reading.begin(TWO_PAGES)
    reading.send_command("cancel")
    reading.harness.drain("worker", "stager")
    reading.harness.advance(seconds=2)
    reading.rerun()
    assert reading.send_command("change", priority=7) is None
    reader = reading.harness.get_task(reading.run, 2)
    assert (reader.name, reader.state, reader.task_queue) == ("each[]", TaskState.READY, "stage")


def test_maps_that_start_together_each_have_own_reader(reading: MapReaderRun) -> None:
    reading.begin("a", other=call(for_each=FILE, needs=["list"]), third=call(for_each="[tasks.list.output]"))
    reading.read_all_pages()
    assert {"each[]", "each[a]", "other[]", "third[na]"} <= reading.states.keys()


def test_finally_map_rereads_file_after_its_writer_is_rerun(reading: MapReaderRun) -> None:
    reading.begin("a", closing=("each",))
    reading.read_all_pages()
    reading.finish_and_assert_succeeded("each[a]")
    reading.file.write_text("b")
    reading.rerun("list")
    finish_call(reading.harness, reading.call_worker, "list")
    reading.harness.advance(seconds=1)
    reading.read_all_pages()
    assert reading.list_stored_items() == ["b"]
    reading.finish_and_assert_succeeded("each[b]")


def test_worker_cannot_report_unlimited_tiny_pages(reading: MapReaderRun, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maps, "_MAX_STORED_BYTES", 20_000)
    reading.begin("a")
    for _ in range(3):
        grant = reading.harness.grant(reading.stager, reading.harness.last_dispatch("each[]"))
        reading.harness.deliver(reading.stager.report(grant, output={"items": [[0, "a"]], "next": {}}))
    assert reading.states["each[]"] is TaskState.FAILED


def test_map_keeps_a_note_of_the_skipped_lines(reading: MapReaderRun) -> None:
    reading.begin("# from the core facility\nsample\nA\n", {"table": "names"})
    reading.read_all_pages()
    reading.finish_and_assert_succeeded("each[A]")
    task = reading.harness.get_task(reading.run, 1)
    assert (task.message, TaskFlag.HAS_NOTE in task.flags) == ("names: skipped line 1", True)
