"""`warrener backfill`: runs for logical times of the past; `warrener backfills` steers one."""

from __future__ import annotations

import sys
import time
from functools import partial
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import JsonOption, WorkflowArgument, WorkflowProjectOption

if TYPE_CHECKING:
    from warrener.api.schedules import BackfillView
    from warrener.client.sync_client import Client

_EPILOG = """\
[bold]Examples[/bold]
  warrener backfill nightly --from 2026-11-01 --to 2026-11-30 --dry-run
  warrener backfill nightly --from 2026-11-01 --to 2026-11-30 --parallel 4
  warrener backfill nightly --from 2026-11-01 --to 2026-11-30 --failed

Dates are those of the schedule's zone. The exit code is 1 unless all its runs succeed. Ctrl-C stops watching, and the \
backfill goes on.
"""
_POLL_INTERVAL_S = 0.5

backfills = typer.Typer(help="Watch, pause, resume or cancel a backfill.", no_args_is_help=True)
_BackfillArgument = Annotated[
    str, typer.Argument(metavar="BACKFILL", help="Its id; `warrener schedules show` lists them.")
]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_EPILOG, rich_help_panel="Schedules")(backfill)
    app.add_typer(backfills, name="backfills", rich_help_panel="Schedules")


def backfill(
    workflow: WorkflowArgument,
    *,
    begins: Annotated[str, typer.Option("--from", metavar="MOMENT", help="A date or a moment; included.")],
    ends: Annotated[str, typer.Option("--to", metavar="MOMENT", help="A moment is not included; a date is.")],
    parallel: Annotated[int, typer.Option(min=1, max=1_000, help="How many of its runs go on at once.")] = 1,
    newest_first: Annotated[bool, typer.Option("--newest-first", help="Begin with the latest logical time.")] = False,
    again: Annotated[bool, typer.Option("--again", help="Also run the logical times that have a run.")] = False,
    failed: Annotated[bool, typer.Option("--failed", help="Only times whose latest run did not succeed.")] = False,
    task_class: Annotated[
        str | None, typer.Option("--class", help="The class of every task. Default: batch, without its retries.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would run.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask before more than 1,000 runs.")] = False,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Print its id, and do not watch it.")] = False,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Run a deployed workflow for the logical times of the past that have no run."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        create = partial(
            client.create_backfill,
            workflow,
            begins,
            ends,
            project=project,
            parallel=parallel,
            newest_first=newest_first,
            again=again,
            failed=failed,
            task_class=task_class,
        )
        if dry_run:
            (print_json if as_json else _print_plan)(create(dry_run=True))
            return
        if not yes:
            _confirm_large_backfill(create(dry_run=True))
        view = create(confirmed=True)
        if detach:
            print_json(view) if as_json else print_line(view.id)
        else:
            _watch_backfill(client, view, as_json=as_json)


@backfills.command()
def watch(name: _BackfillArgument, *, as_json: JsonOption = False) -> None:
    """Show its progress until it ends; the exit code is 1 unless all its runs succeed."""
    from warrener.client.sync_client import Client

    with Client() as client:
        _watch_backfill(client, client.get_backfill(name), as_json=as_json)


@backfills.command()
def pause(name: _BackfillArgument, *, as_json: JsonOption = False) -> None:
    """Let it start no runs for now."""
    _send_action(name, "pause", as_json=as_json)


@backfills.command()
def resume(name: _BackfillArgument, *, as_json: JsonOption = False) -> None:
    """Let it go on."""
    _send_action(name, "resume", as_json=as_json)


@backfills.command()
def cancel(name: _BackfillArgument, *, as_json: JsonOption = False) -> None:
    """End it; the runs that it has started go on."""
    _send_action(name, "cancel", as_json=as_json)


def _send_action(name: str, action: Literal["pause", "resume", "cancel"], *, as_json: bool) -> None:
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import format_backfill_progress
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        send = {"pause": client.pause_backfill, "resume": client.resume_backfill, "cancel": client.cancel_backfill}
        view = send[action](name)
    print_json(view) if as_json else print_line(format_backfill_progress(view))


def _print_plan(plan: BackfillView) -> None:
    from warrener_services.cli.formatting.schedules import format_local_time
    from warrener_services.cli.formatting.terminal import print_line

    runs = plan.total - plan.existing
    print_line(
        "\n".join(
            [
                *(format_local_time(logical_time, plan.zone) for logical_time in plan.times),
                *["…"] * (runs > len(plan.times)),
                _format_summary(plan),
            ]
        )
    )


def _format_summary(plan: BackfillView) -> str:
    runs = plan.total - plan.existing
    reason = "have no failure to repeat" if plan.only_failed else "had a run, which --again repeats"
    others = f"; {plan.existing:,} of its logical times {reason}" * bool(plan.existing)
    return f"This backfill would start {runs:,} run{'s' * (runs != 1)} of {plan.workflow}{others}."


def _confirm_large_backfill(plan: BackfillView) -> None:
    from warrener.api.schedules import MAX_UNCONFIRMED_RUNS

    if plan.total - plan.existing > MAX_UNCONFIRMED_RUNS:
        if sys.stdin is None or not sys.stdin.isatty():
            raise InvalidRequestError(f"{_format_summary(plan)} Confirm that with --yes.")
        typer.confirm(f"{_format_summary(plan)} Go on?", abort=True, err=True)


def _watch_backfill(client: Client, view: BackfillView, *, as_json: bool) -> None:
    from warrener.core.timezones import format_timestamp
    from warrener_services.cli.formatting.schedules import format_backfill_progress
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    last_message = ""
    try:
        while view.state in ("running", "paused"):
            if format_backfill_progress(view) != last_message:
                print_stderr(last_message := format_backfill_progress(view))
            time.sleep(_POLL_INTERVAL_S * (1 + view.started // 5_000))  # the gateway counts its runs each time
            view = client.get_backfill(view.id)
    except KeyboardInterrupt:
        print_stderr(f"It goes on; `warrener backfills cancel {view.id}` ends it.")
        raise
    print_json(view) if as_json else print_line(format_backfill_progress(view))
    if view.existing and not (as_json or view.only_failed):
        print_stderr(
            f"Earlier runs count; --failed repeats the failed ones. See `warrener schedules history {view.workflow}`."
        )
    if view.failed or view.refused or view.state == "cancelled":
        print_stderr(
            f"`warrener schedules history {view.workflow} --before {format_timestamp(view.ends_at)}` shows each fire."
        )
        raise typer.Exit(1)
