"""Arguments, options and helpers shared by several commands, such as `RUN`, `RUN/TASK`, `WORKFLOW` and `--json`."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, time, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from warrener.core.errors import InvalidRequestError
from warrener.core.gc_tuning import skip_collection_at_exit
from warrener.model.run_states import RerunChoice
from warrener_services.cli.formatting.terminal import print_stderr

if TYPE_CHECKING:
    from warrener.client.gateway_address import GatewayAddress
    from warrener.client.sync_client import Client
    from warrener_services.cli.run_reader import RunReader

_named_runs: list[str] = []
"""The runs in the arguments of the command. The project may remember on which host they are."""


def note_named_runs(value: Any) -> Any:
    """Record the value of an argument that names runs, and return it. It is a callback for Typer."""
    _named_runs[:] = [value] if isinstance(value, str) else value or ()
    return value


RunArgument = Annotated[
    str, typer.Argument(metavar="RUN", callback=note_named_runs, help="A run ID, a unique prefix of one, or `last`.")
]
RunsArgument = Annotated[
    list[str],
    typer.Argument(metavar="RUN", callback=note_named_runs, help="Run IDs, unique prefixes of them, or `last`."),
]
RunOrTaskArgument = Annotated[
    str,
    typer.Argument(
        metavar="RUN[/TASK]",
        callback=note_named_runs,
        help="A run ID, a unique prefix of one, or `last`, optionally with a task.",
    ),
]
TaskArgument = Annotated[str | None, typer.Argument(metavar="TASK", help="The task, as an alternative to RUN/TASK.")]
CodeDirOption = Annotated[
    Path | None,
    typer.Option(
        "--dir", metavar="DIR", help="Upload all files of this directory, for jobs that declare or name them."
    ),
]
EnvOption = Annotated[
    str | None, typer.Option("--env", metavar="NAME", help="Select a set of the workflow's `values`, e.g. prod.")
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]
ProfileOption = Annotated[str | None, typer.Option(metavar="NAME", help="The profile of warrener.toml to use.")]
TargetOption = Annotated[
    str | None,
    typer.Option(help="Where jobs run: local, slurm, sge, htcondor, ssh://HOST, slurm+ssh://HOST or kubernetes."),
]
OnOption = Annotated[
    str | None,
    typer.Option(metavar="HOST", help="Keep the run on this SSH host, so that it continues without this machine."),
]
BatchOptionsOption = Annotated[
    str | None,
    typer.Option(
        metavar="TEXT", help="Options for sbatch, qsub or condor_submit, such as '--partition=long --account=lab'."
    ),
]
PilotsOption = Annotated[
    str | None,
    typer.Option(metavar="N", help="Pack tasks into at most N batch jobs at a time. Also: max=4,cpus=32,time=2h."),
]
ProjectOption = Annotated[str | None, typer.Option(help="The project.")]
CountOption = Annotated[int, typer.Option("--count", "-n", min=1, max=1_000, help="How many entries to show.")]
RunReasonOption = Annotated[str, typer.Option(help="A reason to record in the run's audit log.")]
ChooseOption = Annotated[
    list[RerunChoice] | None,
    typer.Option(
        metavar="|".join(RerunChoice),
        help="How to go on if there are two readings. Repeatable.",
    ),
]
PublicReasonOption = Annotated[str, typer.Option(help="A reason to show to other users.")]
KeyOption = Annotated[str | None, typer.Option(help="Idempotency key: repeating it returns the same run.")]
WatchOption = Annotated[bool, typer.Option("--watch", "-w", help="Watch the run until it ends.")]
PreviewChangesOption = Annotated[bool, typer.Option("--dry-run", help="Show the changes without applying them.")]
ParamOption = Annotated[
    list[str] | None,
    typer.Option("--param", "-p", metavar="NAME=VALUE", help="Set a parameter, or a key as in a.b=1. Repeatable."),
]
ParamsFileOption = Annotated[
    list[Path] | None,
    typer.Option("--params", metavar="FILE", dir_okay=False, help="Merge a YAML file of parameters. Repeatable."),
]
WorkflowArgument = Annotated[str, typer.Argument(metavar="WORKFLOW", help="The name of a deployed workflow.")]
WorkflowProjectOption = Annotated[str | None, typer.Option(help="The project of the workflow.")]

_INTERRUPTED_NOTE = (
    "note: this project's unfinished runs were interrupted, so no more of their tasks are started. "
    "`warrener runs` lists them. To resume them, repeat the `warrener run` that started them, or start `warrener up`."
)

T = TypeVar("T")


def select_profile(profile: str | None) -> None:
    """Make the rest of the command use the profile of `--profile`, if one was given."""
    if profile is not None:
        os.environ["WARRENER_PROFILE"] = profile


def select_host(on: str | None) -> None:
    """Make the rest of the command use the server on the host of `--on`, if one was given."""
    if on is not None:
        os.environ["WARRENER_ON"] = on


def select_profile_host(directory: Path, profile: str) -> None:
    """Like `select_host`, for the host that a profile names. The checks of a workflow's inputs depend on it."""
    from warrener.config.config_file import load_configuration

    select_host(load_configuration(directory, profile).get("on") or None)


def open_client(directory: Path | str | None = None, *, submits: bool = False, **options: Any) -> Client:
    """Create a client for the configured gateway, or for a server on this host. See `Client` for the `options`.

    Args:
        directory: The directory of the workflow file, if the command has one.
        submits: Whether the command will submit a run. The scheduler then starts at once.
        **options: Passed to `Client`.
    """
    from warrener.client.sync_client import Client  # This import would slow down `--help`.

    return Client(_find_gateway(directory, submits=submits), **options)


def open_run_reader(project: str | None = None) -> RunReader:
    """Like `open_client`, for a command that only reads runs. It starts much faster."""
    from warrener_services.cli.run_reader import RunReader

    skip_collection_at_exit()
    return RunReader(_find_gateway(None, submits=False).select_project(project))


def find_remote_address() -> GatewayAddress | None:
    """Return the address of the project's server, if that is behind an agent."""
    address = _find_gateway(None, submits=False)
    return None if address.remote is None else address


def _find_gateway(directory: Path | str | None, *, submits: bool) -> GatewayAddress:
    from warrener.client.gateway_address import build_remote_address, resolve_gateway_address
    from warrener.client.remote.locations import recall_location

    address = resolve_gateway_address(None, None, directory=Path(directory) if directory else None)
    is_open = address.session is not None and not any(map(address.configuration.get, ("on", "state")))
    if is_open and not (directory or submits):
        remembered = recall_location(_named_runs[0].partition("/")[0] if _named_runs else "")
        if remembered is not None:
            return build_remote_address(remembered, address.configuration)
    if address.session is not None:
        address.session.on_interrupted_runs = partial(print_stderr, _INTERRUPTED_NOTE)
        if submits:
            address.session.allow_new_project()
            address.session.require_scheduler()
    return address


def parse_duration_option(option: str, text: str) -> timedelta:
    """Parse a duration such as `2h`. Raise `InvalidRequestError`, naming the option, if it is invalid."""
    from warrener.formats.durations import parse_duration

    try:
        return parse_duration(text)
    except ValueError as error:
        raise InvalidRequestError(f"{option}: {error}") from None


def parse_past_time(option: str, text: str | None, now: datetime | None = None) -> datetime | None:
    """Parse the value of an option such as `--since`.

    Args:
        option: The option's name, for the error message.
        text: A duration before now (`24h`), the latest occurrence of a time of day (`22:00`), a date, or a timestamp.
            Times without a UTC offset are local. `None` is returned as it is.
        now: The current time.

    Raises:
        InvalidRequestError: If the text has none of these forms.
    """
    from warrener.formats.durations import parse_duration
    from warrener.formats.timezones import to_utc

    if text is None:
        return None
    now = now or datetime.now().astimezone()
    with suppress(ValueError, OverflowError, OSError):
        if "-" in text[:8]:
            return to_utc(datetime.fromisoformat(text).astimezone())
        if ":" in text:
            clock = time.fromisoformat(text.zfill(5))
            today = datetime.combine(now.astimezone(clock.tzinfo).date(), clock)
            return to_utc((today if today.astimezone() <= now else today - timedelta(days=1)).astimezone())
        if not text.isdecimal():  # A number without a unit is more likely a year or a mistake than seconds.
            return to_utc(now - parse_duration(text))
    raise InvalidRequestError(
        f"{option} {text[:40]!r}: expected a duration such as 24h or 7d, "
        "or a time such as 22:00, 2026-12-04 or 2026-12-04T06:00Z"
    )


def validate_states(states: Sequence[str], known: Sequence[str]) -> Sequence[str]:
    """Return the values of `--state`. Raise `InvalidRequestError` if one of them is not known."""
    from warrener.formats.validation_messages import suggest_name

    for state in states:
        if state not in known:
            raise InvalidRequestError(
                f"--state {state}: there is no such state; use {', '.join(known)}{suggest_name(state, known)}"
            )
    return states


def split_run_and_task(text: str, task_argument: str | None = None) -> tuple[str, str | None]:
    """Return the run and the task, given as `RUN/TASK` or as two arguments. The task is `None` if it is omitted."""
    run, slash, task = text.partition("/")
    if not run or (slash and not task):
        raise InvalidRequestError(f"{text!r} is not a valid run; use RUN or RUN/TASK, such as k7f2/plot")
    if task and task_argument is not None:
        raise InvalidRequestError(f"{text} already includes a task; remove {task_argument!r}")
    return run, task_argument or task or None


def require_run_and_task(run: str, task: str | None) -> tuple[str, str]:
    """Return the run and the task like `split_run_and_task`, but raise `InvalidRequestError` without a task."""
    run, task = split_run_and_task(run, task)
    if task is None:
        raise InvalidRequestError(f"specify a task, as in {run}/TASK; `warrener status {run}` lists the tasks")
    return run, task


def parse_json_argument(text: str, label: str) -> Any:
    """Parse a JSON argument. Raise `InvalidRequestError` if it is invalid."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidRequestError(
            f"""{label} is not valid JSON ({error}); for example, write '{{"id": 7}}'"""
        ) from None


def fetch_all_pages(fetch_page: Callable[[str], Sequence[T]], get_cursor: Callable[[T], str]) -> list[T]:
    """Fetch all pages of a list, using the cursor of each page's last item to request the next page."""
    found: list[T] = []
    while page := fetch_page(get_cursor(found[-1]) if found else ""):
        found += page
    return found
