"""`warrener drain` and `undrain`: no more work for a worker or a host, and work again."""

from __future__ import annotations

import re
import time
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.errors import Refused
from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.client.blocking import Client
    from warrener.client.views.fleet import DrainView, WorkerView

_PANEL = "Programs"
_LOOK_EVERY_S = 0.5
_OVER = ("drained", "gone")

TheName = Annotated[str, typer.Argument(metavar="NAME", help="A worker's name, as `warrener workers` shows it.")]
OfHost = Annotated[bool, typer.Option("--host", help="NAME is a host: all its workers, also those to come.")]

_DRAIN = """\
[bold]Examples[/bold]
  warrener drain job-submission-3 --reason "new disk"
  warrener drain --host node7 --wait && ssh node7 reboot
  warrener drain --host node7 --from 22:00 --until 06:00

It gets no more work, and running attempts go on to their end. The drain outlasts restarts.
Before --from, nothing begins there that would probably still run then.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_DRAIN, rich_help_panel=_PANEL)(drain)
    app.command(rich_help_panel=_PANEL)(undrain)


def drain(
    name: TheName,
    *,
    host: OfHost = False,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    begin: Annotated[str | None, typer.Option("--from", metavar="TIME", help="The next 22:00, or a moment.")] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="When it gets work again by itself.")] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Return after the last attempt there.")] = False,
    as_json: AsJson = False,
) -> None:
    """Give a worker or a host no more work."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    now = datetime.now().astimezone()
    begins_at = None if begin is None else next_moment(begin, now, "--from")
    ends_at = None if until is None else next_moment(until, begins_at or now, "--until")
    with Client() as client:
        done = client.drain(name, host=host, reason=reason, begins_at=begins_at, ends_at=ends_at)
        if wait:
            _wait(client, name, host=host)
    if as_json:
        say_json(done)
    elif wait:
        say(f"{_called(name, host=host)} is drained: nothing runs there.")
    else:
        say(f"{_called(name, host=host)} gets no more work{during(done)}; running attempts go on to their end.")


def undrain(name: TheName, *, host: OfHost = False, as_json: AsJson = False) -> None:
    """Let a drained worker or host work again."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    with Client() as client:
        done = client.undrain(name, host=host)
    if as_json:
        say_json(done)
    else:
        say(f"{_called(name, host=host)} gets work again.")


def next_moment(text: str, after: datetime, option: str) -> datetime:
    """Read a moment, or a time of day of this host: the first one after another moment. Raises Refused."""
    try:
        if not re.fullmatch(r"[0-9]{1,2}:[0-9:]+", text):
            return datetime.fromisoformat(text).astimezone()
        day = datetime.fromisoformat(f"{after.astimezone():%Y-%m-%d}T{'0' * (text[1] == ':')}{text}")
        return (day if day.astimezone() > after else day + timedelta(days=1)).astimezone()
    except (ValueError, OverflowError):
        raise Refused(f"{option} {text[:40]!r} is no time; write 22:00, or 2026-12-23T22:00Z") from None


def during(drain: DrainView) -> str:
    """Write the times of a drain, as the end of a sentence."""
    times = (("from", drain.begins_at), ("until", drain.ends_at))
    return "".join(f" {word} {at.astimezone():%Y-%m-%d %H:%M %Z}" for word, at in times if at is not None)


def _called(name: str, *, host: bool) -> str:
    return f"Host {name}" if host else f"Worker {name}"


def _wait(client: Client, name: str, *, host: bool) -> None:
    """Wait until no worker there has an attempt in hand; Ctrl-C leaves the drain in force."""
    from warrener_services.cli.screen import say_aside

    told = ""
    while True:
        there = [one for one in client.workers() if (one.host if host else one.name) == name]
        busy = [one for one in there if one.state not in _OVER]
        if not busy:
            return
        says = ", ".join(map(_says, busy))
        if says != told:
            say_aside(f"waiting: {says}")
            told = says
        time.sleep(_LOOK_EVERY_S)


def _says(worker: WorkerView) -> str:
    if worker.state == "silent":
        return f"{worker.name} is silent; its attempts are not known"
    return f"{worker.name} has {worker.attempts or 'something'} in hand"
