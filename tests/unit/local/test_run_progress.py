"""Tests for the plain lines and the live table that show a run's progress."""

from __future__ import annotations

import io
import signal
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.api.descriptions.task_display import count_progress
from warrener.api.runs import RunDetailView
from warrener.api.tasks import MapItemsView, TaskView
from warrener.local.run_progress.follower import RunFollower, _FailureReporter
from warrener.local.run_progress.printer import ProgressPrinter
from warrener.local.run_progress.task_output import MAX_LINE_CHARS, clean_output_line
from warrener.local.run_progress.updates import OutputLine, RunProgress
from warrener.local.run_progress.wait_reasons import WaitExplainer
from warrener.local.run_summary import OMITTED_FRAMES, shorten_log, summarize_run
from warrener_services.cli.formatting import live_view
from warrener_services.cli.formatting.live_view import _LiveRunView, display_progress, format_return_value, render_tasks
from warrener_services.control_plane.db.rows.workers import WorkerRow

NOW = datetime(2026, 11, 21, tzinfo=UTC)


def make_task(name: str, state: str, n: int = 0, **fields: Any) -> TaskView:
    return TaskView(n=n, name=name, kind="job", task_queue="job", state=state, priority=5, **fields)


def make_run(*tasks: TaskView, **fields: Any) -> RunDetailView:
    return RunDetailView(
        id="r", workflow="w", owner="me", key="k", state="running", accepted_at=NOW, tasks=[*tasks], **fields
    )


def print_updates(*updates: RunProgress) -> list[str]:
    stream = io.StringIO()
    printer = ProgressPrinter(stream)
    for update in updates:
        printer(update)
    return stream.getvalue().splitlines()


@given(st.text(st.sampled_from("\x1b[]0;2Ja\x07\x9b\r\u2028\u202e\x08"), max_size=30) | st.text())
def test_output_line_cannot_control_terminal_or_forge_another_line(text: str) -> None:
    line = clean_output_line(text)
    assert len(line) <= MAX_LINE_CHARS
    assert not set(line) & set("\x1b\x07\x9b\r\n\u2028\u202e\x08")


def test_line_that_redraws_itself_is_shown_in_its_last_version() -> None:
    assert clean_output_line("10 %\r50 %\r100 %\r") == "100 %"


def test_each_change_is_printed_once_and_output_precedes_end_of_its_task() -> None:
    running = RunProgress(make_run(make_task("a", "running"), make_task("b", "waiting", 1)))
    ended = make_run(make_task("a", "succeeded", finished_at=NOW), make_task("b", "succeeded", 1, cache_hit=True))
    assert print_updates(running, running, RunProgress(ended, output=[OutputLine("a", "hello")])) == [
        "a running", "a | hello", "a succeeded", "b cached",
    ]  # fmt: skip


def test_failed_items_are_named_once_while_their_map_runs_and_only_up_to_a_limit() -> None:
    each = make_task("m", "deferred", items=MapItemsView(size=99))
    failed = [make_task(f"m[s{n}]", "failed", n, role="item", message="exit code 1\nmore") for n in range(1, 31)]
    reporter = _FailureReporter()
    runs = [make_run(each, *failed[:count]) for count in (1, 1, 30, 30)]
    lines = [print_updates(RunProgress(run, failures=reporter.list_new(run))) for run in runs]
    assert [len(printed) for printed in lines] == [1, 0, 20, 0]
    assert lines[0] == ["m[s1] failed: exit code 1"]
    assert lines[2][-1] == "More items have failed. To list them: warrener tasks list r --state failed"


def test_wait_is_explained_once_and_only_if_nothing_else_is_running() -> None:
    ready = make_task("a", "ready")
    busy, idle = (RunProgress(make_run(ready, counts={"running": n}), waits={"a": "No worker."}) for n in (1, 0))
    assert print_updates(busy) == []
    assert print_updates(busy, idle, idle) == ["a is waiting: No worker."]


def test_each_outage_is_reported_once() -> None:
    down, up = RunProgress(problem="Down."), RunProgress(make_run())
    assert print_updates(down, down, up, down) == ["Down.", "Down."]


def test_map_counts_as_its_items_and_its_reader_does_not_count() -> None:
    items = MapItemsView(size=100_000, counts={"succeeded": 7, "failed": 1, "running": 2})
    run = make_run(
        make_task("m", "deferred", items=items),
        make_task("m[3]", "failed", role="item"),
        make_task("x[]", "failed", role="reader"),
    )
    assert count_progress(run) == (8, 100_000)


@given(st.integers(1, 40), st.integers(1, 12), st.integers(20, 120))
def test_table_fits_screen_and_keeps_running_task(count: int, max_rows: int, width: int) -> None:
    others = [make_task(f"{'long' * 20}{n}", "skipped", n, message="why " * 50) for n in range(count)]
    console = Console(width=width, file=(stream := io.StringIO()))
    console.print(render_tasks(RunProgress(make_run(*others, make_task("active", "running", count))), max_rows))
    assert len(stream.getvalue().splitlines()) <= max_rows + 1
    assert "active" in stream.getvalue()


@pytest.mark.slow
def test_map_item_is_explained_only_after_it_has_itself_been_blocked_for_a_while() -> None:
    harness = EventsHarness()
    run = harness.start_run({"first": call("absent.f"), "each": call("absent.f", for_each=[1])})
    harness.advance_and_settle()
    explainer = WaitExplainer(harness.client)

    def explain(now_s: float) -> dict[str, str]:
        explainer.update(harness.client.get_status(run), now_s)
        return explainer.reasons

    assert explain(0) == {}
    assert [*explain(4)] == ["first"]
    assert explain(20)["each"].startswith("each[0]: It has been ready since 12:00:00 UTC, but no worker")


def test_list_of_runs_counts_tasks_as_the_summary_does() -> None:
    harness = EventsHarness()
    tasks = {
        "each": call(for_each=[1, 2, 3]),
        "none": call(for_each=[]),
        "bad": call(needs=["each"], retries=0),
        "after": call(needs=["bad"]),
    }
    run = harness.start_run(tasks)
    while (names := [dispatch.task_name for dispatch in harness.list_in_flight()]) and names != ["bad"]:
        harness.finish_attempts()
    harness.finish_attempts(cause="exit", message="no")
    counts = summarize_run(harness.client, run).counts
    progress = {view.id: view.progress for view in harness.client.list_runs(progress=True).runs}
    assert (progress[run].succeeded, progress[run].total) == (counts["ran"], sum(counts.values())) == (3, 5)
    assert harness.client.get_status(run, progress=True).progress == progress[run]


def test_ctrl_c_during_a_write_does_not_repeat_the_line(monkeypatch: pytest.MonkeyPatch) -> None:
    class InterruptedStream(io.StringIO):
        def write(self, text: str) -> int:
            is_first, size = not self.tell(), super().write(text)
            if is_first:
                signal.raise_signal(signal.SIGINT)
            return size

    monkeypatch.setattr("sys.stdout", stream := InterruptedStream())
    view, previous = _LiveRunView(""), signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            view.update(RunProgress(notices=["Thinking"]))
    finally:
        signal.signal(signal.SIGINT, previous)
    view.update(RunProgress(notices=["Stopping"]))
    assert stream.getvalue().splitlines() == ["Thinking", "Stopping"]


def test_ctrl_c_during_the_delivery_does_not_call_the_run_unfinished(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(RunFollower, "follow", Mock())
    monkeypatch.setattr(live_view, "summarize_run", Mock(side_effect=KeyboardInterrupt))
    assert live_view.watch_run(Mock(), "r") == 130
    assert "r has ended. To get the rest of its results" in capsys.readouterr().err


def test_quiet_display_shows_notices_but_not_waits(capsys: pytest.CaptureFixture[str]) -> None:
    with display_progress("", quiet=True) as show:
        show(RunProgress(make_run(make_task("a", "ready")), notices=["Started."], waits={"a": "No worker."}))
    assert tuple(capsys.readouterr()) == ("", "Started.\n")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("task", "reason"),
    [
        (call("absent.f"), "no worker for app absent"),
        (call("absent.f", for_each=[1]), "no worker for app absent"),
        (call(slots=3_000), "it needs 3000 slots"),
        (call(requires="host == 'absent'"), "no known worker can run it"),
        (call(slots=2_000), ""),
    ],
)
def test_quiet_display_reports_a_stuck_task_once(
    capsys: pytest.CaptureFixture[str], task: dict[str, Any], reason: str
) -> None:
    harness = EventsHarness()
    harness.start_run({"busy": call(slots=2_000)})  # It takes all slots of the only worker.
    harness.transact(lambda tx: tx.workers.save([WorkerRow.from_heartbeat(harness.worker.heartbeat(), harness.now)]))
    run = harness.client.get_status(harness.start_run({"a": task}))
    assert run.counts["ready"] == 1
    harness.advance_and_settle()
    explainer = WaitExplainer(harness.client)
    capsys.readouterr()
    with display_progress("", quiet=True) as show:
        for now_s in (0, 4, 20, 21, 40):
            explainer.update(run, now_s)
            show(RunProgress(run, waits=explainer.reasons, stuck=explainer.stuck))
    out, err = capsys.readouterr()
    assert "a" in explainer.reasons
    assert (out, err.count("a is waiting: "), reason in err) == ("", int(bool(reason)), True), err


def test_long_traceback_keeps_frames_of_user() -> None:
    own = ["Traceback (most recent call last):", '  File "etl.py", line 18, in extract', "    read_csv(path)"]
    library = ['  File "/env/lib/site-packages/pandas/io.py", line 1, in read', "    parse()", "    ^^^^^^^"]
    compiled = '  File "pandas/_libs/parsers.pyx", line 2, in convert'
    assert shorten_log([*own, *library * 9, compiled, "ValueError"]) == [*own, OMITTED_FRAMES, "ValueError"]
    assert shorten_log([*own, *library, "ValueError"]) == [*own, *library, "ValueError"]


@pytest.mark.parametrize(
    ("retries", "start"),
    [(0, "Task a failed: "), (1, "Task a failed after 2 attempts: "), (2, "Task a failed after 3 attempts: ")],
)
def test_failure_says_how_many_attempts_there_were(retries: int, start: str) -> None:
    harness = EventsHarness()
    run = harness.start_run({"a": call(retries=retries)})
    for _ in range(retries + 1):
        harness.finish_attempts(cause="exit", message="no")
        harness.advance_and_settle(seconds=40)
    assert summarize_run(harness.client, run).failure.format_lines()[0].startswith(start)


def test_environment_is_mentioned_only_if_it_is_built_or_fails() -> None:
    name = "warrener.pip-0123456789"
    done, failed = (
        make_run(make_task(name, state, role="builder", finished_at=NOW)) for state in ("succeeded", "failed")
    )
    assert print_updates(RunProgress(done)) == []
    assert print_updates(RunProgress(done, output=[OutputLine(name, "x")])) == [f"{name} | x", f"{name} succeeded"]
    assert print_updates(RunProgress(failed)) == [f"{name} failed"]


def test_queued_call_is_explained_only_if_no_call_of_its_function_is_running() -> None:
    harness = EventsHarness()
    run = harness.client.get_status(harness.start_run({"fit": call("absent.f"), "plot": call("absent.f")}))
    calls = [task.model_copy(update={"is_dynamic": True}) for task in (*run.tasks, make_task("fit-2", "running", 2))]
    explainer = WaitExplainer(harness.client)
    for now_s in (0, 4):
        explainer.update(run.model_copy(update={"tasks": calls}), now_s)
    assert [*explainer.reasons] == ["plot"]


def test_table_in_returned_dictionary_keeps_its_lines() -> None:
    class Scores:
        def __repr__(self) -> str:
            return "C   mean\n10  0.95"

    shown = format_return_value({"scores": Scores(), "best": 10})
    assert shown == {"Returned": "  scores:\n    C   mean\n    10  0.95\n  best: 10"}


def test_growing_copies_of_a_run_are_announced_once() -> None:
    states = [make_run(copied_bytes=size) for size in (999_999_999, 1_500_000_000, 3_000_000_000)]
    states.append(states[-1].model_copy(update={"state": "succeeded"}))
    stream = io.StringIO()
    client = Mock(get_status=Mock(side_effect=states), list_dependencies=Mock(return_value=[]))
    RunFollower(client, ProgressPrinter(stream), show_output=False).follow("r")
    assert stream.getvalue() == (
        "note: this run copies at least 1.5 GB of inputs into the directories of its jobs. "
        "To avoid that, give the tasks `workdir: project` or `input_mode: symlink`.\n"
    )
