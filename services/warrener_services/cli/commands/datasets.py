"""`warrener data`: list and announce versions of data sets."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_json,
    print_line,
    print_list,
    print_result,
    print_table,
)
from warrener_services.cli.options import (
    CountOption,
    JsonOption,
    ProjectOption,
    fetch_all_pages,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.datasets_and_events import DatasetDetailView, DatasetVersionView


PartitionArgument = Annotated[str, typer.Argument(metavar="NAME[/PARTITION]", help="For example, sst/2026-03-01.")]
VersionOption = Annotated[int | None, typer.Option(min=1, help="The version number. Default: the latest.")]


_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener data                    # short for `warrener data list`
  warrener data announce sst/2026-03-01 --uri file:/data/sst-0301.nc
  warrener data show sst
"""

data = create_group("Manage data sets and the result cache.", _GROUP_EPILOG)


@data.command("list")
def list_datasets(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """List the data sets.

    Example: warrener data list
    """
    with open_client() as client:
        found = fetch_all_pages(
            lambda after: client.get("datasets", project=project, after=after), lambda item: item.dataset
        )
    rows = [(item.dataset, f"{item.versions:,}", format_age(item.newest_at)) for item in found]
    print_list(
        found,
        ("DATA SET", "VERSIONS", "NEWEST"),
        rows,
        right=["VERSIONS"],
        empty="There are no data sets. Create one with `warrener data announce`, or with `produces:` in a task.",
        as_json=as_json,
    )


@data.command()
def show(
    dataset: PartitionArgument,
    *,
    upstream: Annotated[bool, typer.Option("--upstream", help="Show the versions that it derives from.")] = False,
    downstream: Annotated[bool, typer.Option("--downstream", help="Show the versions derived from it.")] = False,
    version: VersionOption = None,
    count: CountOption = 20,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show a data set's versions, producers, consumers and lineage.

    Example: warrener data show maps/2026-03-01 --upstream
    """
    if upstream and downstream:
        raise InvalidRequestError("use either --upstream or --downstream, not both")
    lineage = "upstream" if upstream else "downstream" if downstream else None
    with open_client() as client:
        view = client.get(f"dataset/{dataset}", project=project, version=version, lineage=lineage, limit=count)
    if as_json:
        print_json(view)
        return
    print_line(f"{view.dataset} has {view.versions:,} version{'s' * (view.versions != 1)}.")
    for title, names in (
        ("It is produced by", view.produced_by),
        ("A new version starts", view.starts),
        ("It is awaited by", view.awaited_by),
    ):
        if names:
            print_line(f"{title} {', '.join(names)}.")
    if view.lineage:
        print_line("\n".join(["", *_format_lineage_tree(view, upstream=upstream), *["… and more"] * view.truncated]))
    elif view.newest:
        rows = [
            (
                item.dataset,
                str(item.version),
                format_age(item.at),
                _format_producer(item),
                format_one_line(" ".join(item.consumed_by), 51),
            )
            for item in view.newest
        ]
        print_table(("PARTITION", "VERSION", "ANNOUNCED", "BY", "CONSUMED BY"), rows, right=["VERSION"])
    elif view.versions:
        print_line(f"{dataset} has no versions.")


@data.command()
def announce(
    dataset: PartitionArgument,
    *,
    digest: Annotated[str, typer.Option(help="A checksum of the data.")] = "",
    uri: Annotated[str, typer.Option(help="The location of the data.")] = "",
    key: Annotated[str | None, typer.Option(help="Idempotency key: repeating it creates no new version.")] = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Announce a new version of a partition.

    This fires the data set's triggers, and wakes the tasks that wait for it.

    Example: warrener data announce sst/2026-03-01 --uri file:/data/sst-0301.nc
    """
    with open_client() as client:
        _print_version(client.announce(dataset, project=project, digest=digest, uri=uri, key=key), as_json=as_json)


def _format_lineage_tree(view: DatasetDetailView, *, upstream: bool) -> Iterator[str]:
    """Yield one line per version in a lineage tree. A version that appears twice is expanded only once."""
    stack = [(0, view.lineage[0])]
    seen = set[int]()
    while stack:
        depth, item = stack.pop()
        arrow = ("← " if upstream else "→ ") * bool(depth)
        yield f"{'  ' * depth}{arrow}{item.dataset} v{item.version}  by {_format_producer(item)}"
        if item.offset not in seen:
            seen.add(item.offset)
            stack += [
                (depth + 1, related)
                for related in reversed(view.lineage)
                if (related.offset in item.sources if upstream else item.offset in related.sources)
            ]


def _format_producer(view: DatasetVersionView) -> str:
    return format_one_line(f"{view.by.removeprefix('workflow ')} {view.run}/{view.task}" if view.run else view.by)


def _print_version(view: DatasetVersionView, *, as_json: bool) -> None:
    print_result(view, f"Version {view.version} of {view.dataset} is announced.", as_json=as_json)
