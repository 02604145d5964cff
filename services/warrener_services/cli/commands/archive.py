"""`warrener archive`: finished runs that have left the store, read from the archive's files on this host."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.core.ids import RunId
    from warrener.db.base import Transaction
    from warrener.maintenance.archive import Archived, Damage

_DAMAGES_SHOWN = 10
_RUNS_AT_ONCE = 500

_EPILOG = """\
[bold]Examples[/bold]
  warrener archive list
  warrener archive show 1kz0c9x2m4n6p8q0 | jq 'select(.table == "tasks")'
  zcat archive/2026-11-21.*.jsonl.gz    # the same lines, without Warrener
  warrener archive restore 1kz0c9x2m4n6p8q0    # back into the store, to be shown or retried
  warrener archive export --workflow plots --since 2026-11-01 > plots.jsonl
  warrener archive import plots.jsonl    # into the store of another deployment

Schedulers archive finished runs once WARRENER_KEEP_RUNS is set, each on its own host.
"""

Folder = Annotated[
    Path | None, typer.Option(metavar="FOLDER", help="Where the files are; default: WARRENER_ARCHIVE, as schedulers.")
]


def _moment(given: str) -> datetime:
    """Read a day or a moment; one without a time zone is in UTC. Raises ValueError."""
    from warrener.core.field_types import in_utc

    try:
        moment = datetime.fromisoformat(given)
        return in_utc(moment if moment.tzinfo else moment.replace(tzinfo=UTC))
    except ValueError:
        told = f"expected a day or a moment, such as 2026-11-21 or 2026-11-21T06:00Z, got {given[:40]!r}"
        raise ValueError(told) from None


Workflow = Annotated[str | None, typer.Option(metavar="NAME", help="Only runs of this workflow.")]
Since = Annotated[
    datetime | None,
    typer.Option(parser=_moment, metavar="MOMENT", help="Only runs that finished then or later (UTC)."),
]
Until = Annotated[
    datetime | None, typer.Option(parser=_moment, metavar="MOMENT", help="Only runs that finished before (UTC).")
]
Runs = Annotated[list[str] | None, typer.Argument(metavar="[RUN]...", help="Whole ids; default: the selected runs.")]

archive = typer.Typer(
    help="Look into the archive of finished runs, and bring them back.",
    epilog=_EPILOG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(archive, name="archive", rich_help_panel="Programs")


@archive.command("list")
def list_archived(*, folder: Folder = None, as_json: AsJson = False) -> None:
    """List archived runs, the oldest days first."""
    from warrener.maintenance.archive import Archived
    from warrener_services.cli.formatting.terminal import say, say_json, show_table

    archived = Archived(_folder(folder))
    found = dict(archived.runs())
    if as_json:
        say_json(list(found.values()))
    elif found:
        names = ("workflow", "owner", "state")
        rows = [
            (run, *(str(row.get(name, "")) for name in names), _ago(row.get("finished_at")))
            for run, row in found.items()
        ]
        show_table(("RUN", "WORKFLOW", "OWNER", "STATE", "FINISHED"), rows)
    else:
        say(f"No run is archived in {_folder(folder)}.")
    _tell_damages(archived.damages)


@archive.command()
def show(
    run: Annotated[str, typer.Argument(metavar="RUN", help="The whole id, as `warrener archive list` shows it.")],
    *,
    folder: Folder = None,
) -> None:
    """Print the archived rows of a run: a line of JSON for each."""
    import json

    from warrener.core.errors import Refused
    from warrener.maintenance.archive import Archived

    archived = Archived(_folder(folder))
    rows = archived.rows(run)
    for row in rows:
        typer.echo(json.dumps(row, ensure_ascii=False))
    _tell_damages(archived.damages)
    if not rows:
        raise Refused(f"there is no run {run} in {_folder(folder)}; `warrener archive list` shows those that are")


@archive.command()
def export(
    runs: Runs = None, *, workflow: Workflow = None, since: Since = None, until: Until = None, folder: Folder = None
) -> None:
    """Print all rows of archived runs as lines of JSON, which `import` reads."""
    import json

    from warrener.maintenance.archive import Archived

    archived = Archived(_folder(folder))
    for _, rows in _selected(archived, runs, workflow, since, until):
        for row in rows:
            typer.echo(json.dumps(row, ensure_ascii=False))
    _tell_damages(archived.damages)


@archive.command()
def restore(
    runs: Runs = None,
    *,
    workflow: Workflow = None,
    since: Since = None,
    until: Until = None,
    folder: Folder = None,
    as_json: AsJson = False,
) -> None:
    """Bring archived runs back into the store. They stay in the archive, and may come back again."""
    from warrener.core.errors import Refused
    from warrener.maintenance.archive import Archived

    if not (runs or workflow or since or until):
        raise Refused("say which runs: by their ids, --workflow, --since or --until")
    archived = Archived(_folder(folder))
    _bring_back(_selected(archived, runs, workflow, since, until), as_json=as_json)
    _tell_damages(archived.damages)


@archive.command("import")
def import_(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The output of `export`; - for standard input.")],
    *,
    as_json: AsJson = False,
) -> None:
    """Bring exported runs into the store of this deployment."""
    import sys

    from warrener.core.errors import Refused
    from warrener.maintenance.archive import gathered, read_export

    if str(file) == "-" and sys.stdin is None:
        raise Refused("stdin: cannot be read: it is closed")
    try:
        with sys.stdin.buffer if str(file) == "-" else file.open("rb") as stream:
            rows = read_export(stream, str(file))
    except OSError as error:
        raise Refused(f"{file} cannot be read as lines of JSON: {error.strerror}") from error
    _bring_back(gathered(rows).items(), as_json=as_json)


def _selected(
    archived: Archived, runs: Sequence[str] | None, workflow: str | None, since: datetime | None, until: datetime | None
) -> Iterator[tuple[str, Sequence[Mapping[str, Any]]]]:
    """Yield the rows of the wanted runs in the archive, some hundred runs at a time."""
    from warrener.core.errors import Refused

    found = dict(archived.runs())
    if missing := [run for run in runs or () if run not in found]:
        raise Refused(f"the archive has no run {missing[0]}; `warrener archive list` shows those that are there")
    begin, end = (f"{one:%Y-%m-%dT%H:%M:%S}" if one else None for one in (since, until))
    wanted = [
        run
        for run, row in found.items()
        if (not runs or run in runs)
        and workflow in (None, row.get("workflow"))
        and (begin is None or str(row.get("finished_at")) >= begin)
        and (end is None or str(row.get("finished_at")) < end)
    ]
    damages = len(archived.damages)
    for first in range(0, len(wanted), _RUNS_AT_ONCE):
        del archived.damages[damages:]  # each reading finds them again
        yield from archived.rows_of(set(wanted[first : first + _RUNS_AT_ONCE])).items()


def _bring_back(runs: Iterable[tuple[str, Sequence[Mapping[str, Any]]]], *, as_json: bool) -> None:
    """Write runs into the store, each in a transaction of its own; exit code 1 if any was refused."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.core.clock import SystemClock
    from warrener.core.errors import Refused
    from warrener.core.ids import RunId
    from warrener.db.store import open_store
    from warrener_services.cli.formatting.terminal import say, say_aside, say_json

    async def bring_back() -> tuple[int, int, int]:
        settings, now = Settings.read(), SystemClock().now()
        back = there = refused = 0
        async with open_store(settings.store_url) as store:
            await store.migrate(shards=settings.shards)
            for run, rows in runs:
                try:
                    new = await store.transact(partial(_write, RunId(run), rows, now))
                    back, there = back + new, there + (not new)
                except Refused as error:
                    refused += 1
                    say_aside(f"warrener: {error}")
        return back, there, refused

    back, there, refused = asyncio.run(bring_back())
    if as_json:
        say_json({"back": back, "there": there, "refused": refused})
    else:
        say(f"Back in the store: {back}. There already: {there}.")
    if refused:
        say_aside(f"warrener: the store refused some: {refused}")
        raise typer.Exit(1)


def _write(run: RunId, rows: Sequence[Mapping[str, Any]], now: datetime, tx: Transaction) -> bool:
    from warrener.maintenance.archive import verified

    return tx.past.bring_back(run, verified(run, rows), now)


def _tell_damages(damages: Sequence[Damage]) -> None:
    """Name the unreadable parts, if there are any, and end with exit code 1."""
    from warrener_services.cli.formatting.terminal import say_aside

    if not damages:
        return
    say_aside(f"warrener: {len(damages)} damaged places of the archive were skipped; everything else was read")
    for damage in damages[:_DAMAGES_SHOWN]:
        say_aside(f"  {damage}")
    if len(damages) > _DAMAGES_SHOWN:
        say_aside("  …")
    raise typer.Exit(1)


def _ago(written: object) -> str:
    """Return how long ago a moment of the archive was."""
    from warrener_services.cli.formatting.terminal import ago

    try:
        return ago(_moment(str(written)))
    except ValueError:
        return str(written or "")


def _folder(given: Path | None) -> Path:
    from warrener.config.settings import Settings

    return given or Settings.read().archive_folder
