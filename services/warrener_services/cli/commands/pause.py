"""`warrener pause` and `warrener resume`."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.api.kinds import ObjectReference, list_kinds, parse_reference
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import (
    print_result,
    print_stderr,
)
from warrener_services.cli.options import (
    JsonOption,
    ProjectOption,
    PublicReasonOption,
    RunReasonOption,
    note_named_runs,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.admin import WorkerView
    from warrener.client.sync_client import Client

_DRAIN_POLL_S = 0.5
_IDLE_STATES = ("drained", "gone")


_PAUSE_EPILOG = """
[bold]Examples[/bold]
  warrener pause last --reason "the disk is full"
  warrener pause schedule/nightly
  warrener pause host/node7 --wait && ssh node7 reboot
  warrener pause target/hpc --from 22:00 --until 06:00
  warrener pause circuit/external:lims

Work that has started continues, deadlines still apply, and a pause persists across restarts. With --from, workers do \
not start tasks that would probably still be running at that time.

[bold]Kinds, and the effect of a pause[/bold]
""" + "\n".join(f"  {kind.name:<15} {kind.pause_effect}" for kind in list_kinds("pause"))

_RESUME_EPILOG = f"""
[bold]Examples[/bold]
  warrener resume last
  warrener resume schedule/nightly   # `misfire` decides about missed times
  warrener resume host/node7

The kinds are {", ".join(kind.name for kind in list_kinds("resume"))}.
"""

_ObjectArgument = Annotated[
    str,
    typer.Argument(
        metavar="KIND/NAME",
        callback=note_named_runs,
        help="An object, or only a run ID, a unique prefix of one, or `last`.",
    ),
]


@command(_PAUSE_EPILOG)
def pause(
    text: _ObjectArgument,
    *,
    reason: PublicReasonOption = "",
    start: Annotated[
        str | None, typer.Option("--from", metavar="TIME", help="Start at this time of day (22:00) or timestamp.")
    ] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="End the pause at this time.")] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until nothing runs on the worker or host.")] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Pause a run, a schedule, a worker or another object."""
    from warrener_services.cli.formatting.objects import format_drain_period

    reference = parse_reference("pause", text)
    now = datetime.now().astimezone()
    if (start or until) and "ends_at" not in reference.request_fields:
        timed = (kind.name for kind in list_kinds("pause") if "ends_at" in reference._replace(kind=kind).request_fields)
        raise InvalidRequestError(f"--from and --until work only for the kinds {', '.join(timed)}")
    if wait and reference.kind.name not in ("worker", "host"):
        raise InvalidRequestError("--wait works only for worker/NAME and host/NAME")
    begins_at = None if start is None else parse_next_time(start, now, "--from")
    ends_at = None if until is None else parse_next_time(until, begins_at or now, "--until")
    with open_client() as client, _suggest_kind(text):
        done = client.pause(text, reason=reason, project=project, begins_at=begins_at, ends_at=ends_at)
        if wait:
            _wait_until_drained(client, reference.name, host=reference.kind.name == "host")
    name = _format_object(reference, done)
    option = f" --project {project}" if project else ""
    period = format_drain_period(done) if start or until else ""
    effect = "Nothing is running there." if wait else reference.kind.pause_effect
    message = f"{name} is paused{period}. {effect}\nTo resume it: warrener resume {name}{option}"
    _print_outcome(reference, done, message, as_json=as_json)


@command(_RESUME_EPILOG)
def resume(
    text: _ObjectArgument, *, reason: RunReasonOption = "", project: ProjectOption = None, as_json: JsonOption = False
) -> None:
    """Resume what `pause` has paused."""
    from warrener_services.cli.formatting.schedules import describe_next_occurrence

    reference = parse_reference("resume", text)
    with open_client() as client, _suggest_kind(text):
        done = client.resume(text, reason=reason, project=project)
    message = f"{_format_object(reference, done)} is resumed."
    match reference.kind.name:
        case "run":
            message += f" To follow it: warrener status {done.id} --watch"
        case "schedule":
            message += f" {describe_next_occurrence(done)}"
    _print_outcome(reference, done, message, as_json=as_json)


@contextmanager
def _suggest_kind(text: str) -> Iterator[None]:
    """Explain a run that was not found to a user who may have forgotten the kind of another object."""
    try:
        yield
    except NotFoundError as error:
        if "/" in text:
            raise
        raise NotFoundError(f"{error}; for anything but a run, write KIND/NAME, such as schedule/nightly") from error


def _format_object(reference: ObjectReference, done: Any) -> str:
    return str(done.id if reference.kind.name == "run" else reference)


def _print_outcome(reference: ObjectReference, done: Any, message: str, *, as_json: bool) -> None:
    from warrener_services.cli.formatting.schedules import print_schedules

    if reference.kind.name == "schedule-label" and not as_json:
        print_schedules(done)
    is_pending = reference.kind.name == "run" and done.pending  # No scheduler has applied the command yet.
    print_result(done, done.pending if is_pending else message, as_json=as_json)
    if warning := getattr(done, "warning", ""):
        print_stderr(f"warning: {warning}")


def parse_next_time(text: str, after: datetime, option: str) -> datetime:
    """Parse a timestamp, or a local time of day such as `22:00`, which means the first such time after `after`.

    Raises `InvalidRequestError` if the text is neither.
    """
    try:
        if not re.fullmatch(r"[0-9]{1,2}:[0-9:]+", text):
            return datetime.fromisoformat(text).astimezone()
        day = datetime.fromisoformat(f"{after.astimezone():%Y-%m-%d}T{'0' * (text[1] == ':')}{text}")
        return (day if day.astimezone() > after else day + timedelta(days=1)).astimezone()
    except (ValueError, OverflowError):
        raise InvalidRequestError(
            f"{option} {text[:40]!r} is not a valid time; use a form such as 22:00 or 2026-12-23T22:00Z"
        ) from None


def _wait_until_drained(client: Client, name: str, *, host: bool) -> None:
    """Wait until the matching workers have no running attempts. Ctrl-C does not end the drain."""
    last_message = ""
    while True:
        matching = [worker for worker in client.list_workers() if (worker.host if host else worker.name) == name]
        busy = [worker for worker in matching if worker.state not in _IDLE_STATES]
        if not busy:
            return
        message = ", ".join(map(_format_busy_worker, busy))
        if message != last_message:
            print_stderr(f"waiting: {message}")
            last_message = message
        time.sleep(_DRAIN_POLL_S)


def _format_busy_worker(worker: WorkerView) -> str:
    if worker.state == "silent":
        return f"{worker.name} is not sending heartbeats, so its attempts are unknown"
    return f"{worker.name} has {worker.attempts or 'some'} running"
