"""`warrener workflows backfills`: submit runs for past logical times."""

from __future__ import annotations

import sys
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
    from warrener.api.runs import RunDetailView
    from warrener.api.schedules import BackfillResponse
    from warrener.client.sync_client import Client

_EPILOG = """
[bold]Examples[/bold]
  warrener workflows backfills create daily --from 2026-11-01 --to 2026-11-30
  warrener workflows backfills create daily --from 2026-11-01 --to 2026-11-30 \\
      --failed --parallel 4

Dates are in the schedule's time zone. The runs start oldest first, and share a tag for `warrener runs --tag` and \
`warrener cancel --tag`. The exit code is 1 unless all runs in the range have succeeded, including earlier ones. \
Ctrl-C only stops watching, and the same command watches again.
"""
_QUICK_RUN_S = 0.5
_MAX_LISTED_RUNS = 10

backfills = create_group("Run a scheduled workflow for past dates.", _EPILOG)


@backfills.command("create", epilog=_EPILOG)
def create_backfill(
    workflow: WorkflowArgument,
    *,
    start: Annotated[str, typer.Option("--from", metavar="TIME", help="The first date or time (inclusive).")],
    end: Annotated[str, typer.Option("--to", metavar="TIME", help="The last date (inclusive) or time (exclusive).")],
    parallel: Annotated[int, typer.Option(min=1, max=1_000, help="The maximum number of concurrent runs.")] = 1,
    force: Annotated[bool, typer.Option("--force", help="Include logical times that already have a run.")] = False,
    failed: Annotated[bool, typer.Option("--failed", help="Only times whose latest run did not succeed.")] = False,
    task_class: Annotated[
        str | None,
        typer.Option("--class", help="The class of all tasks. Default: their own, with a low priority."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would run, without starting anything.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    watch: Annotated[
        bool, typer.Option("--watch/--detach", "-w/-d", help="Watch the runs until they end, or only print their tag.")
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
            force=force,
            failed=failed,
            task_class=task_class,
        )
        plan = create(dry_run=True)
        _print_notices(plan)
        summary = _format_summary(plan, only_failed=failed)
        if dry_run and as_json:
            print_json(plan)
            return
        if dry_run:
            _print_times(plan)
            print_line(summary)
            return
        if not yes:
            _confirm_backfill(plan, summary)
        backfill = create(confirmed=True)
        _print_submitted(backfill, only_failed=failed)
        if not watch:
            print_result(backfill, backfill.tag, as_json=as_json)
            return
        unsuccessful = _watch_runs(client, backfill, is_quiet=as_json)
    if as_json:
        print_json(backfill)
    if backfill.left_failed:
        print_stderr(f"For {backfill.left_failed:,} of the logical times, an earlier run has failed or was cancelled.")
    if unsuccessful or backfill.left_failed:
        print_stderr(f"To repeat the runs that did not succeed, add --failed. See: warrener runs --tag {backfill.tag}")
        raise typer.Exit(1)


def _print_notices(plan: BackfillResponse) -> None:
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


def _print_times(plan: BackfillResponse) -> None:
    from warrener_services.cli.formatting.schedules import format_local_time

    for logical_time in plan.times:
        print_line(format_local_time(logical_time, plan.zone))
    if plan.new > len(plan.times):
        print_line("…")


def _format_summary(plan: BackfillResponse, *, only_failed: bool) -> str:
    return f"This backfill would start {_format_runs(plan, only_failed=only_failed)}."


def _format_runs(backfill: BackfillResponse, *, only_failed: bool) -> str:
    """Say how many runs are new, and why the other logical times get none."""
    text = f"{backfill.new:,} run{'s' * (backfill.new != 1)} of {backfill.workflow}"
    if backfill.new == backfill.total:
        return text
    reason = "have no failed run" if only_failed else "already have a run (see --failed and --force)"
    return f"{text}; {backfill.total - backfill.new:,} of its logical times {reason}"


def _confirm_backfill(plan: BackfillResponse, summary: str) -> None:
    from warrener.api.schedules import MAX_UNCONFIRMED_RUNS

    if plan.new > MAX_UNCONFIRMED_RUNS:
        confirm(f"{summary} Continue?", without_terminal=f"{summary} Add --yes to confirm.")
    elif plan.manual_runs and sys.stdin and sys.stdin.isatty():  # A script only gets the warning.
        confirm("Run them again?", without_terminal="Add --yes to run them again.")


def _print_submitted(backfill: BackfillResponse, *, only_failed: bool) -> None:
    print_stderr(f"Submitted {_format_runs(backfill, only_failed=only_failed)}.")
    if backfill.runs:
        print_stderr(f"To list the runs:   warrener runs --tag {backfill.tag}")
        print_stderr(f"To cancel the runs: warrener cancel --tag {backfill.tag}")


def _watch_runs(client: Client, backfill: BackfillResponse, *, is_quiet: bool) -> int:
    """Follow a backfill's runs one after the other, and return how many of them have not succeeded."""
    if backfill.runs and not is_quiet:
        print_stderr("Watching the runs until they end. To return at once instead, use --detach.")
    unsuccessful = 0
    try:
        for done, run in enumerate(backfill.runs, start=1):
            status = client.get_run(run).wait() if is_quiet else _show_run(client, run)
            if status.state != "succeeded":
                unsuccessful += 1
            failures = f", {unsuccessful:,} not successful" if unsuccessful else ""
            if not is_quiet:
                print_line(f"{done:,} of {len(backfill.runs):,} done{failures}.")
    except KeyboardInterrupt:
        print_stderr(f"The runs continue. To stop them: warrener cancel --tag {backfill.tag}")
        raise
    return unsuccessful


def _show_run(client: Client, run: str) -> RunDetailView:
    """Show a run's progress until it ends, and then its result. A quick run shows only its result."""
    from warrener.formats.timezones import format_timestamp
    from warrener.local.run_progress.follower import RunFollower
    from warrener.local.run_summary import summarize_run
    from warrener_services.cli.formatting.live_view import display_progress

    is_quick = client.has_finished(run, wait_s=_QUICK_RUN_S)
    status = client.get_status(run, max_tasks=None if is_quick else 0)
    print_line(f"Watching run {run} for {format_timestamp(status.logical_time or status.accepted_at)}.")
    if not is_quick:
        with display_progress("Ctrl-C stops watching; the runs continue") as show:
            RunFollower(client, show, show_output=False).follow(run)
    summary = summarize_run(client, run, last_status=status if is_quick else None)
    print_line("\n".join([*(summary.failure.format_lines() if summary.failure else ()), summary.format_headline()]))
    return summary.run
