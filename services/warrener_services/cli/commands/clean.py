"""`warrener clean`: delete the files of old runs."""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener.core.sizes import format_size
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import format_one_line, print_json, print_line, print_stderr, print_table
from warrener_services.cli.options import JsonOption, ProjectOption, open_client, parse_duration_option

if TYPE_CHECKING:
    from warrener.api.run_files import CleanupView

_EPILOG = """
[bold]Examples[/bold]
  warrener clean --dry-run
  warrener clean --older-than 30d --yes

It keeps what unfinished runs, deployments, and each workflow's latest and latest successful runs use. It never \
touches published results or your own files.
"""


@command(_EPILOG)
def clean(
    *,
    older_than: Annotated[
        str, typer.Option(metavar="DURATION", help="Also keep the runs that finished within this time.")
    ] = "0s",
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be deleted.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Go on although a kept run has lost its files.")] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete the files of old runs, here and on targets."""
    older_than_s = parse_duration_option("--older-than", older_than).total_seconds()
    if not (dry_run or yes) and (as_json or not sys.stdin.isatty()):
        raise InvalidRequestError("cannot ask for confirmation here: use --yes to delete, or --dry-run to preview")
    with open_client() as client:
        request = partial(client.clean, project=project, older_than_s=older_than_s, force=force)
        done = request(dry_run=dry_run or not yes)
        if as_json:
            print_json(done)
        elif _print_result(done, "Deleted" if yes and not dry_run else "Would delete") and not (dry_run or yes):
            typer.confirm("Delete these permanently?", abort=True)
            _print_result(done := request(dry_run=False), "Deleted", has_table=False)
    if done.errors:
        raise typer.Exit(1)


def _print_result(done: CleanupView, verb: str, *, has_table: bool = True) -> bool:
    """Print a result, and return whether it has anything to delete."""
    rows = [(i.kind, f"{i.count:,}", format_size(i.size_bytes), format_one_line(i.place)) for i in done.items]
    if rows and has_table:
        print_table(("WHAT", "COUNT", "SIZE", "WHERE"), rows, right=("COUNT", "SIZE"))
    size, has_items = format_size(sum(item.size_bytes for item in done.items)), bool(rows or done.cache_entries)
    summary = f"{verb} {size} and {done.cache_entries:,} cached results." if has_items else "Nothing to delete."
    print_line(f"{summary} Runs that keep their files: {done.kept_runs:,}.")
    for problem in (*done.warnings, *done.errors):
        print_stderr(f"warrener: {problem}")
    return has_items
