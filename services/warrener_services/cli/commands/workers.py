"""`warrener workers`: the workers with their attributes, their load, and the state of their hosts by gossip.

`warrener drain` and `undrain`: no more work for a worker or a host, and work again.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import Refused
from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from rich.text import Text

    from warrener.api.admin import MemberView, WorkerView
    from warrener.client.sync_client import Client
if TYPE_CHECKING:
    from warrener.api.admin import DrainView, WorkerView
    from warrener.client.sync_client import Client


_EXAMPLES = """\
[bold]Examples[/bold]
  warrener workers
  warrener workers --watch             # until Ctrl-C
  warrener workers job-meadow          # with cores, memory, software, labels
  warrener workers --members --json    # hosts, as gossip sees them

GOSSIP is what Serf thinks of the host: a hint. STATE is what the worker said itself, and counts.
"""
_EVERY_S = 1.0
_INTERRUPTED = 130
_HEADINGS = ("WORKER", "SERVES", "STATE", "SLOTS", "FREE", "LOAD", "SITE", "HOST", "GOSSIP", "HEARD", "")
_MEMBER_HEADINGS = ("MEMBER", "GOSSIP", "SINCE", "ADDRESS", "WORKERS")
_RIGHT = ("SLOTS", "FREE", "LOAD")


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EXAMPLES, rich_help_panel="Programs")(workers)


def workers(
    name: Annotated[str | None, typer.Argument(help="Show this worker in full.")] = None,
    *,
    as_json: AsJson = False,
    members: Annotated[bool, typer.Option("--members", help="Show the members of the gossip pool instead.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Show it live, until Ctrl-C.")] = False,
) -> None:
    """List the workers, and how busy they are."""
    from warrener.client.sync_client import Client
    from warrener.core.errors import Refused
    from warrener_services.cli.formatting.terminal import say_json

    if sum((name is not None, members, watch)) > 1 or (watch and as_json):
        raise Refused("give one of NAME, --members and --watch; --json goes with the first two, or alone")
    with Client() as client:
        if watch:
            raise typer.Exit(_watch(client))
        if members:
            _show_members(client.members(), as_json=as_json)
        elif name is not None:
            _show_one(_named(client.workers(), name), client.members(), as_json=as_json)
        elif as_json:
            say_json(client.workers())
        else:
            _show_all(client.workers(), client.members())


# ── all of them ─────────────────────────────────────────────────────────────────────────────────────────────────


def _show_all(found: Sequence[WorkerView], members: Sequence[MemberView]) -> None:
    from warrener_services.cli.formatting.terminal import say, show_table

    if found:
        show_table(_HEADINGS, [_row(worker) for worker in found], right=_RIGHT)
    else:
        say("No worker was heard. Start one with `warrener up`, or `warrener serve job_submission` in a fleet.")
    if others := _others(found, members):
        say()
        show_table(_MEMBER_HEADINGS, [_member_row(member) for member in others])


def _show_members(members: Sequence[MemberView], *, as_json: bool) -> None:
    from warrener_services.cli.formatting.terminal import say, say_json, show_table

    if as_json:
        say_json(members)
    elif not members:
        say("Gossip knows no members: is `warrener serve gossip` running, with WARRENER_GOSSIP or WARRENER_AGENT?")
    else:
        show_table(_MEMBER_HEADINGS, [_member_row(member) for member in members])


def _others(found: Sequence[WorkerView], members: Sequence[MemberView]) -> list[MemberView]:
    """Return the members that the workers' rows leave out: those in trouble, or with unheard workers."""
    heard = {worker.name for worker in found}
    hosts = (member for member in members if not member.asks)
    return [member for member in hosts if member.status != "alive" or set(member.workers) - heard]


def _row(worker: WorkerView) -> tuple[str | Text, ...]:
    from warrener_services.cli.formatting.terminal import ago, one_line, state_text

    return (
        worker.name, " ".join([worker.kind, *worker.apps]), state_text(worker.state), str(worker.slots),
        str(worker.free), f"{worker.load:.2f}", worker.site, worker.host, _gossip(worker), ago(worker.heard_at),
        one_line(worker.note, 100),
    )  # fmt: skip


def _gossip(worker: WorkerView) -> str | Text:
    from warrener_services.cli.formatting.terminal import ago, state_text

    if worker.gossip is None:
        return ""
    return state_text(worker.gossip) if worker.gossip == "alive" else f"{worker.gossip} {ago(worker.gossip_since)}"


def _member_row(member: MemberView) -> tuple[str | Text, ...]:
    from warrener_services.cli.formatting.terminal import ago, state_text

    what = "no host: it only asks" if member.asks else " ".join(member.workers)
    return member.name, state_text(member.status), ago(member.since), member.address, what


# ── one in full ─────────────────────────────────────────────────────────────────────────────────────────────────


def _named(found: Sequence[WorkerView], name: str) -> WorkerView:
    from warrener.core.errors import NotFound
    from warrener.core.validation import meant

    for worker in found:
        if worker.name == name:
            return worker
    raise NotFound(f"no worker {name} was heard{meant(name, [worker.name for worker in found])}")


def _show_one(worker: WorkerView, members: Sequence[MemberView], *, as_json: bool) -> None:
    from warrener_services.cli.formatting.terminal import say, say_json

    if as_json:
        say_json(worker)
        return
    member = next((one for one in members if one.name == worker.member), None)
    for name, value in _facts(worker, member):
        if value:
            say(f"{name:<10} {value}")


def _facts(worker: WorkerView, member: MemberView | None) -> Iterable[tuple[str, str]]:
    from warrener_services.cli.formatting.terminal import ago, lasted

    yield "worker", worker.name
    yield "serves", " ".join([worker.kind, *worker.apps])
    yield "state", f"{worker.state}, heard {ago(worker.heard_at)}"
    yield "note", worker.note
    yield "slots", f"{worker.free} free of {worker.slots}, {worker.attempts} attempts held"
    yield "withheld", f"{worker.withheld} of its slots, for the load of its host" if worker.withheld else ""
    yield "load", f"{worker.load:.2f} per core"
    yield "speed", f"{worker.speed:g} times the mean of its kind" if worker.speed != 1 else ""
    yield "only for", " ".join(worker.dedicated)
    yield "host", f"{worker.host} at site {worker.site}"
    yield "beside", f"{', '.join(worker.beside)}: stands by, to take over its jobs" if worker.beside else ""
    if worker.member is not None:
        address = f" at {member.address}" if member is not None and member.address else ""
        since = f"{worker.gossip} for {lasted(worker.gossip_since, None)}" if worker.gossip else "not in gossip's sight"
        yield "member", f"{worker.member}{address}, {since}"
    if (tag := worker.tag) is not None:
        load = "" if tag.load is None else f", load {tag.load:.1f}"
        yield "tag", f"{tag.state}, {tag.free} free of {tag.slots}{load}"
    if (has := worker.attributes) is not None:
        system, _, arch = has.platform.partition(" ")  # all by the names that requirements use
        yield from (("os", system.lower()), ("arch", arch), ("cpus", str(has.cores)))
        yield "memory", f"{has.memory_mib / 1024:.1f} GiB"
        yield from (("gpu.count", str(has.gpus)), ("gpu.model", has.gpu_model))
        yield "gpu.memory", f"{has.gpu_memory_mib / 1024:.0f} GiB" if has.gpu_memory_mib else ""
        yield "disk", f"{has.disk_mib / 1024:,.0f} GiB" if has.disk_mib else ""
        yield from (("warrener", has.warrener), ("build", has.build), ("python", has.python))
        yield "software", " ".join(has.software)
        yield "labels", " ".join(f"{name}={value}" if value else name for name, value in sorted(has.labels.items()))
        yield "targets", " ".join(has.targets)


# ── live ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _watch(client: Client) -> int:
    import sys

    from warrener_services.cli.formatting.terminal import say_aside

    try:
        _live(client) if sys.stdout.isatty() else _plain(client)
    except KeyboardInterrupt:
        say_aside("")
    return _INTERRUPTED


def _live(client: Client) -> None:
    """Draw the table again every second."""
    import time

    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    from warrener.core.errors import GatewayUnavailable
    from warrener_services.cli.formatting.terminal import console, table_of

    with Live(console=console(), auto_refresh=False, screen=False) as live:
        while True:
            try:
                found, members = client.workers(), client.members()
            except GatewayUnavailable:
                live.update(Text("the gateway is away; waiting for it", style="yellow"), refresh=True)
            else:
                parts = [table_of(_HEADINGS, [_row(worker) for worker in found], right=_RIGHT)]
                if others := _others(found, members):
                    parts.append(table_of(_MEMBER_HEADINGS, [_member_row(member) for member in others]))
                live.update(Group(*parts, Text("Ctrl-C stops watching", style="dim")), refresh=True)
            time.sleep(_EVERY_S)


def _plain(client: Client) -> None:
    """Write a line for each change of a state: for pipes and logs."""
    import time

    from warrener.core.errors import GatewayUnavailable
    from warrener_services.cli.formatting.terminal import say, say_aside

    before: dict[str, str] = {}
    away = False
    while True:
        try:
            states: dict[str, str] = {f"worker {one.name}": one.state for one in client.workers()}
            states.update((f"member {one.name}", one.status) for one in client.members())
        except GatewayUnavailable:
            if not away:
                say_aside("the gateway is away; waiting for it")
            away = True
        else:
            away = False
            for who, state in states.items():
                if before.get(who) != state:
                    say(f"{who} {state}")
            for who in sorted(before.keys() - states.keys()):
                say(f"{who} forgotten")
            before = states
        time.sleep(_EVERY_S)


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


def register_drain(app: typer.Typer) -> None:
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
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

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
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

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
    from warrener_services.cli.formatting.terminal import say_aside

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
