"""`warrener announce`, `retract` and `datasets`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import Refused
from warrener_services.cli.options import PANEL, AsJson, Because, HowMany, InProject, add_group, all_pages

if TYPE_CHECKING:
    from warrener.api.data import DatasetDetail, PartitionView

_EPILOG = """\
[bold]Examples[/bold]
  warrener announce sst/2026-03-01 --uri file:/data/sst-0301.nc
  warrener datasets show sst                     # versions, and what they start
  warrener datasets show maps/2026-03-01 --upstream
  warrener datasets check sst/2026-03-01 --passed range
"""
ThePartition = Annotated[str, typer.Argument(metavar="NAME[/PARTITION]", help="As in sst/2026-03-01.")]
ItsVersion = Annotated[int | None, typer.Option(min=1, help="The version; default: the newest.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    for command in (announce, retract):
        app.command(epilog=_EPILOG, rich_help_panel=PANEL)(command)
    add_group(
        app,
        "datasets",
        "Show data sets, their versions and their lineage.",
        _EPILOG,
        {"list": list_datasets, "show": show, "check": check},
    )


def announce(
    dataset: ThePartition,
    *,
    digest: Annotated[str, typer.Option(help="A checksum of its content.")] = "",
    uri: Annotated[str, typer.Option(help="Where it lies.")] = "",
    key: Annotated[str | None, typer.Option(help="With the same key again, no new version is made.")] = None,
    project: InProject = None,
    as_json: AsJson = False,
) -> None:
    """Announce a new version of a partition: triggers start runs, and tasks that await it go on."""
    from warrener.client.sync_client import Client

    with Client() as client:
        _tell(client.announce(dataset, project=project, digest=digest, uri=uri, key=key), as_json=as_json)


def retract(
    dataset: ThePartition,
    *,
    version: ItsVersion = None,
    reason: Because = "",
    project: InProject = None,
    as_json: AsJson = False,
) -> None:
    """Take a version back: nothing starts by it any more, and results made from it leave the cache."""
    from warrener.client.sync_client import Client

    with Client() as client:
        _tell(client.retract(dataset, version=version, reason=reason, project=project), as_json=as_json)
    if not as_json:
        typer.echo(f"Versions that were made from it stay: `warrener datasets show {dataset} --downstream`.")


def check(
    dataset: ThePartition,
    *,
    passed: Annotated[list[str] | None, typer.Option(metavar="CHECK", help="A check that it has passed.")] = None,
    warned: Annotated[list[str] | None, typer.Option(metavar="CHECK", help="One that only warns the admins.")] = None,
    failed: Annotated[list[str] | None, typer.Option(metavar="CHECK", help="One that blocks it.")] = None,
    version: ItsVersion = None,
    project: InProject = None,
    as_json: AsJson = False,
) -> None:
    """Add the results of checks to a version."""
    from warrener.client.sync_client import Client

    results = {"passed": passed, "warned": warned, "failed": failed}
    if not (checks := {name: result for result, names in results.items() for name in names or ()}):
        raise Refused("name a check and its result: --passed NAME, --warned NAME or --failed NAME")
    with Client() as client:
        _tell(client.check_dataset(dataset, checks, version=version, project=project), as_json=as_json)


def list_datasets(*, project: InProject = None, as_json: AsJson = False) -> None:
    """List the data sets."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, say, say_json, show_table, span

    with Client() as client:
        found = all_pages(lambda after: client.datasets(project=project, after=after), lambda one: one.dataset)
    if as_json or not found:
        say_json(found) if as_json else say("There is no data set. `warrener announce` and `produces:` make one.")
        return
    rows = [
        (
            one.dataset,
            f"{one.versions:,}",
            ago(one.newest_at),
            f"{span(one.fresh_s)}{', stale' * one.is_stale}" if one.fresh_s else "",
        )
        for one in found
    ]
    show_table(("DATA SET", "VERSIONS", "NEWEST", "FRESH FOR"), rows, right=["VERSIONS"])


def show(
    dataset: ThePartition,
    *,
    upstream: Annotated[bool, typer.Option("--upstream", help="The versions that it was made from.")] = False,
    downstream: Annotated[bool, typer.Option("--downstream", help="The versions that were made from it.")] = False,
    version: ItsVersion = None,
    count: HowMany = 20,
    project: InProject = None,
    as_json: AsJson = False,
) -> None:
    """Show the versions of a data set, who made them, and the workflows that a new one would start."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, one_line, say, say_json, show_table

    if upstream and downstream:
        raise Refused("ask for one of --upstream and --downstream")
    lineage = "upstream" if upstream else "downstream" if downstream else None
    with Client() as client:
        view = client.dataset(dataset, project=project, version=version, lineage=lineage, limit=count)
    if as_json:
        say_json(view)
        return
    say(f"{view.dataset} has {view.versions:,} version{'s' * (view.versions != 1)}{', and is stale' * view.is_stale}.")
    for title, names in (
        ("It is produced by", view.produced_by),
        ("A new version starts", view.starts),
        ("It is awaited by", view.awaited_by),
    ):
        if names:
            say(f"{title} {', '.join(names)}.")
    if view.lineage:
        say("\n".join(["", *_tree(view, upstream=upstream), *["… and more"] * view.is_cut]))
    elif view.newest:
        rows = [
            (one.dataset, str(one.version), _state(one), ago(one.at), _maker(one), one_line(" ".join(one.taken_by), 51))
            for one in view.newest
        ]
        show_table(("PARTITION", "VERSION", "STATE", "ANNOUNCED", "BY", "TAKEN BY"), rows, right=["VERSION"])
    elif view.versions:
        say(f"{dataset} has none.")


def _tree(view: DatasetDetail, *, upstream: bool) -> Iterator[str]:
    """Yield a line for each version of a lineage; one that comes again is not unfolded again."""
    left, seen = [(0, view.lineage[0])], set[int]()
    while left:
        depth, one = left.pop()
        arrow = ("← " if upstream else "→ ") * bool(depth)
        yield f"{'  ' * depth}{arrow}{one.dataset} v{one.version}  {_state(one)}, by {_maker(one)}"
        if one.offset not in seen:
            seen.add(one.offset)
            left += [
                (depth + 1, its)
                for its in reversed(view.lineage)
                if (its.offset in one.sources if upstream else one.offset in its.sources)
            ]


def _state(view: PartitionView) -> str:
    from warrener_services.cli.formatting.terminal import one_line

    remarks = view.reason or ", ".join(f"{name} {result}" for name, result in view.checks.items() if result != "passed")
    return one_line(f"{view.state} ({remarks})") if remarks else view.state


def _maker(view: PartitionView) -> str:
    from warrener_services.cli.formatting.terminal import one_line

    return one_line(f"{view.by.removeprefix('workflow ')} {view.run}/{view.task}" if view.run else view.by)


def _tell(view: PartitionView, *, as_json: bool) -> None:
    from warrener_services.cli.formatting.terminal import say, say_json

    say_json(view) if as_json else say(f"Version {view.version} of {view.dataset} is {_state(view)}.")
