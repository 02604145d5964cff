"""`warrener cache`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import JsonOption, ProjectOption, add_command_group, fetch_all_pages, print_result

_EPILOG = """\
A task with [bold]cache: true[/bold] is done once for the same work; others wait for it, or get its result.

[bold]Examples[/bold]
  warrener cache stats
  warrener cache invalidate --workflow maps --older-than 7d
  warrener cache invalidate --dataset sst/2026-03-01
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    add_command_group(
        app,
        "cache",
        "Count, list and invalidate cached results.",
        _EPILOG,
        {"stats": stats, "list": list_keys, "invalidate": invalidate},
    )


def stats(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """Count the questions to the cache: asked = returned + waited + executed."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        totals = client.get_cache_stats(project=project)
    if as_json:
        print_json(totals)
        return
    print_line(
        f"{totals.asked:,} asked = {totals.returned:,} returned + {totals.waited:,} waited + "
        f"{totals.executed:,} executed"
    )
    print_line(
        f"Keys: {totals.keys:,}. Failed leaders: {totals.failed:,}. Lost attempts: {totals.lost:,}. Files gone: "
        f"{totals.gone:,}."
    )


def list_keys(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """List the keys, each with the task that has made its result."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import (
        format_age,
        format_one_line,
        print_json,
        print_line,
        print_table,
    )

    with Client() as client:
        found = fetch_all_pages(
            lambda after: client.list_cache_entries(project=project, after=after), lambda entry: entry.key
        )
    if as_json or not found:
        print_json(found) if as_json else print_line("The cache is empty.")
        return
    rows = [
        (
            entry.key[:12],
            entry.workflow,
            format_one_line(f"{entry.run}/{entry.task}"),
            format_age(entry.at) if entry.is_done else "goes on",
        )
        for entry in found
    ]
    print_table(("KEY", "WORKFLOW", "TASK", "MADE"), rows)


def invalidate(
    *,
    key: Annotated[str | None, typer.Option(help="A key of `warrener cache list`.")] = None,
    workflow: Annotated[str | None, typer.Option(help="Results that this workflow has made.")] = None,
    older_than: Annotated[str | None, typer.Option(metavar="DURATION", help="Such as 7d; 0s means all.")] = None,
    dataset: Annotated[str | None, typer.Option(help="Results of runs that have taken this partition.")] = None,
    version: Annotated[int | None, typer.Option(help="Its version; default: the newest.")] = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Drop the results that fit all given options."""
    from warrener.client.sync_client import Client
    from warrener.scheduling.retries import parse_duration

    try:
        age_s = None if older_than is None else parse_duration(older_than).total_seconds()
    except ValueError as error:
        raise InvalidRequestError(f"--older-than: {error}") from None
    with Client() as client:
        done = client.invalidate_cache(
            project=project, key=key, workflow=workflow, older_than_s=age_s, dataset=dataset, version=version
        )
    print_result(done, f"Results dropped: {done.number:,}.", as_json=as_json)
