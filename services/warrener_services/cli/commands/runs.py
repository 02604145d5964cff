"""`warrener runs`, `status`, `cancel`, `retry`, `why`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson, TheRunOrTask, TheRuns, TheTask, split_task

if TYPE_CHECKING:
    from warrener.api.runs import Intended, RunPage, RunView
    from warrener.client.sync_client import Client

_PANEL = "Runs"

_RUNS = """\
[bold]Examples[/bold]
  warrener runs --state failed --state running
  warrener runs --workflow plots --limit 200 --json
  warrener runs --tag nightly --param year=2012   # as it was given: defaults are not looked at
  warrener runs --output pictures=0               # in the output of any of its tasks

States are accepted, running, cancelling, succeeded, failed and cancelled.
"""
_STATUS = """\
[bold]Examples[/bold]
  warrener status 01h8xk2m           # the run and its tasks
  warrener status 01h8xk2m/plot      # one task: output, attempts, what went wrong
  warrener status 01h8xk2m --watch

The first characters of an id will do when no other run begins so.
"""
_CANCEL = """\
[bold]Examples[/bold]
  warrener cancel 01h8xk2m --wait
  warrener cancel $(warrener runs --state running --workflow plots --json | jq -r '.runs[].id')

With --wait it returns after the last attempt of the runs. Ctrl-C stops waiting only.
"""
_RETRY = """\
[bold]Example[/bold]
  warrener retry 01h8xk2m

The run keeps the workflow that was submitted. After a change of the file, submit it as a new run.
"""
_WHY = """\
[bold]Examples[/bold]
  warrener why 01h8xk2m/plot      # one task
  warrener why 01h8xk2m           # the run and every task that is not finished

It names what is missing, what to start, or when something will happen by itself.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_RUNS, rich_help_panel=_PANEL)(runs)
    app.command(epilog=_STATUS, rich_help_panel=_PANEL)(status)
    app.command(epilog=_CANCEL, rich_help_panel=_PANEL)(cancel)
    app.command(epilog=_RETRY, rich_help_panel=_PANEL)(retry)
    app.command(epilog=_WHY, rich_help_panel=_PANEL)(why)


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
    as_json: AsJson = False,
) -> None:
    """List runs, newest first."""
    from warrener.client.sync_client import Client
    from warrener.core.ids import is_run_id
    from warrener_services.cli.formatting.terminal import say, say_aside, say_json

    with Client() as client:
        if before is not None and not is_run_id(before):
            before = client.run(before).id  # Like every other command, this one accepts a prefix of an id.
        page = _look_on(
            partial(
                client.runs, state=_known(state or []), owner=owner, workflow=workflow, tags=tag or (),
                params=_named("--param", param), outputs=_named("--output", output),
            ),
            before, limit,
        )  # fmt: skip
    if as_json:
        say_json(page)
        return
    if not page.runs:
        chosen = state or owner or workflow or before or tag or param or output
        say("There are no such runs." if chosen else "There are no runs yet.")
        return
    _show_runs(page.runs)
    if page.next:
        say_aside(f"There may be more: warrener runs --before {page.next}")


def _show_runs(runs: Sequence[RunView]) -> None:
    """Show a line for each run; logical times get a column if there are any."""
    from warrener.core.timezones import stamp
    from warrener_services.cli.formatting.terminal import ago, lasted, show, state_text, table_of

    headings = "RUN", "WORKFLOW", "STATE", "ENDED", "OWNER", "ACCEPTED", "TOOK", "LOGICAL TIME"
    rows = [
        (
            run.id, run.workflow, state_text(run.state), f"{run.task_count - run.unfinished}/{run.task_count}",
            run.owner, ago(run.accepted_at), lasted(run.accepted_at, run.finished_at),
            stamp(run.logical_time).replace("T", " ") if run.logical_time else "",
        )
        for run in runs
    ]  # fmt: skip
    end = None if any(run.logical_time for run in runs) else -1
    table = table_of(headings[:end], [row[:end] for row in rows], right=("ENDED",))
    table.columns[0].no_wrap = True  # people copy the id, also from a narrow terminal
    show(table)


def _look_on(ask: Callable[..., RunPage], before: str | None, limit: int) -> RunPage:
    """Ask for page after page until there are as many runs as wanted, or no more."""
    page = ask(before=before, limit=limit)
    found = page.runs
    while page.next and len(found) < limit:
        page = ask(before=page.next, limit=limit - len(found))
        found = [*found, *page.runs]
    return page.model_copy(update={"runs": found})


def _named(option: str, pairs: list[str] | None) -> dict[str, str]:
    from warrener.core.errors import Refused

    found: dict[str, str] = {}
    for pair in pairs or []:
        name, equals, value = pair.partition("=")
        if not name or not equals or name in found:
            raise Refused(f"{option} {pair!r}: write NAME=VALUE, and each name once")
        found[name] = value
    return found


def _known(states: list[str]) -> list[str]:
    from warrener.core.errors import Refused
    from warrener.core.run_states import RunState
    from warrener.core.validation import meant

    for state in states:
        if state not in set(RunState):
            raise Refused(f"--state {state}: there is no such state{meant(state, RunState)}; use {', '.join(RunState)}")
    return states


def status(
    run: TheRunOrTask,
    task: TheTask = None,
    *,
    watch: Annotated[bool, typer.Option("--watch", "-w")] = False,
    graph: Annotated[bool, typer.Option("--graph", help="Draw which task of the run needs which.")] = False,
    attempt: Annotated[
        int | None, typer.Option(min=1, help="Show what this attempt of the task was told to do.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show a run and its tasks, or one task in full."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.live_view import watch_run
    from warrener_services.cli.formatting.runs import SHOWN_TASKS, show_graph, show_run, show_task
    from warrener_services.cli.formatting.terminal import say_json

    name, task = split_task(run, task)
    with Client() as client:
        if task is not None:
            detail = client.task(name, task, attempt=attempt)
            if as_json:
                say_json(detail)
            else:
                show_task(detail)
        elif graph:
            needs = client.needs(name)
            if as_json:
                say_json(needs)
            else:
                show_graph(client.status(name), needs)
        elif watch:
            raise typer.Exit(watch_run(client, client.status(name, most=0).id, as_json=as_json))
        elif as_json:
            say_json(client.status(name))
        else:
            show_run(client.status(name, most=SHOWN_TASKS))


def cancel(
    runs: TheRuns,
    *,
    wait: Annotated[bool, typer.Option("--wait", help="Return when the runs have ended.")] = False,
    reason: Annotated[str, typer.Option(help="Why; the runs' tasks show it.")] = "",
    as_json: AsJson = False,
) -> None:
    """Cancel runs: running tasks are stopped, waiting ones are dropped.

    Finally and cleanup tasks still run to their end. Cancel again to stop them too.
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_aside, say_json

    with Client() as client:
        accepted, refused = _intend(client, runs, partial(client.cancel_many, reason=reason))
        asked = [one.run for one in accepted]
        try:
            ended = [client.run(run).wait() for run in asked] if wait else []
        except KeyboardInterrupt:
            say_aside("\nThey are being cancelled all the same.")
            raise typer.Exit(130) from None
        if as_json:
            say_json(ended if wait else _views(client, asked))
            raise typer.Exit(refused)
    for one in ended:
        say(f"{one.id} has ended: {one.state}.")
    for run in () if wait else asked:
        say(f"{run} will be cancelled; see how it goes with `warrener status {run} --watch`.")
    raise typer.Exit(refused)


def retry(runs: TheRuns, *, as_json: AsJson = False) -> None:
    """Retry failed or cancelled runs, with the workflow as it was submitted; succeeded tasks stay."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        accepted, refused = _intend(client, runs, client.retry_many)
        if as_json:
            say_json(_views(client, [one.run for one in accepted]))
    for one in () if as_json else accepted:
        say(
            one.pending
            or f"{one.run} gets another go, with the workflow as it was submitted; see how it goes with"
            f" `warrener status {one.run} --watch`."
        )
    raise typer.Exit(refused)


def _intend(
    client: Client, runs: Sequence[str], ask: Callable[[Sequence[str]], Sequence[Intended]]
) -> tuple[list[Intended], int]:
    """Send the intents for all runs together; print refusals, and return the other answers and the exit code."""
    from warrener.api.runs import MANY_RUNS
    from warrener.core.errors import Refused
    from warrener.core.ids import is_run_id
    from warrener_services.cli.formatting.terminal import say_aside

    ids: dict[str, None] = {}
    problems: list[str] = []
    for run in dict.fromkeys(runs):
        try:
            ids[run if is_run_id(run) else client.status(run, most=0).id] = None
        except Refused as error:
            problems.append(str(error))
    told = [one for first in range(0, len(ids), MANY_RUNS) for one in ask([*ids][first : first + MANY_RUNS])]
    problems += [one.problem for one in told if one.problem]
    for problem in problems:
        say_aside(f"warrener: {problem}")
    return [one for one in told if not one.problem], 2 if problems else 0


def _views(client: Client, runs: Sequence[str]) -> list[RunView]:
    from warrener.api.runs import RunView

    return [RunView.model_validate(dict(client.status(run, most=0))) for run in runs]


def why(run: TheRunOrTask, task: TheTask = None, *, as_json: AsJson = False) -> None:
    """Explain in one sentence why a task waits, and what would release it."""
    from warrener.api.tasks import Waiting
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    name, task = split_task(run, task)
    with Client() as client:
        found = client.why(name) if task is None else client.why_task(name, task)
    if as_json:
        say_json(found)
        return
    if isinstance(found, Waiting):
        say(found.why)
        return
    say(f"{found.run}: {found.why}")
    for one in found.tasks:
        say(f"  {one.task}: {one.why}")
