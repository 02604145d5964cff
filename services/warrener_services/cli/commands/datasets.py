"""`warrener announce`, `retract` and `datasets`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import (
    DATA_PANEL,
    CountOption,
    JsonOption,
    ProjectOption,
    ReasonOption,
    add_command_group,
    fetch_all_pages,
)

if TYPE_CHECKING:
    from warrener.api.data import DatasetDetailView, PartitionView

_EPILOG = """\
[bold]Examples[/bold]
  warrener announce sst/2026-03-01 --uri file:/data/sst-0301.nc
  warrener datasets show sst                     # versions, and what they start
  warrener datasets show maps/2026-03-01 --upstream
  warrener datasets check sst/2026-03-01 --passed range
"""
PartitionArgument = Annotated[str, typer.Argument(metavar="NAME[/PARTITION]", help="As in sst/2026-03-01.")]
VersionOption = Annotated[int | None, typer.Option(min=1, help="The version; default: the newest.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    for command in (announce, retract):
        app.command(epilog=_EPILOG, rich_help_panel=DATA_PANEL)(command)
    add_command_group(
        app,
        "datasets",
        "Show data sets, their versions and their lineage.",
        _EPILOG,
        {"list": list_datasets, "show": show, "check": check},
    )


def announce(
    dataset: PartitionArgument,
    *,
    digest: Annotated[str, typer.Option(help="A checksum of its content.")] = "",
    uri: Annotated[str, typer.Option(help="Where it lies.")] = "",
    key: Annotated[str | None, typer.Option(help="With the same key again, no new version is made.")] = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Announce a new version of a partition: triggers start runs, and tasks that await it go on."""
    from warrener.client.sync_client import Client

    with Client() as client:
        _print_version(client.announce(dataset, project=project, digest=digest, uri=uri, key=key), as_json=as_json)


def retract(
    dataset: PartitionArgument,
    *,
    version: VersionOption = None,
    reason: ReasonOption = "",
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Take a version back: nothing starts by it any more, and results made from it leave the cache."""
    from warrener.client.sync_client import Client

    with Client() as client:
        _print_version(client.retract(dataset, version=version, reason=reason, project=project), as_json=as_json)
    if not as_json:
        typer.echo(f"Versions that were made from it stay: `warrener datasets show {dataset} --downstream`.")


def check(
    dataset: PartitionArgument,
    *,
    passed: Annotated[list[str] | None, typer.Option(metavar="CHECK", help="A check that it has passed.")] = None,
    warned: Annotated[list[str] | None, typer.Option(metavar="CHECK", help="One that only warns the admins.")] = None,
    failed: Annotated[list[str] | None, typer.Option(metavar="CHECK", help="One that blocks it.")] = None,
    version: VersionOption = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Add the results of checks to a version."""
    from warrener.client.sync_client import Client

    results = {"passed": passed, "warned": warned, "failed": failed}
    if not (checks := {name: result for result, names in results.items() for name in names or ()}):
        raise InvalidRequestError("name a check and its result: --passed NAME, --warned NAME or --failed NAME")
    with Client() as client:
        _print_version(client.check_dataset(dataset, checks, version=version, project=project), as_json=as_json)


def list_datasets(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """List the data sets."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import (
        format_age,
        format_duration,
        print_json,
        print_line,
        print_table,
    )

    with Client() as client:
        found = fetch_all_pages(
            lambda after: client.list_datasets(project=project, after=after), lambda item: item.dataset
        )
    if as_json or not found:
        print_json(found) if as_json else print_line(
            "There is no data set. `warrener announce` and `produces:` make one."
        )
        return
    rows = [
        (
            item.dataset,
            f"{item.versions:,}",
            format_age(item.newest_at),
            f"{format_duration(item.fresh_s)}{', stale' * item.is_stale}" if item.fresh_s else "",
        )
        for item in found
    ]
    print_table(("DATA SET", "VERSIONS", "NEWEST", "FRESH FOR"), rows, right=["VERSIONS"])


def show(
    dataset: PartitionArgument,
    *,
    upstream: Annotated[bool, typer.Option("--upstream", help="The versions that it was made from.")] = False,
    downstream: Annotated[bool, typer.Option("--downstream", help="The versions that were made from it.")] = False,
    version: VersionOption = None,
    count: CountOption = 20,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the versions of a data set, who made them, and the workflows that a new one would start."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import (
        format_age,
        format_one_line,
        print_json,
        print_line,
        print_table,
    )

    if upstream and downstream:
        raise InvalidRequestError("ask for one of --upstream and --downstream")
    lineage = "upstream" if upstream else "downstream" if downstream else None
    with Client() as client:
        view = client.get_dataset(dataset, project=project, version=version, lineage=lineage, limit=count)
    if as_json:
        print_json(view)
        return
    print_line(
        f"{view.dataset} has {view.versions:,} version{'s' * (view.versions != 1)}{', and is stale' * view.is_stale}."
    )
    for title, names in (
        ("It is produced by", view.produced_by),
        ("A new version starts", view.starts),
        ("It is awaited by", view.awaited_by),
    ):
        if names:
            print_line(f"{title} {', '.join(names)}.")
    if view.lineage:
        print_line("\n".join(["", *_format_lineage_tree(view, upstream=upstream), *["… and more"] * view.is_cut]))
    elif view.newest:
        rows = [
            (
                item.dataset,
                str(item.version),
                _format_state(item),
                format_age(item.at),
                _format_producer(item),
                format_one_line(" ".join(item.taken_by), 51),
            )
            for item in view.newest
        ]
        print_table(("PARTITION", "VERSION", "STATE", "ANNOUNCED", "BY", "TAKEN BY"), rows, right=["VERSION"])
    elif view.versions:
        print_line(f"{dataset} has none.")


def _format_lineage_tree(view: DatasetDetailView, *, upstream: bool) -> Iterator[str]:
    """Yield a line for each version of a lineage; one that comes again is not unfolded again."""
    stack, seen = [(0, view.lineage[0])], set[int]()
    while stack:
        depth, item = stack.pop()
        arrow = ("← " if upstream else "→ ") * bool(depth)
        yield f"{'  ' * depth}{arrow}{item.dataset} v{item.version}  {_format_state(item)}, by {_format_producer(item)}"
        if item.offset not in seen:
            seen.add(item.offset)
            stack += [
                (depth + 1, related)
                for related in reversed(view.lineage)
                if (related.offset in item.sources if upstream else item.offset in related.sources)
            ]


def _format_state(view: PartitionView) -> str:
    from warrener_services.cli.formatting.terminal import format_one_line

    remarks = view.reason or ", ".join(f"{name} {result}" for name, result in view.checks.items() if result != "passed")
    return format_one_line(f"{view.state} ({remarks})") if remarks else view.state


def _format_producer(view: PartitionView) -> str:
    from warrener_services.cli.formatting.terminal import format_one_line

    return format_one_line(f"{view.by.removeprefix('workflow ')} {view.run}/{view.task}" if view.run else view.by)


def _print_version(view: PartitionView, *, as_json: bool) -> None:
    from warrener_services.cli.formatting.terminal import print_json, print_line

    print_json(view) if as_json else print_line(f"Version {view.version} of {view.dataset} is {_format_state(view)}.")
