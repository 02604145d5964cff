"""`warrener clean`, `runs delete` and `admin usage`: see what runs take, and free it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError
from warrener.formats.sizes import format_size
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import format_one_line, print_json, print_line, print_stderr, print_table
from warrener_services.cli.options import (
    JsonOption,
    ProjectOption,
    RunArgument,
    open_client,
    parse_duration_option,
    parse_past_time,
)

if TYPE_CHECKING:
    from warrener.api.run_files import CleanupView

_EPILOG = """
[bold]Examples[/bold]
  warrener clean --dry-run
  warrener clean --older-than 30d --yes
  warrener clean --backups --older-than 30d

It keeps what unfinished runs, deployments, and each workflow's latest and latest successful runs use. It never \
touches your own files, or results in a directory or a bucket. It does delete the results that only the gateway has, \
so a project with applications needs --older-than. On your own server, it also keeps the runs whose results are still \
published. It frees the stored copies of those results, which then have to be computed again if you edit or delete them.
"""


@command(_EPILOG)
def clean(
    *,
    older_than: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Also keep the runs that finished within this time.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be deleted.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Go on although a kept run has lost its files.")] = False,
    backups: Annotated[
        bool, typer.Option("--backups", help="Delete the files in this project's .warrener/backups instead.")
    ] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete the files of old runs, here and on targets."""
    older_than_s = None if older_than is None else parse_duration_option("--older-than", older_than).total_seconds()
    if not (dry_run or yes) and (as_json or not sys.stdin.isatty()):
        raise InvalidRequestError("cannot ask for confirmation here: use --yes to delete, or --dry-run to preview")
    with ExitStack() as stack:
        request: Callable[..., CleanupView]
        if backups:
            from warrener_services.cli.project_backups import clean_backups

            request = partial(clean_backups, older_than_s=older_than_s)
        else:
            client = stack.enter_context(open_client())
            request = partial(client.clean, project=project, older_than_s=older_than_s, force=force)
        done = request(dry_run=dry_run or not yes)
        verb = "Deleted" if yes and not dry_run else "Would delete"
        if as_json:
            print_json(done)
        elif _print_result(done, verb, is_backups=backups) and not (dry_run or yes):
            typer.confirm("Delete these permanently?", abort=True)
            done = request(dry_run=False)
            _print_result(done, "Deleted", is_backups=backups, has_table=False)
    if done.errors:
        raise typer.Exit(1)


@command("""
[bold]Examples[/bold]
  warrener runs delete 0svw9d2t --yes

Published results, backups, and files that other runs use are kept.
""")
def delete(
    run: RunArgument,
    *,
    as_json: JsonOption = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete a finished run and its linked runs, with their logs, files and code."""
    if not yes and (as_json or not sys.stdin.isatty()):
        raise InvalidRequestError("cannot ask for confirmation here: use --yes to delete")
    with open_client() as client:
        found = client.get_status(run, max_tasks=0)
        chain = ", ".join(member.id for member in found.chain)
        subject = f"the linked runs {chain}" if chain else f"run {found.id}"
        if not yes:
            typer.confirm(f"Delete {subject} of {found.workflow} permanently?", abort=True)
        done = client.delete_run(found.id)
    if as_json:
        print_json(done)
    else:
        print_line(f"Deleted {subject} and {format_size(sum(item.size_bytes for item in done.items))} of files.")
        for problem in (*done.warnings, *(f"{error}; run `warrener clean` later" for error in done.errors)):
            print_stderr(f"warrener: {problem}")
    if done.errors:
        raise typer.Exit(1)


@command("""
[bold]Examples[/bold]
  warrener admin usage
  warrener --project genomics admin usage --since 7d

CPU HOURS is what the jobs have computed, and CORE HOURS is what they have reserved. STORED covers runs of any age.
""")
def usage(
    *,
    since: Annotated[str, typer.Option(metavar="TIME", help="Count the runs that were submitted since then.")] = "30d",
    as_json: JsonOption = False,
) -> None:
    """Show the CPU time and storage of each project and user."""
    with open_client() as client:
        report = client.get_usage(parse_past_time("--since", since) or datetime.now(UTC))
    if as_json:
        print_json(report)
        return
    rows = []
    for project, group in groupby(report.rows, lambda row: row.project):
        lines = [
            (it.owner or "(shared)", it.runs, it.jobs, it.cpu_s, it.reserved_cpu_s, it.stored_bytes) for it in group
        ]
        total: Any = ("(total)", *map(sum, [*zip(*lines, strict=True)][1:]))
        for owner, runs, jobs, cpu_s, core_s, size_bytes in (*lines, total):
            hours = f"{cpu_s / 3600:,.2f}", f"{core_s / 3600:,.2f}"
            rows.append((project, format_one_line(owner), f"{runs:,}", f"{jobs:,}", *hours, format_size(size_bytes)))
    headings = ("PROJECT", "USER", "RUNS", "JOBS", "CPU HOURS", "CORE HOURS", "STORED")
    print_table(headings, rows, right=headings[2:])
    for problem in report.errors:
        print_stderr(f"warrener: {problem}")


def _print_result(done: CleanupView, verb: str, *, is_backups: bool, has_table: bool = True) -> bool:
    """Print a result, and return whether it has anything to delete."""
    rows = [(i.kind, f"{i.count:,}", format_size(i.size_bytes), format_one_line(i.place)) for i in done.items]
    if rows and has_table:
        print_table(("WHAT", "COUNT", "SIZE", "WHERE"), rows, right=("COUNT", "SIZE"))
    size = format_size(sum(item.size_bytes for item in done.items))
    has_items = bool(rows or done.cache_entries)
    if is_backups:
        print_line(f"{verb} {size}." if has_items else "Nothing to delete.")
    else:
        summary = f"{verb} {size} and {done.cache_entries:,} cached results." if has_items else "Nothing to delete."
        print_line(f"{summary} Runs that keep their files: {done.kept_runs:,}.")
    for problem in (*done.warnings, *done.errors):
        print_stderr(f"warrener: {problem}")
    return has_items
