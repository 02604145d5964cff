"""`warrener runs`, `warrener status`, `warrener cancel` and `warrener why`."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError
from warrener.formats.durations import format_elapsed
from warrener.formats.sizes import format_size
from warrener.model.run_states import RunState, get_display_run_state
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.model.task_states import TaskRole, TaskState
from warrener_services.cli.command_groups import command, create_group
from warrener_services.cli.formatting.terminal import (
    build_table,
    format_age,
    now,
    print_json,
    print_line,
    print_rendered_table,
    print_result,
    print_stderr,
    render_state,
)
from warrener_services.cli.options import (
    ChooseOption,
    JsonOption,
    ProjectOption,
    RunArgument,
    RunOrTaskArgument,
    RunReasonOption,
    TaskArgument,
    WatchOption,
    WorkflowProjectOption,
    note_named_runs,
    open_client,
    open_run_reader,
    parse_past_time,
    split_run_and_task,
    validate_states,
)

if TYPE_CHECKING:
    from rich.text import Text

    from warrener.api.runs import BulkCommandResult, RunCommandResponse, RunDetailView, RunView
    from warrener.client.sync_client import Client
    from warrener_services.cli.run_reader import RunReader


_PROGRESS_INTERVAL_S = 5.0
_RUNS_EPILOG = """
[bold]Examples[/bold]
  warrener runs --failed --since 24h    # with the failed task and its error
  warrener runs --since 22:00 --until 06:00
  warrener runs --state failed --state running
  warrener runs --workflow plots --limit 200 --json
  warrener runs --tag nightly --param year=2012
  warrener runs --output pictures=0

The states are accepted, running, cancelling, succeeded, failed and cancelled. --param matches only values that were \
submitted, not defaults.

TIME is a duration before now (24h), a time of day (22:00), a date or a timestamp. It is local unless it has an offset.
"""
_STATUS_EPILOG = """
[bold]Examples[/bold]
  warrener status last           # the latest run and its tasks
  warrener status k7f2/plot      # one task's attempts, output and errors
  warrener status k7f2 --watch
"""
_CANCEL_EPILOG = """
[bold]Examples[/bold]
  warrener cancel k7f2 --wait
  warrener cancel --tag first-sweep
  warrener cancel $(warrener runs --state running --json | jq -r '.runs[].id')

With --wait, Ctrl-C stops waiting but does not undo the cancellation.
"""

_WHY_EPILOG = """
[bold]Examples[/bold]
  warrener why results/P1.vcf     # what made it, and whether it is out of date
  warrener why k7f2/plot          # one task
  warrener why last               # the latest run and its unfinished tasks
  warrener why workflow/nightly   # what holds it back

For a run or a task, the explanation says what is missing, which service to start, or when the wait will end.

The kinds are workflow, schedule, trigger, source, limit, queue and worker.
"""
_EXPLAINED_KINDS = ("workflow", "schedule", "trigger", "source", "limit", "queue", "worker")


_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener runs                    # short for `warrener runs list`
  warrener runs --failed --since 24h
  warrener runs report last

See also the top-level commands run, status, why, cancel and rerun.
"""

runs_group = create_group("List and update runs; get their files and reports.", _GROUP_EPILOG)


@runs_group.command("list", epilog=_RUNS_EPILOG)
def list_runs(
    *,
    failed: Annotated[bool, typer.Option("--failed", help="Short for --state failed.")] = False,
    since: Annotated[
        str | None, typer.Option(metavar="TIME", help="Only runs that ended since this time, or are unfinished.")
    ] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="Only runs that ended before this time.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only runs in this state. Repeatable.")] = None,
    owner: Annotated[str | None, typer.Option(help="Only runs of this owner.")] = None,
    project: ProjectOption = None,
    workflow: Annotated[str | None, typer.Option(help="Only runs of this workflow.")] = None,
    tag: Annotated[list[str] | None, typer.Option(help="Only runs with this tag. Repeatable.")] = None,
    param: Annotated[
        list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="Only runs with this parameter.")
    ] = None,
    output: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="Only runs in which a task has this output.")
    ] = None,
    continued: Annotated[
        bool, typer.Option("--continued", help="Also list the runs that a linked run continues.")
    ] = False,
    before: Annotated[str | None, typer.Option(metavar="RUN", help="Only runs older than this one.")] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="The maximum number of runs.")] = 20,
    as_json: JsonOption = False,
) -> None:
    """List runs, newest first. A run that was resumed or rerun appears once, as the latest run of its chain."""
    from warrener.model.ids import is_run_id
    from warrener_services.cli.formatting.monitoring import print_failed_runs

    states = validate_states([*(state or []), *["failed"] * failed], [*RunState])
    begin = parse_past_time("--since", since)
    end = parse_past_time("--until", until)
    if begin and end and begin >= end:
        raise InvalidRequestError(f"--since {since} is not earlier than --until {until}")
    only_failed = {*states} == {RunState.FAILED}
    with open_run_reader(project) as client:
        if before is not None and not is_run_id(before) and "-" not in before:
            before = client.get_status(
                before, max_tasks=0
            ).id  # Like every other command, this one accepts a prefix of an id.
        page = client.list_runs(
            continued=continued,
            state=states, owner=owner, workflow=workflow, tags=tag or (),
            params=_parse_filter_pairs("--param", param), outputs=_parse_filter_pairs("--output", output),
            since=begin, until=end, before=before, limit=limit, progress=not only_failed,
        )  # fmt: skip
    if as_json:
        print_json(page)
        return
    if not page.runs:
        is_filtered = any((owner, workflow, before, tag, param, output, states and not only_failed))
        kind = "matching " if is_filtered else "failed " if only_failed else ""
        bounds = (("since", begin), ("before", end))
        period = " and".join(f" {word} {at.astimezone():%Y-%m-%d %H:%M %Z}" for word, at in bounds if at)
        print_line(f"There are no {kind}runs{period}." if kind or period else "There are no runs yet.")
        return
    (print_failed_runs if only_failed else _print_runs)(page.runs)
    if page.next:
        print_stderr(f"There may be more. Add: --before {page.next}")


def _print_runs(runs: Sequence[RunView]) -> None:
    """Print one row per run. The last two columns appear only if a run has a value in them."""
    from warrener.formats.timezones import format_timestamp

    columns: dict[str, list[str | Text]] = {
        "RUN": [run.id for run in runs],
        "WORKFLOW": [run.workflow for run in runs],
        "STATE": [render_state(get_display_run_state(run.state, is_paused=run.paused_at is not None)) for run in runs],
        "TASKS": [_format_task_counts(run) for run in runs],
        "OWNER": [run.owner for run in runs],
        "ACCEPTED": [format_age(run.accepted_at) for run in runs],
        "TOOK": [format_elapsed(run.accepted_at, run.finished_at) for run in runs],
    }
    if any(run.logical_time for run in runs):
        times = (format_timestamp(run.logical_time) if run.logical_time else "" for run in runs)
        columns["LOGICAL TIME"] = [time.replace("T", " ") for time in times]
    if any(run.first_run for run in runs):
        columns["RERUN OF"] = [(run.first_run or "")[:8] for run in runs]
    table = build_table([*columns], [*zip(*columns.values(), strict=True)], right=("TASKS",))
    table.columns[0].no_wrap = True  # Keep the ID easy to copy, even in a narrow terminal.
    print_rendered_table(table)


def _format_task_counts(run: RunView) -> str:
    return f"{run.progress.succeeded + run.progress.handled}/{run.progress.total}" if run.progress else ""


def _parse_filter_pairs(option: str, pairs: list[str] | None) -> dict[str, str]:
    found: dict[str, str] = {}
    for pair in pairs or []:
        name, equals, value = pair.partition("=")
        if not name or not equals or name in found:
            raise InvalidRequestError(f"{option} {pair!r}: expected NAME=VALUE, with each name used once")
        found[name] = value
    return found


_UPDATE_EPILOG = """
[bold]Examples[/bold]
  warrener runs update k7f2 --priority 9
  warrener runs update k7f2/plot --priority 9
  warrener runs update k7f2 -p year=2014    # only while the run is queued

The tasks of a run that has started never change. To continue it with changes, use `warrener rerun` with --with or -p.
"""


@runs_group.command(epilog=_UPDATE_EPILOG)
def update(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    param: Annotated[
        list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="Set a parameter of a queued run.")
    ] = None,
    priority: Annotated[int | None, typer.Option(min=0, max=9, help="Set the priority.")] = None,
    reason: RunReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Change the priority of a run or a task, or the parameters of a queued run."""
    from warrener_services.cli.input_parsing import read_run_params

    name, task = split_run_and_task(run, task)
    if task is not None and param:
        raise InvalidRequestError("--param applies to the whole run; omit the task")
    if not param and priority is None:
        raise InvalidRequestError("nothing to update; use --priority or --param")
    send_run_command(
        lambda client: client.change(
            name, params=read_run_params(client, name, param or []), priority=priority, task=task, reason=reason
        ), "Updated {}. The change applies to tasks and map items that start from now on.", as_json=as_json,
    )  # fmt: skip


@runs_group.command()
def download(
    run: RunArgument,
    path: Annotated[str, typer.Argument(help="A file or a directory among the run's outputs.")],
    *,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", metavar="PATH", help="Where to put the copy. Default: its name.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Copy a file or a directory of a run to this machine, even if it is still on a cluster.

    Example: warrener runs download last mapped/A.bam
    """
    if output is None:
        output = Path(Path(path).name)
        if output.exists():
            raise InvalidRequestError(f"{output} exists; to replace it or to choose another path, use --output")
    with open_client() as client:
        run_id = client.get_status(run, max_tasks=0).id
        try:
            client.download_file(run_id, "/".join(Path(path).parts), output, on_progress=_create_download_reporter())
        except OSError as error:
            raise InvalidRequestError(
                f"cannot write {output}: {error.strerror}; choose another path with -o"
            ) from error
    result = {"run": run_id, "path": path, "output": str(output)}
    print_result(result, f"Copied {path} of run {run_id} to {output}", as_json=as_json)


def send_run_command(send: Callable[[Client], RunCommandResponse], message: str, *, as_json: bool) -> None:
    """Send a command such as pause or skip for a run, and print `message` with the run's ID filled in.

    If no scheduler has applied the command yet, print the reason for that instead.
    """
    with open_client() as client:
        run = send(client)
    print_result(run, run.pending or message.format(run.id, run.id), as_json=as_json)


@command(_STATUS_EPILOG)
def status(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    watch: WatchOption = False,
    choose: ChooseOption = None,
    graph: Annotated[bool, typer.Option("--graph", help="Draw the run's dependency graph.")] = False,
    attempt: Annotated[int | None, typer.Option(min=1, help="Show the task's specification for this attempt.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Show a run and its tasks, or the details of one task."""
    from warrener_services.cli.formatting.runs import MAX_LISTED_TASKS, print_graph, print_run, print_task

    name, task = split_run_and_task(run, task)
    if watch and task is None and not graph:
        raise typer.Exit(_watch(name, choose or (), as_json=as_json))
    with open_run_reader() as client:
        if task is not None:
            detail = client.get_task(name, task, attempt=attempt)
            if as_json:
                print_json(detail)
            else:
                print_task(detail)
        elif graph:
            needs = client.list_dependencies(name)
            if as_json:
                print_json(needs)
            else:
                print_graph(client.get_status(name, progress=True), needs, client.read_display_names())
        elif as_json:
            print_json(client.get_status(name))
        else:
            view = client.get_status(name, max_tasks=MAX_LISTED_TASKS, progress=True)
            print_run(view, client.read_display_names())
            if _offers_results(client, view):
                print_line(f"\nTo download its results: warrener status {view.id} --watch")


def _offers_results(client: RunReader, run: RunDetailView) -> bool:
    """Return whether a run has left it to its client to publish the results."""
    if not any(task.role == TaskRole.PUBLISH and task.state == TaskState.SUCCEEDED for task in run.tasks):
        return False
    output = client.get_task(run.id, PUBLISH_TASK_NAME).output
    return isinstance(output, dict) and "directory" not in output


def _watch(run: str, choose: Sequence[str], *, as_json: bool) -> int:
    from warrener_services.cli.formatting.live_view import watch_run

    with open_client() as client:
        named = client.get_status(run, max_tasks=0)
        if named.latest_run is not None:
            print_stderr(f"Watching run {named.latest_run}, which continues {named.id}.")
        return watch_run(client, named.latest_run or named.id, as_json=as_json, choose=choose, output_since=now())


@command(_CANCEL_EPILOG)
def cancel(
    runs: Annotated[
        list[str] | None,
        typer.Argument(metavar="RUN", callback=note_named_runs, help="Run IDs, unique prefixes of them, or `last`."),
    ] = None,
    *,
    tag: Annotated[str | None, typer.Option(help="Cancel all waiting and running runs with this tag.")] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until the runs have stopped.")] = False,
    reason: Annotated[str, typer.Option(help="A reason to show on the cancelled tasks.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Cancel runs and stop their tasks.

    `finally` tasks still run. Cancel a second time to stop them too.
    """
    if bool(runs) == bool(tag):
        raise InvalidRequestError("name the runs to cancel, or give --tag TAG, but not both")
    with open_client() as client:
        run_ids, exit_code = (
            _cancel_tagged_runs(client, tag, reason) if tag else _cancel_runs(client, runs or [], reason)
        )
        try:
            ended = [client.get_run(run).wait() for run in run_ids] if wait else []
        except KeyboardInterrupt:
            print_stderr("\nStopped waiting. The runs are still being cancelled.")
            raise typer.Exit(130) from None
        if as_json:
            print_json(ended if wait else _fetch_run_views(client, run_ids))
            raise typer.Exit(exit_code)
    for item in ended:
        print_line(f"{item.id} has ended: {item.state}.")
    if tag and not wait:
        print_line(f"{len(run_ids):,} run{'s' * (len(run_ids) != 1)} with the tag {tag} will be cancelled.")
    for run in () if wait or tag else run_ids:
        print_line(f"{run} will be cancelled. To follow it: warrener status {run} --watch")
    raise typer.Exit(exit_code)


def _cancel_tagged_runs(client: Client, tag: str, reason: str) -> tuple[list[str], int]:
    """Cancel the active runs with a tag, and return their IDs and the exit code. A run that ends first is no error."""
    results = _request_cancellations(client, _list_active_runs(client, tag), reason)
    problems = [item.problem for item in results if item.problem]
    if problems:
        still_active = {*_list_active_runs(client, tag)}
        problems = [item.problem for item in results if item.problem and item.run in still_active]
    for problem in problems:
        print_stderr(f"warrener: {problem}")
    return [item.run for item in results if not item.problem], 2 if problems else 0


def _request_cancellations(client: Client, runs: Sequence[str], reason: str) -> list[BulkCommandResult]:
    from warrener.api.runs import MAX_BULK_RUNS

    return [
        item
        for first in range(0, len(runs), MAX_BULK_RUNS)
        for item in client.cancel_many(runs[first : first + MAX_BULK_RUNS], reason=reason)
    ]


def _list_active_runs(client: Client, tag: str) -> list[str]:
    """Return the waiting and running runs with a tag. The newest come first, so that none starts in a freed slot."""
    runs: list[RunView] = []
    before = None
    while True:
        page = client.list_runs(state=["accepted", "running"], tags=[tag], before=before, limit=1_000)
        runs += page.runs
        before = page.next
        if before is None:
            break
    return [run.id for run in sorted(runs, key=lambda run: run.accepted_at, reverse=True)]


def _cancel_runs(client: Client, runs: Sequence[str], reason: str) -> tuple[list[str], int]:
    """Cancel runs and print the rejections. Return the IDs of the runs that will be cancelled, and the exit code."""
    from warrener.model.ids import is_run_id

    ids: dict[str, None] = {}
    problems: list[str] = []
    for run in dict.fromkeys(runs):
        try:
            ids[run if is_run_id(run) else client.get_status(run, max_tasks=0).id] = None
        except InvalidRequestError as error:
            problems.append(str(error))
    results = _request_cancellations(client, [*ids], reason)
    problems += [item.problem for item in results if item.problem]
    for problem in problems:
        print_stderr(f"warrener: {problem}")
    cancelled = dict.fromkeys(item.linked_run or item.run for item in results if not item.problem)
    return [*cancelled], 2 if problems else 0


def _fetch_run_views(client: Client, runs: Sequence[str]) -> list[RunView]:
    from warrener.api.runs import RunView

    return [RunView.model_validate(dict(client.get_status(run, max_tasks=0))) for run in runs]


@command(_WHY_EPILOG)
def why(
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN[/TASK]|FILE|KIND/NAME", help="A run ID, a unique prefix of one, `last`, a file, or an object."
        ),
    ],
    task: TaskArgument = None,
    *,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Explain a wait, a state, or where a file comes from."""
    problem = None
    if task is not None or not os.path.isfile(run):  # noqa: PTH113 - it never raises
        try:
            kind, _, name = run.partition("/")
            if kind in _EXPLAINED_KINDS and name and task is None:
                _explain_state(kind, name, project, as_json=as_json)
            else:
                _explain_wait(*split_run_and_task(run, task), as_json=as_json)
        except (NotFoundError, ConflictError, InvalidRequestError) as error:  # `bam/A` could be a task or an output.
            if task is not None:
                raise
            problem = error
        else:
            return
    from warrener_services.cli.file_explanations import explain_file

    with open_client() as client:
        remote = client._connection.remote  # noqa: SLF001
        if remote is not None and remote.location.host and run.startswith("/") and not os.path.lexists(run):
            raise typer.Exit(remote.run_on_host("why", run, *(["--json"] if as_json else [])))
        try:
            found = explain_file(client, run)
        except NotFoundError as error:
            is_path = os.path.isdir(run) or ("." in run and "[" not in run)  # noqa: PTH112 - it never raises
            raise (error if problem is None or is_path else problem) from None
    print_result(found, "\n".join(found.format_lines()), as_json=as_json)


def _explain_state(kind: str, name: str, project: str | None, *, as_json: bool) -> None:
    from warrener_services.cli.formatting.statuses import print_reasons
    from warrener_services.cli.object_explanations import explain_object

    with open_client() as client:
        status = explain_object(client, kind, name, project)
    print_result(status, f"{kind}/{name}: {status.label}", as_json=as_json)
    if not as_json:
        print_reasons(status)


def _explain_wait(name: str, task: str | None, *, as_json: bool) -> None:
    with open_run_reader() as client:
        if task is not None:
            explained = client.explain_task(name, task)
            print_result(explained, explained.explanation, as_json=as_json)
            return
        found = client.explain_run(name)
    if as_json:
        print_json(found)
        return
    print_line(f"{found.run}: {found.explanation}")
    for item in found.tasks:
        print_line(f"  {item.task}: {item.explanation}")
    if pilots := found.pilots:
        from warrener.api.descriptions.pilots import MAX_LISTED_PILOTS, format_pilot, format_pilot_totals

        print_line(f"Pilots: {format_pilot_totals(pilots)}")
        if earlier := pilots[:-MAX_LISTED_PILOTS]:
            print_line(f"  … {len(earlier):,} earlier; --json lists all")
        for pilot in pilots[-MAX_LISTED_PILOTS:]:
            print_line(f"  {format_pilot(pilot)}")


def _create_download_reporter() -> Callable[[int], None]:
    """Return a function that counts bytes, and prints their total every few seconds."""
    total_bytes = 0
    printed_s = time.monotonic()

    def report(size_bytes: int) -> None:
        nonlocal total_bytes, printed_s
        total_bytes += size_bytes
        if time.monotonic() - printed_s > _PROGRESS_INTERVAL_S:
            printed_s = time.monotonic()
            print_stderr(f"Downloading: {format_size(total_bytes)}")

    return report
