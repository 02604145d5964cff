"""`warrener workflows backfills`: create and control runs for past logical times."""

from __future__ import annotations

import sys
import time
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    confirm,
    format_age,
    print_json,
    print_line,
    print_result,
    print_stderr,
)
from warrener_services.cli.options import JsonOption, WorkflowArgument, WorkflowProjectOption, open_client

if TYPE_CHECKING:
    from warrener.api.schedules import BackfillView
    from warrener.client.sync_client import Client

_EPILOG = """
[bold]Examples[/bold]
  warrener workflows backfills create daily --from 2026-11-01 --to 2026-11-30
  warrener workflows backfills create daily --from 2026-11-01 --to 2026-11-30 \\
      --failed --parallel 4
  warrener workflows backfills list

Dates are in the schedule's time zone. The exit code is 1 unless all runs succeed. Ctrl-C stops watching, but does not \
cancel the backfill.
"""
_POLL_INTERVAL_S = 0.5
_MAX_LISTED_RUNS = 10

backfills = create_group("Run a scheduled workflow for past dates.", _EPILOG)
_BackfillArgument = Annotated[
    str, typer.Argument(metavar="BACKFILL", help="A backfill ID, from `warrener workflows backfills list`.")
]


@backfills.command("list")
def list_backfills(
    workflow: Annotated[str | None, typer.Argument(help="A deployed workflow. The default is all of them.")] = None,
    *,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the latest backfills of each deployed workflow.

    Example: warrener workflows backfills list daily
    """
    from warrener_services.cli.formatting.schedules import print_backfills

    with open_client() as client:
        names = [] if workflow is None else [workflow]
        while workflow is None and (page := client.list_schedules(project=project, after=names[-1] if names else "")):
            names += [item.workflow for item in page]
        views = [view for name in names for view in client.get_schedule(name, project=project).backfills]
    (print_json if as_json else print_backfills)(views)


@backfills.command("create", epilog=_EPILOG)
def create_backfill(
    workflow: WorkflowArgument,
    *,
    start: Annotated[str, typer.Option("--from", metavar="TIME", help="The first date or time (inclusive).")],
    end: Annotated[str, typer.Option("--to", metavar="TIME", help="The last date (inclusive) or time (exclusive).")],
    parallel: Annotated[int, typer.Option(min=1, max=1_000, help="The maximum number of concurrent runs.")] = 1,
    newest_first: Annotated[bool, typer.Option("--newest-first", help="Start with the latest logical time.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Include logical times that already have a run.")] = False,
    failed: Annotated[bool, typer.Option("--failed", help="Only times whose latest run did not succeed.")] = False,
    task_class: Annotated[
        str | None,
        typer.Option("--class", help="The class of all tasks. Default: batch, without that class's retries."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would run, without starting anything.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    watch: Annotated[
        bool, typer.Option("--watch/--detach", "-w/-d", help="Watch the backfill until it ends, or only print its ID.")
    ] = True,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Run a deployed workflow for past logical times that have no run yet."""
    with open_client() as client:
        create = partial(
            client.create_backfill,
            workflow,
            start,
            end,
            project=project,
            parallel=parallel,
            newest_first=newest_first,
            force=force,
            failed=failed,
            task_class=task_class,
        )
        plan = create(dry_run=True)
        _print_notices(plan)
        if dry_run:
            (print_json if as_json else _print_plan)(plan)
            return
        if not yes:
            _confirm_backfill(plan)
        view = create(confirmed=True)
        if watch:
            if not as_json:
                print_stderr("Watching the backfill until it ends. To return at once instead, use --detach.")
            _watch_backfill(client, view, as_json=as_json)
        else:
            print_result(view, view.id, as_json=as_json)


@backfills.command()
def watch(name: _BackfillArgument, *, as_json: JsonOption = False) -> None:
    """Show a backfill's progress until it ends.

    The exit code is 1 unless all its runs succeed.

    Example: warrener workflows backfills watch BACKFILL
    """
    with open_client() as client:
        _watch_backfill(client, client.get_backfill(name), as_json=as_json)


@backfills.command()
def cancel(name: _BackfillArgument, *, as_json: JsonOption = False) -> None:
    """Cancel a backfill. Runs that it has already started continue.

    Example: warrener workflows backfills cancel BACKFILL
    """
    from warrener_services.cli.formatting.schedules import format_backfill_progress

    with open_client() as client:
        view = client.cancel_backfill(name)
    print_result(view, format_backfill_progress(view), as_json=as_json)


def _print_notices(plan: BackfillView) -> None:
    """Say which version a backfill uses, and which manual runs it repeats."""
    from warrener_services.cli.formatting.schedules import format_local_time

    print_stderr(
        f"Using version {plan.version} of {plan.workflow}, deployed {format_age(plan.deployed_at)}. "
        "Later edits need `warrener deploy`."
    )
    if not plan.manual_runs:
        return
    print_stderr("warning: this backfill repeats successful manual runs with the same parameters:")
    for item in plan.manual_runs[:_MAX_LISTED_RUNS]:
        print_stderr(f"  {format_local_time(item.logical_time, plan.zone)}: run {item.run}")
    if len(plan.manual_runs) > _MAX_LISTED_RUNS:
        print_stderr(f"  … and {len(plan.manual_runs) - _MAX_LISTED_RUNS:,} more")
    print_stderr("To avoid that, choose --from and --to so that these times are left out.")


def _print_plan(plan: BackfillView) -> None:
    from warrener_services.cli.formatting.schedules import format_local_time

    for logical_time in plan.times:
        print_line(format_local_time(logical_time, plan.zone))
    if plan.total - plan.existing > len(plan.times):
        print_line("…")
    print_line(_format_summary(plan))


def _format_summary(plan: BackfillView) -> str:
    runs = plan.total - plan.existing
    reason = "have no failed run" if plan.only_failed else "already have a run (use --force to repeat them)"
    others = f"; {plan.existing:,} of its logical times {reason}" * bool(plan.existing)
    return f"This backfill would start {runs:,} run{'s' * (runs != 1)} of {plan.workflow}{others}."


def _confirm_backfill(plan: BackfillView) -> None:
    from warrener.api.schedules import MAX_UNCONFIRMED_RUNS

    if plan.total - plan.existing > MAX_UNCONFIRMED_RUNS:
        summary = _format_summary(plan)
        confirm(f"{summary} Continue?", without_terminal=f"{summary} Add --yes to confirm.")
    elif plan.manual_runs and sys.stdin and sys.stdin.isatty():  # A script only gets the warning.
        confirm("Run them again?", without_terminal="Add --yes to run them again.")


def _watch_active_run(client: Client, view: BackfillView) -> None:
    """Show the progress and the result of the backfill's oldest running run, if it has one."""
    from warrener.core.timezones import format_timestamp
    from warrener.local.run_progress import RunFollower
    from warrener.local.run_summary import summarize_run
    from warrener_services.cli.formatting.live_view import display_progress

    for run in reversed(client.list_runs(workflow=view.workflow, state=["running"], limit=1_000).runs):
        if run.logical_time is not None and view.begins_at <= run.logical_time < view.ends_at:
            print_line(f"Watching run {run.id} for {format_timestamp(run.logical_time)}.")
            with display_progress("Ctrl-C stops watching; the backfill continues") as show:
                RunFollower(client, show, show_output=False).follow(run.id)
            summary = summarize_run(client, run.id)
            print_line(
                "\n".join([*(summary.failure.format_lines() if summary.failure else ()), summary.format_headline()])
            )
            return


def _watch_backfill(client: Client, view: BackfillView, *, as_json: bool) -> None:
    from warrener.core.timezones import format_timestamp
    from warrener_services.cli.formatting.schedules import format_backfill_progress

    last_message = ""
    try:
        while view.state in ("running", "paused"):
            if format_backfill_progress(view) != last_message:
                print_stderr(last_message := format_backfill_progress(view))
            if not as_json:
                _watch_active_run(client, view)
            time.sleep(_POLL_INTERVAL_S * (1 + view.started // 5_000))  # Each poll counts all runs.
            view = client.get_backfill(view.id)
    except KeyboardInterrupt:
        print_stderr(f"The backfill continues. To stop it: warrener workflows backfills cancel {view.id}")
        raise
    print_result(view, format_backfill_progress(view), as_json=as_json)
    if view.existing and not (as_json or view.only_failed):
        print_stderr(
            "Logical times that already have a run were skipped; use --failed to repeat the failed ones. "
            f"See `warrener workflows schedules history {view.workflow}`."
        )
    if view.failed or view.rejected or view.state == "cancelled":
        print_stderr(
            f"For details: warrener workflows schedules history {view.workflow} --before "
            f"{format_timestamp(view.ends_at)}"
        )
        raise typer.Exit(1)
