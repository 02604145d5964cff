"""`warrener archive`: finished runs that have left the store, read from the archive's files on this host."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.core.ids import RunId
    from warrener.db.base import Transaction
    from warrener.maintenance.archive import ArchiveDamage, ArchiveReader

_MAX_LISTED_ERRORS = 10
_RUN_BATCH_SIZE = 500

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

ArchiveDirOption = Annotated[
    Path | None, typer.Option(metavar="FOLDER", help="Where the files are; default: WARRENER_ARCHIVE, as schedulers.")
]


def _parse_datetime(text: str) -> datetime:
    """Read a day or a moment; one without a time zone is in UTC. Raises ValueError."""
    from warrener.core.field_types import to_utc

    try:
        moment = datetime.fromisoformat(text)
        return to_utc(moment if moment.tzinfo else moment.replace(tzinfo=UTC))
    except ValueError:
        message = f"expected a day or a moment, such as 2026-11-21 or 2026-11-21T06:00Z, got {text[:40]!r}"
        raise ValueError(message) from None


WorkflowOption = Annotated[str | None, typer.Option(metavar="NAME", help="Only runs of this workflow.")]
SinceOption = Annotated[
    datetime | None,
    typer.Option(parser=_parse_datetime, metavar="MOMENT", help="Only runs that finished then or later (UTC)."),
]
UntilOption = Annotated[
    datetime | None,
    typer.Option(parser=_parse_datetime, metavar="MOMENT", help="Only runs that finished before (UTC)."),
]
ArchivedRunsArgument = Annotated[
    list[str] | None, typer.Argument(metavar="[RUN]...", help="Whole ids; default: the selected runs.")
]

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
def list_archived(*, folder: ArchiveDirOption = None, as_json: JsonOption = False) -> None:
    """List archived runs, the oldest days first."""
    from warrener.maintenance.archive import ArchiveReader
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    archived = ArchiveReader(_get_archive_dir(folder))
    found = dict(archived.iter_runs())
    if as_json:
        print_json(list(found.values()))
    elif found:
        names = ("workflow", "owner", "state")
        rows = [
            (run, *(str(row.get(name, "")) for name in names), _format_archived_age(row.get("finished_at")))
            for run, row in found.items()
        ]
        print_table(("RUN", "WORKFLOW", "OWNER", "STATE", "FINISHED"), rows)
    else:
        print_line(f"No run is archived in {_get_archive_dir(folder)}.")
    _report_corruption(archived.damages)


@archive.command()
def show(
    run: Annotated[str, typer.Argument(metavar="RUN", help="The whole id, as `warrener archive list` shows it.")],
    *,
    folder: ArchiveDirOption = None,
) -> None:
    """Print the archived rows of a run: a line of JSON for each."""
    import json

    from warrener.core.errors import InvalidRequestError
    from warrener.maintenance.archive import ArchiveReader

    archived = ArchiveReader(_get_archive_dir(folder))
    rows = archived.read_run(run)
    for row in rows:
        typer.echo(json.dumps(row, ensure_ascii=False))
    _report_corruption(archived.damages)
    if not rows:
        raise InvalidRequestError(
            f"there is no run {run} in {_get_archive_dir(folder)}; `warrener archive list` shows those that are"
        )


@archive.command()
def export(
    runs: ArchivedRunsArgument = None,
    *,
    workflow: WorkflowOption = None,
    since: SinceOption = None,
    until: UntilOption = None,
    folder: ArchiveDirOption = None,
) -> None:
    """Print all rows of archived runs as lines of JSON, which `import` reads."""
    import json

    from warrener.maintenance.archive import ArchiveReader

    archived = ArchiveReader(_get_archive_dir(folder))
    for _, rows in _select_runs(archived, runs, workflow, since, until):
        for row in rows:
            typer.echo(json.dumps(row, ensure_ascii=False))
    _report_corruption(archived.damages)


@archive.command()
def restore(
    runs: ArchivedRunsArgument = None,
    *,
    workflow: WorkflowOption = None,
    since: SinceOption = None,
    until: UntilOption = None,
    folder: ArchiveDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Bring archived runs back into the store. They stay in the archive, and may come back again."""
    from warrener.core.errors import InvalidRequestError
    from warrener.maintenance.archive import ArchiveReader

    if not (runs or workflow or since or until):
        raise InvalidRequestError("say which runs: by their ids, --workflow, --since or --until")
    archived = ArchiveReader(_get_archive_dir(folder))
    _restore_runs(_select_runs(archived, runs, workflow, since, until), as_json=as_json)
    _report_corruption(archived.damages)


@archive.command("import")
def import_(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The output of `export`; - for standard input.")],
    *,
    as_json: JsonOption = False,
) -> None:
    """Bring exported runs into the store of this deployment."""
    import sys

    from warrener.core.errors import InvalidRequestError
    from warrener.maintenance.archive import group_rows_by_run, read_export

    if str(file) == "-" and sys.stdin is None:
        raise InvalidRequestError("stdin: cannot be read: it is closed")
    try:
        with sys.stdin.buffer if str(file) == "-" else file.open("rb") as stream:
            rows = read_export(stream, str(file))
    except OSError as error:
        raise InvalidRequestError(f"{file} cannot be read as lines of JSON: {error.strerror}") from error
    _restore_runs(group_rows_by_run(rows).items(), as_json=as_json)


def _select_runs(
    archived: ArchiveReader,
    runs: Sequence[str] | None,
    workflow: str | None,
    since: datetime | None,
    until: datetime | None,
) -> Iterator[tuple[str, Sequence[Mapping[str, Any]]]]:
    """Yield the rows of the wanted runs in the archive, some hundred runs at a time."""
    from warrener.core.errors import InvalidRequestError

    found = dict(archived.iter_runs())
    if missing := [run for run in runs or () if run not in found]:
        raise InvalidRequestError(
            f"the archive has no run {missing[0]}; `warrener archive list` shows those that are there"
        )
    begin, end = (f"{bound:%Y-%m-%dT%H:%M:%S}" if bound else None for bound in (since, until))
    selected = [
        run
        for run, row in found.items()
        if (not runs or run in runs)
        and workflow in (None, row.get("workflow"))
        and (begin is None or str(row.get("finished_at")) >= begin)
        and (end is None or str(row.get("finished_at")) < end)
    ]
    damages = len(archived.damages)
    for first in range(0, len(selected), _RUN_BATCH_SIZE):
        del archived.damages[damages:]  # each reading finds them again
        yield from archived.read_runs(set(selected[first : first + _RUN_BATCH_SIZE])).items()


def _restore_runs(runs: Iterable[tuple[str, Sequence[Mapping[str, Any]]]], *, as_json: bool) -> None:
    """Write runs into the store, each in a transaction of its own; exit code 1 if any was refused."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.core.clock import SystemClock
    from warrener.core.errors import InvalidRequestError
    from warrener.core.ids import RunId
    from warrener.db.store import open_store
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    async def restore_all() -> tuple[int, int, int]:
        settings, now = Settings.read(), SystemClock().now()
        restored = existing = refused = 0
        async with open_store(settings.store_url) as store:
            await store.migrate(shards=settings.shards)
            for run, rows in runs:
                try:
                    new = await store.transact(partial(_restore_run, RunId(run), rows, now))
                    restored, existing = restored + new, existing + (not new)
                except InvalidRequestError as error:
                    refused += 1
                    print_stderr(f"warrener: {error}")
        return restored, existing, refused

    restored, existing, refused = asyncio.run(restore_all())
    if as_json:
        print_json({"back": restored, "there": existing, "refused": refused})
    else:
        print_line(f"Back in the store: {restored}. There already: {existing}.")
    if refused:
        print_stderr(f"warrener: the store refused some: {refused}")
        raise typer.Exit(1)


def _restore_run(run: RunId, rows: Sequence[Mapping[str, Any]], now: datetime, tx: Transaction) -> bool:
    from warrener.maintenance.archive import validate_archived_rows

    return tx.retention.restore_run(run, validate_archived_rows(run, rows), now)


def _report_corruption(damages: Sequence[ArchiveDamage]) -> None:
    """Name the unreadable parts, if there are any, and end with exit code 1."""
    from warrener_services.cli.formatting.terminal import print_stderr

    if not damages:
        return
    print_stderr(f"warrener: {len(damages)} damaged places of the archive were skipped; everything else was read")
    for damage in damages[:_MAX_LISTED_ERRORS]:
        print_stderr(f"  {damage}")
    if len(damages) > _MAX_LISTED_ERRORS:
        print_stderr("  …")
    raise typer.Exit(1)


def _format_archived_age(value: object) -> str:
    """Return how long ago a moment of the archive was."""
    from warrener_services.cli.formatting.terminal import format_age

    try:
        return format_age(_parse_datetime(str(value)))
    except ValueError:
        return str(value or "")


def _get_archive_dir(given: Path | None) -> Path:
    from warrener.config.settings import Settings

    return given or Settings.read().archive_dir
