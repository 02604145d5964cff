"""`warrener runs`, `status`, `cancel`, `retry`, `why`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption, RunOrTaskArgument, RunsArgument, TaskArgument, split_run_and_task

if TYPE_CHECKING:
    from warrener.api.runs import BulkCommandResult, RunPage, RunView
    from warrener.client.sync_client import Client

_PANEL = "Runs"

_RUNS_EPILOG = """\
[bold]Examples[/bold]
  warrener runs --state failed --state running
  warrener runs --workflow plots --limit 200 --json
  warrener runs --tag nightly --param year=2012   # as it was given: defaults are not looked at
  warrener runs --output pictures=0               # in the output of any of its tasks

States are accepted, running, cancelling, succeeded, failed and cancelled.
"""
_STATUS_EPILOG = """\
[bold]Examples[/bold]
  warrener status 01h8xk2m           # the run and its tasks
  warrener status 01h8xk2m/plot      # one task: output, attempts, what went wrong
  warrener status 01h8xk2m --watch

The first characters of an id will do when no other run begins so.
"""
_CANCEL_EPILOG = """\
[bold]Examples[/bold]
  warrener cancel 01h8xk2m --wait
  warrener cancel $(warrener runs --state running --workflow plots --json | jq -r '.runs[].id')

With --wait it returns after the last attempt of the runs. Ctrl-C stops waiting only.
"""
_RETRY_EPILOG = """\
[bold]Example[/bold]
  warrener retry 01h8xk2m

The run keeps the workflow that was submitted. After a change of the file, submit it as a new run.
"""
_WHY_EPILOG = """\
[bold]Examples[/bold]
  warrener why 01h8xk2m/plot      # one task
  warrener why 01h8xk2m           # the run and every task that is not finished

It names what is missing, what to start, or when something will happen by itself.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_RUNS_EPILOG, rich_help_panel=_PANEL)(runs)
    app.command(epilog=_STATUS_EPILOG, rich_help_panel=_PANEL)(status)
    app.command(epilog=_CANCEL_EPILOG, rich_help_panel=_PANEL)(cancel)
    app.command(epilog=_RETRY_EPILOG, rich_help_panel=_PANEL)(retry)
    app.command(epilog=_WHY_EPILOG, rich_help_panel=_PANEL)(why)


def runs(
    *,
    state: Annotated[list[str] | None, typer.Option(help="Only runs in this state; may be repeated.")] = None,
    owner: Annotated[str | None, typer.Option(help="Only runs of this owner.")] = None,
    workflow: Annotated[str | None, typer.Option(help="Only runs of this workflow.")] = None,
    tag: Annotated[list[str] | None, typer.Option(help="Only runs with this tag; may be repeated.")] = None,
    param: Annotated[
        list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="Only runs given this parameter.")
    ] = None,
    output: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="Only runs with this in the output of a task.")
    ] = None,
    before: Annotated[str | None, typer.Option(metavar="RUN", help="Only runs older than this one.")] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="How many at most.")] = 20,
    as_json: JsonOption = False,
) -> None:
    """List runs, newest first."""
    from warrener.client.sync_client import Client
    from warrener.core.ids import is_run_id
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    with Client() as client:
        if before is not None and not is_run_id(before):
            before = client.get_run(before).id  # Like every other command, this one accepts a prefix of an id.
        page = _fetch_runs(
            partial(
                client.list_runs, state=_validate_states(state or []), owner=owner, workflow=workflow, tags=tag or (),
                params=_parse_filter_pairs("--param", param), outputs=_parse_filter_pairs("--output", output),
            ),
            before, limit,
        )  # fmt: skip
    if as_json:
        print_json(page)
        return
    if not page.runs:
        chosen = state or owner or workflow or before or tag or param or output
        print_line("There are no such runs." if chosen else "There are no runs yet.")
        return
    _print_runs(page.runs)
    if page.next:
        print_stderr(f"There may be more: warrener runs --before {page.next}")


def _print_runs(runs: Sequence[RunView]) -> None:
    """Show a line for each run; logical times get a column if there are any."""
    from warrener.core.timezones import format_timestamp
    from warrener_services.cli.formatting.terminal import (
        build_table,
        format_age,
        format_elapsed,
        print_rendered_table,
        render_state,
    )

    headings = "RUN", "WORKFLOW", "STATE", "ENDED", "OWNER", "ACCEPTED", "TOOK", "LOGICAL TIME"
    rows = [
        (
            run.id, run.workflow, render_state(run.state), f"{run.task_count - run.unfinished}/{run.task_count}",
            run.owner, format_age(run.accepted_at), format_elapsed(run.accepted_at, run.finished_at),
            format_timestamp(run.logical_time).replace("T", " ") if run.logical_time else "",
        )
        for run in runs
    ]  # fmt: skip
    end = None if any(run.logical_time for run in runs) else -1
    table = build_table(headings[:end], [row[:end] for row in rows], right=("ENDED",))
    table.columns[0].no_wrap = True  # people copy the id, also from a narrow terminal
    print_rendered_table(table)


def _fetch_runs(fetch_page: Callable[..., RunPage], before: str | None, limit: int) -> RunPage:
    """Ask for page after page until there are as many runs as wanted, or no more."""
    page = fetch_page(before=before, limit=limit)
    found = page.runs
    while page.next and len(found) < limit:
        page = fetch_page(before=page.next, limit=limit - len(found))
        found = [*found, *page.runs]
    return page.model_copy(update={"runs": found})


def _parse_filter_pairs(option: str, pairs: list[str] | None) -> dict[str, str]:
    from warrener.core.errors import InvalidRequestError

    found: dict[str, str] = {}
    for pair in pairs or []:
        name, equals, value = pair.partition("=")
        if not name or not equals or name in found:
            raise InvalidRequestError(f"{option} {pair!r}: write NAME=VALUE, and each name once")
        found[name] = value
    return found


def _validate_states(states: list[str]) -> list[str]:
    from warrener.core.errors import InvalidRequestError
    from warrener.core.run_states import RunState
    from warrener.core.validation import suggest_name

    for state in states:
        if state not in set(RunState):
            raise InvalidRequestError(
                f"--state {state}: there is no such state{suggest_name(state, RunState)}; use {', '.join(RunState)}"
            )
    return states


def status(
    run: RunOrTaskArgument,
    task: TaskArgument = None,
    *,
    watch: Annotated[bool, typer.Option("--watch", "-w")] = False,
    graph: Annotated[bool, typer.Option("--graph", help="Draw which task of the run needs which.")] = False,
    attempt: Annotated[
        int | None, typer.Option(min=1, help="Show what this attempt of the task was told to do.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show a run and its tasks, or one task in full."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.live_view import watch_run
    from warrener_services.cli.formatting.runs import MAX_LISTED_TASKS, print_graph, print_run, print_task
    from warrener_services.cli.formatting.terminal import print_json

    name, task = split_run_and_task(run, task)
    with Client() as client:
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
                print_graph(client.get_status(name), needs)
        elif watch:
            raise typer.Exit(watch_run(client, client.get_status(name, max_tasks=0).id, as_json=as_json))
        elif as_json:
            print_json(client.get_status(name))
        else:
            print_run(client.get_status(name, max_tasks=MAX_LISTED_TASKS))


def cancel(
    runs: RunsArgument,
    *,
    wait: Annotated[bool, typer.Option("--wait", help="Return when the runs have ended.")] = False,
    reason: Annotated[str, typer.Option(help="Why; the runs' tasks show it.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Cancel runs: running tasks are stopped, waiting ones are dropped.

    Finally and cleanup tasks still run to their end. Cancel again to stop them too.
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    with Client() as client:
        accepted, refused = _send_bulk_command(client, runs, partial(client.cancel_many, reason=reason))
        run_ids = [item.run for item in accepted]
        try:
            ended = [client.get_run(run).wait() for run in run_ids] if wait else []
        except KeyboardInterrupt:
            print_stderr("\nThey are being cancelled all the same.")
            raise typer.Exit(130) from None
        if as_json:
            print_json(ended if wait else _fetch_run_views(client, run_ids))
            raise typer.Exit(refused)
    for item in ended:
        print_line(f"{item.id} has ended: {item.state}.")
    for run in () if wait else run_ids:
        print_line(f"{run} will be cancelled; see how it goes with `warrener status {run} --watch`.")
    raise typer.Exit(refused)


def retry(runs: RunsArgument, *, as_json: JsonOption = False) -> None:
    """Retry failed or cancelled runs, with the workflow as it was submitted; succeeded tasks stay."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        accepted, refused = _send_bulk_command(client, runs, client.retry_many)
        if as_json:
            print_json(_fetch_run_views(client, [item.run for item in accepted]))
    for item in () if as_json else accepted:
        print_line(
            item.pending
            or f"{item.run} gets another go, with the workflow as it was submitted; see how it goes with"
            f" `warrener status {item.run} --watch`."
        )
    raise typer.Exit(refused)


def _send_bulk_command(
    client: Client, runs: Sequence[str], send: Callable[[Sequence[str]], Sequence[BulkCommandResult]]
) -> tuple[list[BulkCommandResult], int]:
    """Send the intents for all runs together; print refusals, and return the other answers and the exit code."""
    from warrener.api.runs import MAX_BULK_RUNS
    from warrener.core.errors import InvalidRequestError
    from warrener.core.ids import is_run_id
    from warrener_services.cli.formatting.terminal import print_stderr

    ids: dict[str, None] = {}
    problems: list[str] = []
    for run in dict.fromkeys(runs):
        try:
            ids[run if is_run_id(run) else client.get_status(run, max_tasks=0).id] = None
        except InvalidRequestError as error:
            problems.append(str(error))
    results = [
        item for first in range(0, len(ids), MAX_BULK_RUNS) for item in send([*ids][first : first + MAX_BULK_RUNS])
    ]
    problems += [item.problem for item in results if item.problem]
    for problem in problems:
        print_stderr(f"warrener: {problem}")
    return [item for item in results if not item.problem], 2 if problems else 0


def _fetch_run_views(client: Client, runs: Sequence[str]) -> list[RunView]:
    from warrener.api.runs import RunView

    return [RunView.model_validate(dict(client.get_status(run, max_tasks=0))) for run in runs]


def why(run: RunOrTaskArgument, task: TaskArgument = None, *, as_json: JsonOption = False) -> None:
    """Explain in one sentence why a task waits, and what would release it."""
    from warrener.api.tasks import TaskExplanationView
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    name, task = split_run_and_task(run, task)
    with Client() as client:
        found = client.explain_run(name) if task is None else client.explain_task(name, task)
    if as_json:
        print_json(found)
        return
    if isinstance(found, TaskExplanationView):
        print_line(found.why)
        return
    print_line(f"{found.run}: {found.why}")
    for item in found.tasks:
        print_line(f"  {item.task}: {item.why}")
