"""`warrener data cache`: inspect and invalidate cached task results."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_list,
    print_result,
)
from warrener_services.cli.options import JsonOption, ProjectOption, fetch_all_pages, open_client, parse_duration_option

_EPILOG = """\
A job that declares outputs, or a task with [bold]cache: true[/bold], reuses the result of an identical task.

[bold]Examples[/bold]
  warrener data cache list
  warrener data cache invalidate --dataset sst/2026-03-01
"""


cache = create_group("Inspect and invalidate cached task results.", _EPILOG)


@cache.command("list")
def list_keys(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """List the cache keys, with the task that produced each result.

    Example: warrener data cache list
    """
    with open_client() as client:
        found = fetch_all_pages(
            lambda after: client.list_cache_entries(project=project, after=after), lambda entry: entry.key
        )
    rows = [
        (
            entry.key[:12],
            entry.workflow,
            format_one_line(f"{entry.run}/{entry.task}"),
            format_age(entry.at) if entry.is_done else "in progress",
        )
        for entry in found
    ]
    print_list(found, ("KEY", "WORKFLOW", "TASK", "CREATED"), rows, empty="The cache is empty.", as_json=as_json)


@cache.command()
def invalidate(
    *,
    key: Annotated[str | None, typer.Option(help="Only this key, from `warrener data cache list`.")] = None,
    workflow: Annotated[str | None, typer.Option(help="Only results of this workflow.")] = None,
    older_than: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Minimum age, e.g. 7d; 0s matches all.")
    ] = None,
    dataset: Annotated[str | None, typer.Option(help="Only results of runs that consumed this partition.")] = None,
    version: Annotated[int | None, typer.Option(help="The partition's version. Default: the latest.")] = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Invalidate the results that match all the given options.

    Example: warrener data cache invalidate --workflow maps --older-than 7d
    """
    age_s = None if older_than is None else parse_duration_option("--older-than", older_than).total_seconds()
    with open_client() as client:
        done = client.invalidate_cache(
            project=project, key=key, workflow=workflow, older_than_s=age_s, dataset=dataset, version=version
        )
    print_result(done, f"Results invalidated: {done.count:,}.", as_json=as_json)
