"""Show a run's progress, as a live table on a terminal and otherwise as plain lines, and then its summary."""

from __future__ import annotations

import json
import os
import reprlib
import signal
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from rich.console import Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from warrener.api.descriptions.pilots import format_pilot_totals
from warrener.api.descriptions.task_display import (
    count_progress,
    format_run_time,
    format_task_time,
    get_display_state,
    list_top_level_tasks,
)
from warrener.api.run_files import RunDirectoryView
from warrener.api.runs import RunDetailView
from warrener.api.tasks import TaskView
from warrener.client.sync_client import Client
from warrener.config.settings import Settings
from warrener.core.errors import ConflictError, WarrenerError
from warrener.core.shell_and_paths import is_url
from warrener.formats.control_characters import shorten_reason, strip_control_characters
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_size
from warrener.fs.site_layout import SiteLayout
from warrener.local.in_place_runs import receive_results
from warrener.local.published_files import PublishedFiles, download_results, find_own_upload
from warrener.local.run_progress.follower import RunFollower
from warrener.local.run_progress.printer import ProgressPrinter
from warrener.local.run_progress.updates import ProgressCallback, RunProgress
from warrener.local.run_summary import RunSummary, summarize_run
from warrener.local.time_left import TimeLeft
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener.sdk.encoding import to_readable
from warrener_services.cli.formatting.result_lists import select_main_results
from warrener_services.cli.formatting.result_params import ResultParams, describe_params
from warrener_services.cli.formatting.runs import format_task_note
from warrener_services.cli.formatting.terminal import (
    create_console,
    format_block,
    format_one_line,
    print_json,
    print_line,
    print_stderr,
    render_state,
)
from warrener_services.cli.latest_link import set_link
from warrener_services.cli.local_settings import read_settings

EXIT_RUN_FAILED = 1
EXIT_INTERRUPTED = 130
"""The exit codes for a run that did not succeed, and for a command that was interrupted with Ctrl-C."""
_MAX_ROWS = 30
_BAR_WIDTH = 20
_MAX_NAME_CHARS = 30
_MAX_REASONS = 2
_MAX_LISTED = 10
"""The number of published files, and of task outputs, that a summary lists."""
_ROW_PRIORITY = ("running", "suspended", "unreachable", "cancelling", "failed", "expired", "queued", "waiting")
"""The states of the tasks that are shown first if not all fit on the screen."""
_EMPTY_OUTPUTS: tuple[Json, ...] = (None, {"exit_code": 0})


def watch_run(
    client: Client,
    run: str,
    *,
    as_json: bool = False,
    output_since: datetime | None = None,
    directory: Path | None = None,
    choose: Sequence[str] = (),
) -> int:
    """Watch a run until it finishes, and return the exit code. Ctrl-C stops watching but does not cancel the run.

    Args:
        client: The client for the run's server.
        run: The full ID of the run.
        as_json: Whether to print only the final result, as JSON.
        output_since: The output of tasks that ended before this time is not shown.
        directory: The workflow's directory, if this command has submitted the run.
        choose: The values of `--choose`, for the results of a run in place.
    """
    has_ended = False
    try:
        with display_progress("Ctrl-C stops watching; the run continues", as_json=as_json) as show:
            follower = RunFollower(client, show, show_output=not as_json)
            follower.follow(run, output_since=output_since)
            has_ended = True

            def download(detail: RunDetailView) -> PublishedFiles:
                own = find_own_upload(client, detail)
                uploaded = directory or (Path(own.code["directory"]) if own else None)
                return download_results(client, uploaded, follower.notify, detail)

            summary = follower.retry(lambda: summarize_run(client, run, download))
            summary = follower.retry(lambda: receive_results(client, summary, follower.notify, choose, directory))
    except KeyboardInterrupt:
        command = f"warrener status {run} --watch"
        if has_ended:
            print_stderr(f"\n{run} has ended. To get the rest of its results: {command}")
        else:
            print_stderr(f"\n{run} is still running. To watch it again: {command}; to stop it: warrener cancel {run}")
        return EXIT_INTERRUPTED
    return print_summary(client, summary, as_json=as_json)


@contextmanager
def display_progress(hint: str, *, as_json: bool = False, quiet: bool = False) -> Iterator[ProgressCallback]:
    """Provide the progress callback that suits the standard output.

    Args:
        hint: The last line of the live table, which says what Ctrl-C does.
        as_json: Whether the standard output is reserved for JSON.
        quiet: Whether to report only notices, problems and tasks that no worker can take.
    """
    if as_json or quiet:
        yield ProgressPrinter(sys.stderr, show_tasks=False, show_waits=not quiet)
    elif not sys.stdout.isatty() or create_console().is_dumb_terminal:
        yield ProgressPrinter(sys.stdout)
    else:
        view = _LiveRunView(hint)
        try:
            yield view.update
        finally:
            with suppress(OSError):  # The terminal has been closed.
                view.close()


# Progress in a terminal


@contextmanager
def _defer_interrupts() -> Iterator[None]:
    """Handle Ctrl-C and similar signals only afterwards. Interrupted, Rich would repeat or erase lines later."""
    received = list[int]()
    try:
        with ExitStack() as handlers:
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                if threading.current_thread() is threading.main_thread() and callable(signal.getsignal(number)):
                    handlers.callback(signal.signal, number, signal.signal(number, lambda n, _: received.append(n)))
            yield
    finally:
        for pending in received:
            signal.raise_signal(pending)


class _LiveRunView:
    """The live table of a run. It is redrawn between updates too, so that elapsed times keep advancing."""

    def __init__(self, hint: str) -> None:
        self._hint = hint
        self._console = create_console()
        self._progress = RunProgress()
        self._problem = ""
        self._live: Live | None = None

    @_defer_interrupts()
    def update(self, progress: RunProgress) -> None:
        self._problem = progress.problem
        if progress.run is not None:
            self._progress = progress
        elif progress.notices:
            self.close()  # The run is about to start or to stop, and the table would be out of date.
        lines = [Text.assemble((f"{format_one_line(line.task)} | ", "dim"), line.text) for line in progress.output]
        lines += [Text(failure.text, style="red") for failure in progress.failures]
        lines += [Text(strip_control_characters(notice), style="dim") for notice in progress.notices]
        if lines:
            self._console.print(Text("\n").join(lines), soft_wrap=True)
        if progress.run is not None and progress.run.is_finished:
            self.close()
            self._console.print(render_tasks(progress, _MAX_ROWS))
        elif self._live is None and (progress.run is not None or progress.problem):
            self._live = Live(get_renderable=self._render, console=self._console, refresh_per_second=4, transient=True)
            self._live.start(refresh=True)

    def close(self) -> None:
        live, self._live = self._live, None
        if live is not None:
            live.stop()

    def _render(self) -> RenderableType:
        progress = self._progress
        run = self._progress.run
        reasons = [f"{name or 'The run'}: {reason}" for name, reason in progress.waits.items()][:_MAX_REASONS]
        footer = [Text(shorten_reason(text), style="yellow") for text in (*reasons, self._problem) if text]
        footer.append(Text(self._hint, style="dim", no_wrap=True))
        if run is None:
            return Group(*footer)
        footer_height = sum(len(text.wrap(self._console, self._console.width)) for text in footer)
        rows = min(_MAX_ROWS, max(1, self._console.height - footer_height - 3))
        return Group(_render_headline(run, progress.time_left), render_tasks(progress, rows), *footer)


def _render_headline(run: RunDetailView, time_left: TimeLeft | None) -> RenderableType:
    done, total = count_progress(run)
    estimate = "" if time_left is None else format_one_line(time_left.format(datetime.now(UTC)))
    grid = Table.grid(padding=(0, 2))
    for _ in range(3):
        grid.add_column(no_wrap=True)
    grid.add_row(
        Text(run.workflow, style="bold"),
        ProgressBar(total=max(total, 1), completed=done, width=_BAR_WIDTH, complete_style="blue"),
        Text(f"{done:,}/{total:,}  {format_run_time(run)}"),
        Text(estimate, style="dim", no_wrap=True, overflow="ellipsis"),
    )
    return grid


def render_tasks(progress: RunProgress, max_rows: int) -> RenderableType:
    """Render one line for each task or map, or for the most relevant ones if there are more than `max_rows`."""
    assert progress.run is not None
    tasks = list_top_level_tasks(progress.run)
    rank = {state: n for n, state in enumerate(_ROW_PRIORITY)}
    # Handled failures must not push a workflow function's current calls off the screen.
    current = (task for task in tasks if len(tasks) <= max_rows or not (task.is_dynamic and task.excused))
    chosen = sorted(current, key=lambda task: rank.get(get_display_state(task), len(rank)))[:max_rows]
    unfinished = {task.name for task in tasks if task.state not in FINAL_TASK_STATES}
    rows = [
        _render_cells(task, [name for name in progress.needs.get(task.name, ()) if name in unfinished])
        for task in sorted(chosen, key=lambda task: task.n)
    ]
    widths = [max(cell.cell_len for cell in column) for column in zip(*rows, strict=True)]
    for name, state, took, _ in rows:
        name.align("left", widths[0])
        state.align("left", widths[1])
        took.align("right", widths[2])
    # Long lines are cut at their end. A table would shrink all of its columns instead.
    lines = [Text("  ", no_wrap=True, overflow="ellipsis").join([Text(), *row]) for row in rows]
    if more := len(tasks) + progress.run.omitted - len(rows):
        lines.append(Text(f"  … and {more:,} more", style="dim"))
    return Group(*lines)


def _render_cells(task: TaskView, needs: Sequence[str]) -> tuple[Text, Text, Text, Text]:
    state = get_display_state(task)
    note = format_task_note(task) if task.items or state != "cached" else ""
    if needs and state == TaskState.WAITING and not (task.items and task.items.counts.get(TaskState.SUCCEEDED)):
        note = f"for {', '.join(needs)}"
    return (
        Text(format_one_line(task.name, _MAX_NAME_CHARS)),
        render_state(state, sign=True),
        Text(format_task_time(task)),
        Text(format_one_line(note), style="dim"),
    )


# Summary


def print_summary(
    client: Client,
    summary: RunSummary,
    *,
    as_json: bool = False,
    state_dir: Path | None = None,
    retry_hint: str = "",
    ui_hint: str = "",
    fields: Mapping[str, Json] | None = None,
    workflow_file: str = "FILE",
) -> int:
    """Print the result of a finished run, and return the exit code for it.

    Args:
        client: The client for the run's server.
        summary: The run's summary.
        as_json: Whether to print JSON.
        state_dir: The state directory of a server on this machine. The default is the current project's.
        retry_hint: Says how to continue after a failure. The default suggests `warrener rerun`.
        ui_hint: Says how to see the run in a browser, if the link that was printed earlier stops working.
        fields: The run's definition, if the caller has it.
        workflow_file: The file that the user has run.
    """
    run = summary.run
    failure = summary.failure
    directory = _get_run_directory(client, summary.run, state_dir)
    shown_path = _link_latest(client, run, directory.path)
    params = _read_params(client, summary, fields, workflow_file)
    if as_json:
        failed = failure and {"run": failure.run, "task": failure.task.name, "log_tail": failure.log_tail}
        print_json(
            run.model_dump(mode="json")
            | {"outputs": _get_outputs(client, run), "summary": summary.counts, "published": summary.published}
            | {"directory": directory.path, "failure": failed}
            | {"warnings": summary.warnings, "leftovers": summary.leftovers}
            | params.model_dump(mode="json")
        )
        return 0 if summary.has_succeeded else EXIT_RUN_FAILED
    if failure is not None:
        if (kept := failure.task.partial_output_dir) and os.path.isdir(kept):  # noqa: PTH112 - it must not raise
            failure = replace(failure, partial_output_location=_shorten_path(Path(kept)))
        print_line("\n".join(["", *failure.format_lines(), ""]))
    style = "bold green" if summary.has_succeeded else "bold red"
    create_console().print(Text(summary.format_headline(), style=style), soft_wrap=True)
    _print_failed_tasks(summary)
    if summary.pilots:
        print_line(f"Pilots: {format_pilot_totals(summary.pilots)}")
    format_values = _format_result if any(task.is_workflow_function for task in run.tasks) else _format_outputs
    for label, value in format_values(client, run).items():
        print_line(f"{label}:\n{value}" if "\n" in value else f"{label}: {value}")
    for warning in summary.warnings[:_MAX_LISTED]:
        print_line(f"Task {warning}")
    if summary.warnings[_MAX_LISTED:]:
        print_line(f"… and {len(summary.warnings) - _MAX_LISTED:,} more warnings; see `warrener tasks list {run.id}`")
    _print_results(summary, params)
    _print_run_directory(run, directory.model_copy(update={"path": shown_path}))
    if ui_hint:
        print_line(ui_hint)
    if summary.has_succeeded:
        return 0
    print_line(f"To see all tasks: warrener status {run.id}")
    print_line(retry_hint or _format_retry_hint(run))
    return EXIT_RUN_FAILED


def _read_params(client: Client, summary: RunSummary, fields: Mapping[str, Json] | None, file: str) -> ResultParams:
    is_here = summary.results_dir and not (summary.results_host or is_url(summary.results_dir))
    directory = Path(summary.results_dir) if is_here else None
    try:
        return describe_params(client, summary.run, fields=fields, directory=directory, workflow_file=file)
    except WarrenerError:  # The user of an application may not read its definition.
        return ResultParams()


def _print_results(summary: RunSummary, params: ResultParams) -> None:
    if summary.published:
        label = f"Results on {summary.results_host}" if summary.results_host else "Results"
        main_results = select_main_results(summary.published, _MAX_LISTED)
        print_line(f"{label}: {_format_paths(main_results, len(summary.published))}")
    if summary.leftovers:
        print_line(f"Not from this run: {_format_paths(summary.leftovers, summary.leftover_count)}")
    for line in params.format_param_lines():
        print_line(line)


def _print_failed_tasks(summary: RunSummary) -> None:
    for line in summary.format_failed_tasks():
        print_line(line)


def _format_retry_hint(run: RunDetailView) -> str:
    if run.latest_run is not None:
        return f"A linked run continues this one: warrener status {run.latest_run}"
    if run.tasks and run.tasks[0].kind == TaskKind.DRIVER:
        return f"To retry, start {run.tasks[0].name} again."
    return f"To retry: warrener rerun {run.id} (add --with FILE if you have edited the workflow)"


def _print_run_directory(run: RunDetailView, directory: RunDirectoryView) -> None:
    if directory.path:
        print_line(f"Run directory: {_shorten_path(Path(directory.path))}")
    remote = directory.remote
    if remote.count:
        print_line(
            f"Left on the target ({format_size(remote.size_bytes)}): {_format_paths(remote.paths, remote.count)}"
        )
        print_line(f"To get a file: warrener runs download {run.id} PATH, or add it to `publish`")
    lost = directory.lost
    if lost.count:
        print_line(f"No longer stored: {_format_paths(lost.paths, lost.count)}")
        print_line("To create a file again, add it to `publish`, or run with --force")


def _format_paths(paths: Sequence[str], count: int) -> str:
    """Format the first few of `count` paths."""
    listed = [
        format_one_line(path if is_url(path) else _shorten_path(Path(path)), 1_000) for path in paths[:_MAX_LISTED]
    ]
    return ", ".join(listed) + (f" and {count - len(listed):,} more" if count > len(listed) else "")


def _get_outputs(client: Client, run: RunDetailView) -> dict[str, Json]:
    try:
        return client.get_outputs(run.id) if run.state == RunState.SUCCEEDED else {}
    except ConflictError as error:  # They are too large for one response.
        print_stderr(f"warning: {error}")
        return {}


def _format_result(client: Client, run: RunDetailView) -> dict[str, str]:
    """Format the return value of a Python workflow."""
    from warrener.local.results import load_run_result
    from warrener.sdk.encoding import SerializationError

    try:
        return format_return_value(load_run_result(client, run.id)) if run.state == RunState.SUCCEEDED else {}
    except (SerializationError, WarrenerError) as error:  # The run has succeeded nevertheless.
        return {"Returned": f"a value that cannot be shown ({format_one_line(str(error), 400)})"}


def format_return_value(value: object) -> dict[str, str]:
    """Return what a summary shows of a workflow function's result, by label."""
    short = reprlib.Repr()
    short.maxstring = short.maxother = 400
    short.maxlist = short.maxtuple = short.maxdict = short.maxset = 20
    if value is None:
        return {}
    text = short.repr(value)
    if "\n" in text and isinstance(value, dict):  # A table among the values is unreadable in one line.
        entries = ((key, short.repr(item), item) for key, item in value.items())
        lines = (
            f"{key}:\n{format_block(repr(item))}" if "\n" in brief else f"{key}: {brief}"
            for key, brief, item in entries
        )
        return {"Returned": format_block("\n".join(lines))}
    is_table = "\n" in text and not isinstance(value, (list, tuple, dict, set))
    return {"Returned": format_block(repr(value)) if is_table else format_one_line(text, 1_000)}


def _format_outputs(client: Client, run: RunDetailView) -> dict[str, str]:
    """Format the outputs of the last tasks that returned something of their own."""
    outputs = _get_outputs(client, run)
    found = {}
    for task in list_top_level_tasks(run):
        output = outputs.get(task.name)
        parts = output if task.items is not None and isinstance(output, list) else [output]
        if task.kind in (TaskKind.JOB, TaskKind.CALL) and any(part not in _EMPTY_OUTPUTS for part in parts):
            found[f"Output of {task.name}"] = output
    last = [*found.items()][-_MAX_LISTED:]
    return {label: format_one_line(json.dumps(to_readable(output), ensure_ascii=False), 400) for label, output in last}


def _get_run_directory(client: Client, run: RunDetailView, state_dir: Path | None) -> RunDirectoryView:
    """Have a run's directory created, if its site is visible from this machine."""
    settings = read_settings(Settings, opens_state=False)
    settings = settings.model_copy(update={"state": state_dir or settings.state})
    # Unlike `Path.is_dir`, this never raises.
    if os.path.isdir(SiteLayout(settings.site, settings.site_dir).get_store_dir(run.project)):  # noqa: PTH112
        try:
            directory = client.get_run_directory(run.id)
        except ConflictError as error:
            print_stderr(f"warning: {error}")
        else:
            if directory.path and os.path.isdir(directory.path):  # noqa: PTH112
                return directory
    return RunDirectoryView()


def _link_latest(client: Client, run: RunDetailView, directory: str | None) -> str | None:
    """Point a local server's `latest` to a run's directory if it is the newest run, and return the path to show."""
    session = client._connection.local_session  # noqa: SLF001
    if session and session.state_dir and run.finished_at and client.get_status("last", max_tasks=0).id == run.id:
        return set_link(session.state_dir, directory)
    return directory


def _shorten_path(path: Path) -> str:
    """Format a path relative to the working directory, if it is inside that directory."""
    with suppress(ValueError, OSError):
        return str(path.relative_to(Path.cwd()))
    return str(path)
