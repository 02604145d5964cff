"""`warrener admin clean`: delete the directories of finished runs and unused environments from this host's site."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from itertools import count
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from warrener.core.durations import format_duration
from warrener.core.errors import InvalidRequestError
from warrener.core.sizes import format_size, parse_size
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import format_one_line, print_line, print_stderr, print_table
from warrener_services.cli.local_settings import read_settings
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from warrener.config.settings import Settings
    from warrener.core.ids import RunId
    from warrener.fs.cleanup_policy import Cleaner, CleanupCandidate, CleanupResult, SelectedRemoval, SiteCleanupPolicy
    from warrener.messages.control import RunCompletionStatus
    from warrener.targets.provider import TargetProvider

_EPILOG = """
[bold]Examples[/bold]
  warrener admin clean --dry-run           # list what was unused for 7 days
  warrener admin clean --older-than 30d --yes
  warrener admin clean --keep-free 50GB
  warrener admin clean --max-size 200GB

Files that an unfinished run needs are never deleted. A rerun may need the files of a failed or cancelled run, so for \
30 days only --older-than deletes them. Workers also clean up automatically; see WARRENER_RUN_DIR_RETENTION.
"""
_DEFAULT_AGE = "7d"
_MAX_LISTED_ITEMS = 40
_MAX_NAME_CHARS = 44
_PROGRESS_EVERY_FILES = 5_000

OlderThanOption = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION", help=f"Delete items unused for this long. Default without other options: {_DEFAULT_AGE}."
    ),
]
KeepFreeOption = Annotated[
    str | None, typer.Option(metavar="SIZE", help="Delete the oldest items until this much disk space is free.")
]
MaxSizeOption = Annotated[
    str | None, typer.Option(metavar="SIZE", help="Delete the oldest items until the rest fit in this size.")
]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="List what would be deleted, without deleting it.")]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


@command(_EPILOG)
def clean(
    *,
    older_than: OlderThanOption = None,
    keep_free: KeepFreeOption = None,
    max_size: MaxSizeOption = None,
    dry_run: DryRunOption = False,
    as_json: JsonOption = False,
    yes: YesOption = False,
) -> None:
    """Delete old run directories and unused environments on this host."""
    from warrener.config.settings import Settings

    retention = parse_retention(older_than, keep_free, max_size)
    clean_site(
        read_settings(Settings),
        retention,
        place="host",
        dry_run=dry_run,
        as_json=as_json,
        yes=yes,
    )


def clean_site(
    settings: Settings,
    retention: SiteCleanupPolicy,
    *,
    place: Literal["host", "target"],
    dry_run: bool,
    as_json: bool,
    yes: bool,
) -> None:
    """List a site's old run directories and unused environments, ask for confirmation, and delete them.

    The `target` is that on which this worker runs its jobs, which may have its own file system.
    """
    from warrener.fs.cleanup_policy import CleanupResult, select_removals
    from warrener.worker.targets import create_provider

    if not (dry_run or yes) and (as_json or not sys.stdin.isatty()):
        raise InvalidRequestError("cannot ask for confirmation here: use --yes to delete, or --dry-run to preview")
    provider = create_provider(settings) if place == "target" else None
    remote = provider if provider is not None and provider.is_remote else None
    where = settings.target if remote else str(settings.site_dir)
    with _open_cleaner(settings, remote) as cleaner:
        try:
            free_bytes = cleaner.get_free_bytes()
            found = cleaner.scan(retention)
            if cleaner.has_only_unknown_runs:
                raise InvalidRequestError(
                    f"the gateway knows none of the runs at {where}, so it may belong to another installation; "
                    "nothing was deleted. Check WARRENER_GATEWAY, and if it is correct, "
                    "run a workflow at this site first"
                )
            candidates = select_removals(found, retention, free_bytes)
            if not as_json:
                _print_candidates(candidates, where, format_size(free_bytes))
            if candidates and not (dry_run or yes):
                typer.confirm("Delete these permanently?", abort=True)
            done = CleanupResult() if dry_run else cleaner.remove(candidates)
        except BrokenPipeError:
            raise  # The reader closed the pipe, which is not a cleanup error.
        except OSError as error:
            raise InvalidRequestError(
                f"{error.filename or where} cannot be cleaned: {error.strerror or error}"
            ) from error
    if as_json:
        _print_json_result(candidates, done)
    elif not dry_run:
        _print_summary(candidates, done)
    if done.errors:
        raise typer.Exit(1)


@contextmanager
def _open_cleaner(settings: Settings, remote: TargetProvider | None) -> Iterator[Cleaner]:
    """Yield the object that deletes old run directories: on the `remote` target, or on this host."""
    import asyncio

    from warrener.fs.site_layout import SiteLayout
    from warrener.maintenance.site_cleanup import LocalSiteCleaner

    with open_client() as client:

        def get_statuses(runs: Collection[RunId]) -> Mapping[RunId, RunCompletionStatus]:
            return {completion.run: completion for completion in client.list_run_completions(list(runs))}

        if remote is None:
            site = SiteLayout(settings.site, settings.site_dir)
            yield LocalSiteCleaner(site, get_statuses, on_file=_create_progress_callback())
            return
        with asyncio.Runner() as runner:
            wait, stack = runner.get_loop().run_until_complete, AsyncExitStack()
            try:
                stack.push_async_callback(remote.close)
                cleaner = wait(stack.enter_async_context(remote.open_cleaner(get_statuses, wait)))
                if cleaner is None:
                    raise InvalidRequestError(f"{settings.target} keeps no files, so there is nothing to clean")
                yield cleaner
            finally:
                wait(stack.aclose())


def parse_retention(older_than: str | None, keep_free: str | None, max_size: str | None) -> SiteCleanupPolicy:
    """Build a retention policy from the command-line options. Raise `InvalidRequestError` if one is invalid."""
    from warrener.core.durations import parse_duration
    from warrener.fs.cleanup_policy import SiteCleanupPolicy

    if not (older_than or keep_free or max_size):
        older_than = _DEFAULT_AGE
    try:
        return SiteCleanupPolicy(
            older_than_s=parse_duration(older_than).total_seconds() if older_than else None,
            free_bytes=parse_size(keep_free) if keep_free else None,
            max_bytes=parse_size(max_size) if max_size else None,
        )
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None


def _create_progress_callback() -> Callable[[], None]:
    """Return a callback that shows a file count on the terminal, so that a long scan does not look like a hang."""
    if not sys.stderr.isatty():
        return lambda: None
    files = count(1)

    def step() -> None:
        number = next(files)
        if number % _PROGRESS_EVERY_FILES == 0:
            print(f"\r{number:,} files …", end="\r", file=sys.stderr, flush=True)  # noqa: T201 - a progress display

    return step


# Output


def _print_candidates(candidates: Sequence[SelectedRemoval], where: str, free: str) -> None:
    if not candidates:
        print_line(f"Nothing to delete in {where}" + (f" ({free} free)." if free else "."))
        return
    rows = [
        (
            format_one_line(f"{item.candidate.kind} {item.candidate.name}", _MAX_NAME_CHARS),
            format_size(item.candidate.size_bytes),
            format_duration(item.candidate.idle_s or 0),
            item.reason,
        )
        for item in candidates[:_MAX_LISTED_ITEMS]
    ]
    print_table(("ITEM", "SIZE", "UNUSED FOR", "REASON"), rows, right=("SIZE",))
    if len(candidates) > _MAX_LISTED_ITEMS:
        print_line(f"… and {len(candidates) - _MAX_LISTED_ITEMS:,} more")
    print_line(f"{_format_totals(candidates)} in {where}" + (f"; {free} currently free." if free else "."))


def _print_summary(candidates: Sequence[SelectedRemoval], done: CleanupResult) -> None:
    if candidates:
        print_line(f"Removed {_format_totals(done.removed)}.")
    if skipped := len(candidates) - len(done.removed) - len(done.errors):
        print_stderr(f"warrener: skipped {skipped} that are in use again or were already deleted")
    for error in done.errors:
        print_stderr(f"warrener: cannot remove {error}")


def _print_json_result(candidates: Sequence[SelectedRemoval], done: CleanupResult) -> None:
    removed = {item.candidate.name for item in done.removed}
    directories = [
        {**_to_json(item.candidate), "reason": item.reason, "removed": item.candidate.name in removed}
        for item in candidates
    ]
    typer.echo(json.dumps({"directories": directories, "errors": done.errors}, indent=1))


def _to_json(found: CleanupCandidate) -> dict[str, object]:
    idle_s = None if found.idle_s is None else round(found.idle_s, 1)
    return {"kind": found.kind, "name": found.name, "size_bytes": found.size_bytes, "idle_s": idle_s}


def _format_totals(candidates: Sequence[SelectedRemoval]) -> str:
    size = format_size(sum(item.candidate.size_bytes for item in candidates))
    kinds = Counter("file" if item.candidate.kind == "input" else "directory" for item in candidates) or {
        "directory": 0
    }
    plurals = {"file": "files", "directory": "directories"}
    return (
        " and ".join(f"{count:,} {kind if count == 1 else plurals[kind]}" for kind, count in kinds.items())
        + f" ({size})"
    )
