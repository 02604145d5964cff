"""`warrener clean`: folders of finished runs, and unused environments, leave this host's site."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.config.settings import Settings
    from warrener.core.ids import RunId
    from warrener.maintenance.remote_cleanup import FarCleaning
    from warrener.maintenance.site_cleanup import Cleaned, Cleaning, FoundFolders, Going, Retention
    from warrener.messages.control import RunEnd

_EPILOG = """\
[bold]Examples[/bold]
  warrener clean --dry-run                # what nothing has needed for 7 days
  warrener clean --older-than 30d --yes
  warrener clean --keep-free 50GB         # only as much as that takes, the oldest first
  warrener clean --most 200GB

What an unfinished run needs always stays. What a failed or cancelled run left may be needed to retry it: for 30 days
it goes only by --older-than. Workers clean by themselves too, as WARRENER_KEEP_FOLDERS says.
"""
_DAYS = "7d"
_SHOWN = 40
_NAME = 44
_TOLD_EVERY = 5_000

Age = Annotated[
    str | None, typer.Option(metavar="TIME", help=f"Unneeded for so long; {_DAYS} if no other option is given.")
]
Free = Annotated[str | None, typer.Option(metavar="SIZE", help="The oldest, until so much of the disk is free.")]
Most = Annotated[str | None, typer.Option(metavar="SIZE", help="The oldest, until everything takes no more than this.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show what would go.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")]


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Programs")(clean)


def clean(
    *, older_than: Age = None, keep_free: Free = None, most: Most = None, dry_run: DryRun = False,
    as_json: AsJson = False, yes: Yes = False,
) -> None:  # fmt: skip
    """Remove folders of finished runs, and unused environments, from the site of this host."""
    from warrener.config.settings import Settings

    keeping = read_keeping(older_than, keep_free, most)
    clean_site(Settings.read(), keeping, of_jobs=False, dry_run=dry_run, as_json=as_json, yes=yes)


def clean_site(
    settings: Settings, keeping: Retention, *, of_jobs: bool, dry_run: bool, as_json: bool, yes: bool
) -> None:
    """Show what would go, ask, and remove it. `of_jobs`: at the place of the jobs, which may be behind SSH."""
    import sys

    from warrener.core.errors import Refused
    from warrener.maintenance.site_cleanup import Cleaned, what_goes

    if not (dry_run or yes) and (as_json or not sys.stdin.isatty()):
        raise Refused("this is no terminal to ask at: give --yes to remove, or --dry-run to look")
    is_far = of_jobs and bool(settings.jobs_at)
    where = settings.jobs_at if is_far else str(settings.site_folder)
    with _cleaning(settings, is_far=is_far) as cleaning:
        try:
            free_bytes = cleaning.free_bytes()
            found = cleaning.look(keeping)
            if cleaning.is_doubtful:
                raise Refused(
                    f"the gateway knows none of the runs at {where}, so it may be another deployment's, and nothing"
                    " is removed: check WARRENER_GATEWAY; if it is the right one, run something at this site first"
                )
            going = what_goes(found, keeping, free_bytes)
            if not as_json:
                _show(going, where, free_bytes)
            if going and not (dry_run or yes):
                typer.confirm("Remove this for good?", abort=True)
            done = Cleaned() if dry_run else cleaning.remove(going)
        except BrokenPipeError:
            raise  # the reader of the list has seen enough
        except OSError as error:
            raise Refused(f"{error.filename or where} cannot be cleaned: {error.strerror or error}") from error
    if as_json:
        _print(going, done)
    elif not dry_run:
        _tell(going, done)
    if done.trouble:
        raise typer.Exit(1)


@contextmanager
def _cleaning(settings: Settings, *, is_far: bool) -> Iterator[Cleaning | FarCleaning]:
    import asyncio

    from warrener.client.sync_client import Client
    from warrener.fs.site import Site
    from warrener.maintenance.site_cleanup import Cleaning

    with Client() as client:
        if not is_far:
            yield Cleaning(Site(settings.site, settings.site_folder), _asking(client.ends), step=_progress())
            return
        from warrener.maintenance.remote_cleanup import CLEANER, FarCleaning
        from warrener_services.job_submission.target_factory import JobsPlace

        with asyncio.Runner() as runner:
            place, wait = JobsPlace(settings), runner.get_loop().run_until_complete
            try:
                yield FarCleaning(wait(place.way(program=CLEANER, is_there=True)()), _asking(client.ends), wait)
            finally:
                wait(place.close())


def read_keeping(older_than: str | None, keep_free: str | None, most: str | None) -> Retention:
    """Read the options; raises Refused."""
    from warrener.core.errors import Refused
    from warrener.core.sizes import read_size
    from warrener.maintenance.site_cleanup import Retention
    from warrener.scheduling.retries import read_duration

    if not (older_than or keep_free or most):
        older_than = _DAYS
    try:
        return Retention(
            older_than_s=read_duration(older_than).total_seconds() if older_than else None,
            free_bytes=read_size(keep_free) if keep_free else None,
            most_bytes=read_size(most) if most else None,
        )
    except ValueError as error:
        raise Refused(str(error)) from None


def _asking(ends: Callable[[Sequence[str]], list[RunEnd]]) -> Callable[[Collection[RunId]], Mapping[RunId, RunEnd]]:
    """Ask the gateway which runs are over; without an answer the command ends, and removes no folder."""
    return lambda runs: {end.run: end for end in ends(list(runs))}


def _progress() -> Callable[[], None]:
    """Count files on a terminal, because the cleaning of a large site looks like a hanging command."""
    import sys
    from itertools import count

    if not sys.stderr.isatty():
        return lambda: None
    files = count(1)

    def step() -> None:
        number = next(files)
        if number % _TOLD_EVERY == 0:
            print(f"\r{number:,} files …", end="\r", file=sys.stderr, flush=True)  # noqa: T201 - the screen

    return step


# ── what is said ────────────────────────────────────────────────────────────────────────────────────────────────


def _show(going: Sequence[Going], where: str, free_bytes: int) -> None:
    from warrener.core.sizes import size_text
    from warrener_services.cli.formatting.terminal import one_line, say, show_table, span

    if not going:
        say(f"Nothing has to go from {where}; {size_text(free_bytes)} are free.")
        return
    rows = [
        (
            one_line(f"{one.found.what} {one.found.name}", _NAME),
            size_text(one.found.size_bytes),
            span(one.found.unneeded_s or 0),
            one.why,
        )
        for one in going[:_SHOWN]
    ]
    show_table(("WHAT", "SIZE", "UNNEEDED FOR", "GOES BY"), rows, right=("SIZE",))
    if len(going) > _SHOWN:
        say(f"… and {len(going) - _SHOWN:,} more")
    say(f"{_counted(going)} in {where}; {size_text(free_bytes)} are free now.")


def _tell(going: Sequence[Going], done: Cleaned) -> None:
    from warrener_services.cli.formatting.terminal import say, say_aside

    if going:
        say(f"Removed {_counted(done.gone)}.")
    if kept := len(going) - len(done.gone) - len(done.trouble):
        say_aside(f"warrener: {kept} stay after all: they are needed again, or went by other hands")
    for trouble in done.trouble:
        say_aside(f"warrener: cannot remove {trouble}")


def _print(going: Sequence[Going], done: Cleaned) -> None:
    import json

    gone = {one.found.name for one in done.gone}
    folders = [{**_described(one.found), "why": one.why, "removed": one.found.name in gone} for one in going]
    typer.echo(json.dumps({"folders": folders, "trouble": done.trouble}, indent=1))


def _described(found: FoundFolders) -> dict[str, object]:
    unneeded_s = None if found.unneeded_s is None else round(found.unneeded_s, 1)
    return {"what": found.what, "name": found.name, "size_bytes": found.size_bytes, "unneeded_s": unneeded_s}


def _counted(going: Sequence[Going]) -> str:
    from warrener.core.sizes import size_text

    size = size_text(sum(one.found.size_bytes for one in going))
    kinds = Counter("file" if one.found.what == "input" else "folder" for one in going) or {"folder": 0}
    return " and ".join(f"{count:,} {kind}{'s' * (count != 1)}" for kind, count in kinds.items()) + f" with {size}"
