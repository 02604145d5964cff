"""`warrener cache`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener.core.errors import Refused
from warrener_services.cli.options import AsJson, InProject, add_group, all_pages, tell

_EPILOG = """\
A task with [bold]cache: true[/bold] is done once for the same work; others wait for it, or get its result.

[bold]Examples[/bold]
  warrener cache stats
  warrener cache invalidate --workflow maps --older-than 7d
  warrener cache invalidate --dataset sst/2026-03-01
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    add_group(
        app,
        "cache",
        "Count, list and invalidate cached results.",
        _EPILOG,
        {"stats": stats, "list": list_keys, "invalidate": invalidate},
    )


def stats(*, project: InProject = None, as_json: AsJson = False) -> None:
    """Count the questions to the cache: asked = returned + waited + executed."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        one = client.cache_stats(project=project)
    if as_json:
        say_json(one)
        return
    say(f"{one.asked:,} asked = {one.returned:,} returned + {one.waited:,} waited + {one.executed:,} executed")
    say(f"Keys: {one.keys:,}. Failed leaders: {one.failed:,}. Lost attempts: {one.lost:,}. Files gone: {one.gone:,}.")


def list_keys(*, project: InProject = None, as_json: AsJson = False) -> None:
    """List the keys, each with the task that has made its result."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, one_line, say, say_json, show_table

    with Client() as client:
        found = all_pages(lambda after: client.cached(project=project, after=after), lambda one: one.key)
    if as_json or not found:
        say_json(found) if as_json else say("The cache is empty.")
        return
    rows = [
        (one.key[:12], one.workflow, one_line(f"{one.run}/{one.task}"), ago(one.at) if one.is_done else "goes on")
        for one in found
    ]
    show_table(("KEY", "WORKFLOW", "TASK", "MADE"), rows)


def invalidate(
    *,
    key: Annotated[str | None, typer.Option(help="A key of `warrener cache list`.")] = None,
    workflow: Annotated[str | None, typer.Option(help="Results that this workflow has made.")] = None,
    older_than: Annotated[str | None, typer.Option(metavar="DURATION", help="Such as 7d; 0s means all.")] = None,
    dataset: Annotated[str | None, typer.Option(help="Results of runs that have taken this partition.")] = None,
    version: Annotated[int | None, typer.Option(help="Its version; default: the newest.")] = None,
    project: InProject = None,
    as_json: AsJson = False,
) -> None:
    """Drop the results that fit all given options."""
    from warrener.client.sync_client import Client
    from warrener.scheduling.retries import read_duration

    try:
        age_s = None if older_than is None else read_duration(older_than).total_seconds()
    except ValueError as error:
        raise Refused(f"--older-than: {error}") from None
    with Client() as client:
        done = client.invalidate(
            project=project, key=key, workflow=workflow, older_than_s=age_s, dataset=dataset, version=version
        )
    tell(done, f"Results dropped: {done.number:,}.", as_json=as_json)
