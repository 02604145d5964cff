"""`warrener runs report`: write a run's report as one HTML file."""

from __future__ import annotations

import posixpath
import sys
import tempfile
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import islice, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.model.task_states import TaskState, TaskTransition
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_line
from warrener_services.cli.options import RunArgument, open_client

if TYPE_CHECKING:
    from collections.abc import Callable

    from warrener.api.run_graphs import RunTimelineView, TimelineRowView
    from warrener.api.runs import RunDetailView
    from warrener.api.tasks import AttemptView
    from warrener.client.sync_client import Client
    from warrener_services.gateway.web.report import ReportedFailure, RunReport
    from warrener_services.gateway.web.run_results import PublishedFile

_MAX_FAILURES = 20
_MAX_LOGS = 5
"""The number of failed tasks in a report, and the number of those whose logs are included."""
_MAX_SEARCHED_GROUPS = 5
"""The number of groups of a large run in which to look for tasks with earlier failures."""
_MAX_SEARCHED_RUNS = 5
"""The number of earlier runs of a chain in which to look for them."""
_UNFAILED_TRANSITIONS = (
    TaskTransition.SUCCEED,
    TaskTransition.CONFIRM_CANCEL,
    TaskTransition.REPEAT,
    TaskTransition.HOLD,
)
_EPILOG = """
[bold]Examples[/bold]
  warrener runs report last
  warrener runs report k7f2 -o nightly.html

The file has the run's results, parameters, failures, graph, timeline and resource use. It opens in any browser, \
without a server or a network. Published files that do not fit into 15 MB are only listed.
"""


@command(_EPILOG)
def report(
    run: RunArgument,
    *,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="FILE", help="The file, or - for stdout. Default: WORKFLOW-RUN.html."),
    ] = None,
    without_results: Annotated[
        bool, typer.Option("--no-results", help="Leave out the returned value and the published files.")
    ] = False,
) -> None:
    """Write a report of a run as one HTML file."""
    from warrener_services.gateway.web.report import RunReport, render_report

    with open_client() as client:
        status = client.get_status(run, max_tasks=0)
        timeline = client.get_timeline(status.id)
        content = RunReport(
            run=status.model_copy(update={"params": client.get_params(status.id)}),
            graph=client.get_graph(status.id),
            timeline=timeline,
            resources=client.get_resources(status.id),
            failures=_read_failures(client, status),
            created_at=datetime.now(UTC),
            earlier_failures=_read_failures_in_chain(client, status) | _read_earlier_failures(client, timeline),
        )
        if not without_results:
            content = _add_results(client, content)
    html = render_report(content).encode(errors="replace")
    if output == Path("-"):
        sys.stdout.buffer.write(html)
        return
    # The name comes from the gateway, which must not be able to choose a directory.
    output = output or Path(Path(f"{status.workflow}-{status.id}.html").name)
    try:
        output.write_bytes(html)
    except OSError as error:
        raise InvalidRequestError(f"cannot write {output}: {error.strerror}; choose another file with -o") from error
    print_line(f"Wrote the report of run {status.id} to {output}")


def _add_results(client: Client, content: RunReport) -> RunReport:
    """Return a report with what the run's function has returned, and with the files that the run has published."""
    from warrener.sdk.workflow_function.call_names import DRIVER_TASK
    from warrener_services.gateway.web.embedded_results import embed_files
    from warrener_services.gateway.web.run_results import build_run_results

    run = content.run.id
    output = None
    with suppress(NotFoundError):
        function = client.get_task(run, DRIVER_TASK)
        output = function.output if function.is_workflow_function else None
    with tempfile.TemporaryDirectory(prefix="warrener-report-") as scratch:

        def download(path: str) -> bytes:
            copy = Path(scratch, "download")
            client.download_file(run, path, copy)
            return copy.read_bytes()

        results = build_run_results(output, _list_published_files(client, run, download))
        returned_paths = [value.path for value in results.values if value.path]
        returned = [file for path in returned_paths for file in _list_returned_files(client, run, path)]
        files = embed_files([*returned, *results.files], download)
    return replace(content, values=[value for value in results.values if not value.path], files=files)


def _list_published_files(client: Client, run: str, download: Callable[[str], bytes]) -> list[PublishedFile]:
    """Return the files that a run has published, in a directory or a bucket, or on the gateway."""
    from warrener.workflows.published_outputs import RESULT_LIST, ResultList
    from warrener_services.gateway.web.run_results import PublishedFile

    try:
        output = client.get_task(run, PUBLISH_TASK_NAME).output or {}
        if "result_list" not in output:
            return [PublishedFile(file["path"], file["size_bytes"]) for file in output.get("files", ())]
        entries = ResultList.from_bytes(download(RESULT_LIST)).entries
    except NotFoundError:
        return []
    return [PublishedFile(entry.path, entry.size_bytes) for entry in entries if entry.kind == "file"]


def _list_returned_files(client: Client, run: str, path: str) -> list[PublishedFile]:
    """Return the file that a function has returned, or the files in the directory that it has returned."""
    from warrener_services.gateway.web.run_results import PublishedFile

    directory, name = posixpath.split(path)
    try:
        entries = [entry for entry in client.list_files(run, directory) if entry.name == name]
        if entries and entries[0].type == "directory":
            directory = path
            entries = client.list_files(run, directory)
    except (NotFoundError, ConflictError):
        return [PublishedFile(path, 0)]  # Its download fails too, and the report gives the reason.
    files = (entry for entry in entries if entry.type == "file")
    return [PublishedFile(posixpath.join(directory, entry.name), entry.size_bytes) for entry in files]


def _read_failures(client: Client, run: RunDetailView) -> list[ReportedFailure]:
    """Return the first failed tasks of a run, beginning with the one that made it fail."""
    from warrener.local.run_progress.task_output import read_log_tail
    from warrener.local.run_summary import LOG_TAIL_LINES
    from warrener_services.gateway.web.report import ReportedFailure

    failed = client.list_tasks(run.id, state=["failed", "expired"], limit=_MAX_FAILURES).tasks
    # A map that has failed items is reported through them.
    tasks = [task for task in failed if task.items is None]
    if (first := run.failure) is not None and first.task:
        tasks = [client.get_task(run.id, first.task), *(task for task in tasks if task.name != first.task)]
    return [
        ReportedFailure(task, read_log_tail(client, run.id, task, LOG_TAIL_LINES) if index < _MAX_LOGS else ())
        for index, task in enumerate(tasks)
    ][:_MAX_FAILURES]


def _read_failures_in_chain(client: Client, run: RunDetailView) -> dict[str, AttemptView]:
    """Return the last attempt of the first tasks that have failed in the runs which a run continues, by task name."""
    from warrener.api.tasks import AttemptView

    earlier = [*takewhile(lambda other: other.id != run.id, run.chain)]
    found: dict[str, AttemptView] = {}
    for other in earlier[-_MAX_SEARCHED_RUNS:]:
        for task in client.list_tasks(other.id, state=["failed"], limit=_MAX_FAILURES).tasks:
            if task.attempt and task.finished_at and task.items is None:
                fields = task.model_dump(include={"attempt", "worker", "cause", "message"})
                found[task.name] = AttemptView(**fields, transition=TaskTransition.FAIL, ended_at=task.finished_at)
    return dict(islice(found.items(), _MAX_FAILURES))


def _read_earlier_failures(client: Client, timeline: RunTimelineView) -> dict[str, AttemptView]:
    """Return the last failed attempt of the first tasks that are no longer failed, by task name."""
    rows = [*filter(_has_failed_attempt, timeline.rows)]
    for group in [row.name for row in rows if row.task is None][:_MAX_SEARCHED_GROUPS]:
        rows += filter(_has_failed_attempt, client.get_timeline(timeline.run, group=group).rows)
    names = [row.task for row in rows if row.task and row.state not in (TaskState.FAILED, TaskState.EXPIRED)]
    return {
        name: attempt
        for name in names[:_MAX_FAILURES]
        for attempt in client.get_task(timeline.run, name).attempts
        if attempt.transition not in _UNFAILED_TRANSITIONS
    }


def _has_failed_attempt(row: TimelineRowView) -> bool:
    return any(row.band.failed) if row.band else any(bar.state is TaskState.FAILED for bar in row.bars)
