"""`warrener admin archive`: read and restore the finished runs that were moved to archive files on this host."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    print_json,
    print_line,
    print_result,
    print_stderr,
    print_table,
)
from warrener_services.cli.local_settings import read_settings
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.core.ids import RunId
    from warrener.db.base import Transaction
    from warrener.maintenance.archive import ArchiveCorruption, RunArchiveReader

_MAX_LISTED_ERRORS = 10
_RUN_BATCH_SIZE = 500

_EPILOG = """
[bold]Examples[/bold]
  warrener admin archive list
  warrener admin archive restore 1kz0c9x2m4n6p8q0
  zcat archive/2026-11-21.*.jsonl.gz    # the files are plain JSON Lines

If WARRENER_RUN_RETENTION is set, each scheduler moves old finished runs to an archive on its own host.
"""

ArchiveDirOption = Annotated[
    Path | None, typer.Option("--dir", metavar="DIR", help="The archive directory. Default: WARRENER_ARCHIVE.")
]


def _parse_datetime(text: str) -> datetime:
    """Parse a date or timestamp, in UTC unless it has an offset. Raise `ValueError` if it is invalid."""
    from warrener.core.timezones import to_utc

    try:
        moment = datetime.fromisoformat(text)
        return to_utc(moment if moment.tzinfo else moment.replace(tzinfo=UTC))
    except ValueError:
        message = f"expected a date or timestamp, such as 2026-11-21 or 2026-11-21T06:00Z, got {text[:40]!r}"
        raise ValueError(message) from None


WorkflowOption = Annotated[str | None, typer.Option(metavar="NAME", help="Only runs of this workflow.")]
SinceOption = Annotated[
    datetime | None,
    typer.Option(parser=_parse_datetime, metavar="TIME", help="Only runs finished at or after this UTC time."),
]
UntilOption = Annotated[
    datetime | None,
    typer.Option(parser=_parse_datetime, metavar="TIME", help="Only runs finished before this UTC time."),
]
ArchivedRunsArgument = Annotated[
    list[str] | None, typer.Argument(metavar="RUN", help="Run IDs or unique prefixes. Default: all matching runs.")
]

archive = create_group("Inspect, export and restore archived runs.", _EPILOG)


@archive.command("list")
def list_archived(*, directory: ArchiveDirOption = None, as_json: JsonOption = False) -> None:
    """List archived runs, oldest first.

    Example: warrener admin archive list
    """
    archived = _open_archive(directory)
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
        print_line(f"No archived runs in {_get_archive_dir(directory)}.")
    _report_corruption(archived.corruptions)


@archive.command()
def show(
    run: Annotated[str, typer.Argument(metavar="RUN", help="A run ID, or a unique prefix of one.")],
    *,
    directory: ArchiveDirOption = None,
) -> None:
    """Print the database rows of an archived run as JSON Lines.

    Example: warrener admin archive show 1kz0c9x2m4n6p8q0
    """
    archived = _open_archive(directory)
    run = _expand_prefix(run, (known for known, _ in archived.iter_runs()))
    archived.corruptions.clear()  # The next pass reports the same damage again.
    rows = archived.read_run(run)
    for row in rows:
        typer.echo(json.dumps(row, ensure_ascii=False))
    _report_corruption(archived.corruptions)
    if not rows:
        raise InvalidRequestError(
            f"there is no run {run} in {_get_archive_dir(directory)}; "
            "`warrener admin archive list` lists the archived runs"
        )


@archive.command()
def export(
    runs: ArchivedRunsArgument = None,
    *,
    workflow: WorkflowOption = None,
    since: SinceOption = None,
    until: UntilOption = None,
    directory: ArchiveDirOption = None,
) -> None:
    """Print archived runs as JSON Lines, for `import`.

    Example: warrener admin archive export --workflow plots > plots.jsonl
    """
    archived = _open_archive(directory)
    for _, rows in _select_runs(archived, runs, workflow, since, until):
        for row in rows:
            typer.echo(json.dumps(row, ensure_ascii=False))
    _report_corruption(archived.corruptions)


@archive.command()
def restore(
    runs: ArchivedRunsArgument = None,
    *,
    workflow: WorkflowOption = None,
    since: SinceOption = None,
    until: UntilOption = None,
    directory: ArchiveDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Copy archived runs back into the database, to inspect or rerun them.

    The runs also stay in the archive.

    Example: warrener admin archive restore 1kz0c9x2m4n6p8q0
    """
    if not (runs or workflow or since or until):
        raise InvalidRequestError("select the runs to restore by ID, or with --workflow, --since or --until")
    archived = _open_archive(directory)
    _restore_runs(_select_runs(archived, runs, workflow, since, until), as_json=as_json)
    _report_corruption(archived.corruptions)


@archive.command("import")
def import_(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file written by `export`, or - for stdin.")],
    *,
    as_json: JsonOption = False,
) -> None:
    """Load exported runs into this installation's database.

    Example: warrener admin archive import plots.jsonl
    """
    from warrener.maintenance.archive import group_rows_by_run, read_export

    if str(file) == "-" and sys.stdin is None:
        raise InvalidRequestError("stdin: cannot be read: it is closed")
    try:
        with sys.stdin.buffer if str(file) == "-" else file.open("rb") as stream:
            rows = read_export(stream, str(file))
    except OSError as error:
        raise InvalidRequestError(f"{file} cannot be read as JSON Lines: {error.strerror}") from error
    _restore_runs(group_rows_by_run(rows).items(), as_json=as_json)


def _expand_prefix(prefix: str, known: Iterable[str]) -> str:
    """Return the only known run ID with this prefix, or the prefix itself if there is none.

    Raises:
        InvalidRequestError: If several IDs have the prefix.
    """
    from warrener.core.ids import is_run_id

    if not prefix or is_run_id(prefix):
        return prefix
    matches = sorted({run for run in known if run.startswith(prefix.lower())})
    if len(matches) > 1:
        listed = ", ".join(matches[:3]) + (" and others" if matches[3:] else "")
        raise InvalidRequestError(f"several archived run IDs start with {prefix}: {listed}; give a longer prefix")
    return matches[0] if matches else prefix


def _select_runs(
    archived: RunArchiveReader,
    runs: Sequence[str] | None,
    workflow: str | None,
    since: datetime | None,
    until: datetime | None,
) -> Iterator[tuple[str, Sequence[Mapping[str, Any]]]]:
    """Yield each matching run with its rows, reading the archive in batches."""
    found = dict(archived.iter_runs())
    runs = [_expand_prefix(run, found) for run in runs or ()]
    if missing := [run for run in runs if run not in found]:
        raise InvalidRequestError(
            f"the archive has no run {missing[0]}; `warrener admin archive list` lists the archived runs"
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
    corruptions = len(archived.corruptions)
    for first in range(0, len(selected), _RUN_BATCH_SIZE):
        del archived.corruptions[corruptions:]  # Each pass reports the same damage again.
        yield from archived.read_runs(set(selected[first : first + _RUN_BATCH_SIZE])).items()


def _restore_runs(runs: Iterable[tuple[str, Sequence[Mapping[str, Any]]]], *, as_json: bool) -> None:
    """Write runs to the database, one transaction per run. Exit with code 1 if any run is rejected."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.core.clock import SystemClock
    from warrener.core.ids import RunId
    from warrener.db.store import open_store

    async def restore_all() -> tuple[int, int, int]:
        settings, now = read_settings(Settings), SystemClock().now()
        restored = existing = rejected = 0
        async with open_store(settings.store_url) as store:
            await store.migrate(shards=settings.shards)
            for run, rows in runs:
                try:
                    new = await store.transact(partial(_restore_run, RunId(run), rows, now))
                    restored, existing = restored + new, existing + (not new)
                except InvalidRequestError as error:
                    rejected += 1
                    print_stderr(f"warrener: {error}")
        return restored, existing, rejected

    restored, existing, rejected = asyncio.run(restore_all())
    print_result(
        {"restored": restored, "existing": existing, "rejected": rejected},
        f"Runs restored: {restored}. Already in the database: {existing}.",
        as_json=as_json,
    )
    if rejected:
        print_stderr(f"warrener: runs rejected by the database: {rejected}")
        raise typer.Exit(1)


def _restore_run(run: RunId, rows: Sequence[Mapping[str, Any]], now: datetime, tx: Transaction) -> bool:
    from warrener.maintenance.archive import validate_archived_rows

    return tx.retention.restore_run(run, validate_archived_rows(run, rows), now)


def _report_corruption(corruptions: Sequence[ArchiveCorruption]) -> None:
    """If parts of the archive were unreadable, list them and exit with code 1."""
    if not corruptions:
        return
    print_stderr(f"warrener: skipped {len(corruptions)} damaged parts of the archive; everything else was read")
    for corruption in corruptions[:_MAX_LISTED_ERRORS]:
        print_stderr(f"  {corruption}")
    if len(corruptions) > _MAX_LISTED_ERRORS:
        print_stderr("  …")
    raise typer.Exit(1)


def _format_archived_age(value: object) -> str:
    """Format how long ago a timestamp from the archive was."""
    try:
        return format_age(_parse_datetime(str(value)))
    except ValueError:
        return str(value or "")


def _get_archive_dir(given: Path | None) -> Path:
    from warrener.config.settings import Settings

    return given or read_settings(Settings).archive_dir


def _open_archive(directory: Path | None) -> RunArchiveReader:
    from warrener.maintenance.archive import RunArchiveReader

    return RunArchiveReader(_get_archive_dir(directory))
