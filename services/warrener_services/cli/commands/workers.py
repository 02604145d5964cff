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

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from rich.text import Text

    from warrener.api.admin import MemberView, WorkerView
    from warrener.client.sync_client import Client
if TYPE_CHECKING:
    from warrener.api.admin import DrainView, WorkerView
    from warrener.client.sync_client import Client


_WORKERS_EPILOG = """\
[bold]Examples[/bold]
  warrener workers
  warrener workers --watch             # until Ctrl-C
  warrener workers job-meadow          # with cores, memory, software, labels
  warrener workers --members --json    # hosts, as gossip sees them

GOSSIP is what Serf thinks of the host: a hint. STATE is what the worker said itself, and counts.
"""
_REFRESH_INTERVAL_S = 1.0
_EXIT_INTERRUPTED = 130
_HEADINGS = ("WORKER", "SERVES", "STATE", "SLOTS", "FREE", "LOAD", "SITE", "HOST", "GOSSIP", "HEARD", "")
_MEMBER_HEADINGS = ("MEMBER", "GOSSIP", "SINCE", "ADDRESS", "WORKERS")
_RIGHT_ALIGNED = ("SLOTS", "FREE", "LOAD")


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_WORKERS_EPILOG, rich_help_panel="Programs")(workers)
    app.command(epilog=_DRAIN_EPILOG, rich_help_panel=_PANEL)(drain)
    app.command(rich_help_panel=_PANEL)(undrain)


def workers(
    name: Annotated[str | None, typer.Argument(help="Show this worker in full.")] = None,
    *,
    as_json: JsonOption = False,
    members: Annotated[bool, typer.Option("--members", help="Show the members of the gossip pool instead.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Show it live, until Ctrl-C.")] = False,
) -> None:
    """List the workers, and how busy they are."""
    from warrener.client.sync_client import Client
    from warrener.core.errors import InvalidRequestError
    from warrener_services.cli.formatting.terminal import print_json

    if sum((name is not None, members, watch)) > 1 or (watch and as_json):
        raise InvalidRequestError("give one of NAME, --members and --watch; --json goes with the first two, or alone")
    with Client() as client:
        if watch:
            raise typer.Exit(_watch_workers(client))
        if members:
            _print_members(client.list_members(), as_json=as_json)
        elif name is not None:
            _print_worker(_find_worker(client.list_workers(), name), client.list_members(), as_json=as_json)
        elif as_json:
            print_json(client.list_workers())
        else:
            _print_workers(client.list_workers(), client.list_members())


# ── all of them ─────────────────────────────────────────────────────────────────────────────────────────────────


def _print_workers(found: Sequence[WorkerView], members: Sequence[MemberView]) -> None:
    from warrener_services.cli.formatting.terminal import print_line, print_table

    if found:
        print_table(_HEADINGS, [_format_worker_row(worker) for worker in found], right=_RIGHT_ALIGNED)
    else:
        print_line("No worker was heard. Start one with `warrener up`, or `warrener serve job_submission` in a fleet.")
    if others := _list_problem_members(found, members):
        print_line()
        print_table(_MEMBER_HEADINGS, [_format_member_row(member) for member in others])


def _print_members(members: Sequence[MemberView], *, as_json: bool) -> None:
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    if as_json:
        print_json(members)
    elif not members:
        print_line(
            "Gossip knows no members: is `warrener serve gossip` running, with WARRENER_GOSSIP or WARRENER_AGENT?"
        )
    else:
        print_table(_MEMBER_HEADINGS, [_format_member_row(member) for member in members])


def _list_problem_members(found: Sequence[WorkerView], members: Sequence[MemberView]) -> list[MemberView]:
    """Return the members that the workers' rows leave out: those in trouble, or with unheard workers."""
    registered = {worker.name for worker in found}
    hosts = (member for member in members if not member.asks)
    return [member for member in hosts if member.status != "alive" or set(member.workers) - registered]


def _format_worker_row(worker: WorkerView) -> tuple[str | Text, ...]:
    from warrener_services.cli.formatting.terminal import format_age, format_one_line, render_state

    return (
        worker.name,
        " ".join([worker.kind, *worker.apps]),
        render_state(worker.state),
        str(worker.slots),
        str(worker.free),
        f"{worker.load:.2f}",
        worker.site,
        worker.host,
        _format_member_status(worker),
        format_age(worker.heard_at),
        format_one_line(worker.note, 100),
    )


def _format_member_status(worker: WorkerView) -> str | Text:
    from warrener_services.cli.formatting.terminal import format_age, render_state

    if worker.gossip is None:
        return ""
    return (
        render_state(worker.gossip)
        if worker.gossip == "alive"
        else f"{worker.gossip} {format_age(worker.gossip_since)}"
    )


def _format_member_row(member: MemberView) -> tuple[str | Text, ...]:
    from warrener_services.cli.formatting.terminal import format_age, render_state

    description = "no host: it only asks" if member.asks else " ".join(member.workers)
    return member.name, render_state(member.status), format_age(member.since), member.address, description


# ── one in full ─────────────────────────────────────────────────────────────────────────────────────────────────


def _find_worker(found: Sequence[WorkerView], name: str) -> WorkerView:
    from warrener.core.errors import NotFoundError
    from warrener.core.validation import suggest_name

    for worker in found:
        if worker.name == name:
            return worker
    raise NotFoundError(f"no worker {name} was heard{suggest_name(name, [worker.name for worker in found])}")


def _print_worker(worker: WorkerView, members: Sequence[MemberView], *, as_json: bool) -> None:
    from warrener_services.cli.formatting.terminal import print_json, print_line

    if as_json:
        print_json(worker)
        return
    member = next((item for item in members if item.name == worker.member), None)
    for name, value in _list_worker_fields(worker, member):
        if value:
            print_line(f"{name:<10} {value}")


def _list_worker_fields(worker: WorkerView, member: MemberView | None) -> Iterable[tuple[str, str]]:
    from warrener_services.cli.formatting.terminal import format_age, format_elapsed

    yield "worker", worker.name
    yield "serves", " ".join([worker.kind, *worker.apps])
    yield "state", f"{worker.state}, heard {format_age(worker.heard_at)}"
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
        since = (
            f"{worker.gossip} for {format_elapsed(worker.gossip_since, None)}"
            if worker.gossip
            else "not in gossip's sight"
        )
        yield "member", f"{worker.member}{address}, {since}"
    if (tag := worker.tag) is not None:
        load = "" if tag.load is None else f", load {tag.load:.1f}"
        yield "tag", f"{tag.state}, {tag.free} free of {tag.slots}{load}"
    if (attributes := worker.attributes) is not None:
        system, _, arch = attributes.platform.partition(" ")  # all by the names that requirements use
        yield from (("os", system.lower()), ("arch", arch), ("cpus", str(attributes.cores)))
        yield "memory", f"{attributes.memory_mib / 1024:.1f} GiB"
        yield from (("gpu.count", str(attributes.gpus)), ("gpu.model", attributes.gpu_model))
        yield "gpu.memory", f"{attributes.gpu_memory_mib / 1024:.0f} GiB" if attributes.gpu_memory_mib else ""
        yield "disk", f"{attributes.disk_mib / 1024:,.0f} GiB" if attributes.disk_mib else ""
        yield from (("warrener", attributes.warrener), ("build", attributes.build), ("python", attributes.python))
        yield "software", " ".join(attributes.software)
        yield (
            "labels",
            " ".join(f"{name}={value}" if value else name for name, value in sorted(attributes.labels.items())),
        )
        yield "targets", " ".join(attributes.targets)


# ── live ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _watch_workers(client: Client) -> int:
    import sys

    from warrener_services.cli.formatting.terminal import print_stderr

    try:
        _watch_as_table(client) if sys.stdout.isatty() else _watch_as_lines(client)
    except KeyboardInterrupt:
        print_stderr("")
    return _EXIT_INTERRUPTED


def _watch_as_table(client: Client) -> None:
    """Draw the table again every second."""
    import time

    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    from warrener.core.errors import GatewayUnavailableError
    from warrener_services.cli.formatting.terminal import build_table, create_console

    with Live(console=create_console(), auto_refresh=False, screen=False) as live:
        while True:
            try:
                found, members = client.list_workers(), client.list_members()
            except GatewayUnavailableError:
                live.update(Text("the gateway is away; waiting for it", style="yellow"), refresh=True)
            else:
                parts = [build_table(_HEADINGS, [_format_worker_row(worker) for worker in found], right=_RIGHT_ALIGNED)]
                if others := _list_problem_members(found, members):
                    parts.append(build_table(_MEMBER_HEADINGS, [_format_member_row(member) for member in others]))
                live.update(Group(*parts, Text("Ctrl-C stops watching", style="dim")), refresh=True)
            time.sleep(_REFRESH_INTERVAL_S)


def _watch_as_lines(client: Client) -> None:
    """Write a line for each change of a state: for pipes and logs."""
    import time

    from warrener.core.errors import GatewayUnavailableError
    from warrener_services.cli.formatting.terminal import print_line, print_stderr

    before: dict[str, str] = {}
    is_unavailable = False
    while True:
        try:
            states: dict[str, str] = {f"worker {item.name}": item.state for item in client.list_workers()}
            states.update((f"member {item.name}", item.status) for item in client.list_members())
        except GatewayUnavailableError:
            if not is_unavailable:
                print_stderr("the gateway is away; waiting for it")
            is_unavailable = True
        else:
            is_unavailable = False
            for subject, state in states.items():
                if before.get(subject) != state:
                    print_line(f"{subject} {state}")
            for subject in sorted(before.keys() - states.keys()):
                print_line(f"{subject} forgotten")
            before = states
        time.sleep(_REFRESH_INTERVAL_S)


_PANEL = "Programs"
_DRAIN_POLL_S = 0.5
_IDLE_STATES = ("drained", "gone")

WorkerArgument = Annotated[str, typer.Argument(metavar="NAME", help="A worker's name, as `warrener workers` shows it.")]
HostOption = Annotated[bool, typer.Option("--host", help="NAME is a host: all its workers, also those to come.")]

_DRAIN_EPILOG = """\
[bold]Examples[/bold]
  warrener drain job-submission-3 --reason "new disk"
  warrener drain --host node7 --wait && ssh node7 reboot
  warrener drain --host node7 --from 22:00 --until 06:00

It gets no more work, and running attempts go on to their end. The drain outlasts restarts.
Before --from, nothing begins there that would probably still run then.
"""


def drain(
    name: WorkerArgument,
    *,
    host: HostOption = False,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    begin: Annotated[str | None, typer.Option("--from", metavar="TIME", help="The next 22:00, or a moment.")] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="When it gets work again by itself.")] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Return after the last attempt there.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Give a worker or a host no more work."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    now = datetime.now().astimezone()
    begins_at = None if begin is None else parse_next_time(begin, now, "--from")
    ends_at = None if until is None else parse_next_time(until, begins_at or now, "--until")
    with Client() as client:
        done = client.drain(name, host=host, reason=reason, begins_at=begins_at, ends_at=ends_at)
        if wait:
            _wait_until_drained(client, name, host=host)
    if as_json:
        print_json(done)
    elif wait:
        print_line(f"{_format_drain_subject(name, host=host)} is drained: nothing runs there.")
    else:
        print_line(
            f"{_format_drain_subject(name, host=host)} gets no more work{format_drain_period(done)}; "
            "running attempts go on to their end."
        )


def undrain(name: WorkerArgument, *, host: HostOption = False, as_json: JsonOption = False) -> None:
    """Let a drained worker or host work again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.undrain(name, host=host)
    if as_json:
        print_json(done)
    else:
        print_line(f"{_format_drain_subject(name, host=host)} gets work again.")


def parse_next_time(text: str, after: datetime, option: str) -> datetime:
    """Read a moment, or a time of day of this host: the first one after another moment. Raises Refused."""
    try:
        if not re.fullmatch(r"[0-9]{1,2}:[0-9:]+", text):
            return datetime.fromisoformat(text).astimezone()
        day = datetime.fromisoformat(f"{after.astimezone():%Y-%m-%d}T{'0' * (text[1] == ':')}{text}")
        return (day if day.astimezone() > after else day + timedelta(days=1)).astimezone()
    except (ValueError, OverflowError):
        raise InvalidRequestError(f"{option} {text[:40]!r} is no time; write 22:00, or 2026-12-23T22:00Z") from None


def format_drain_period(drain: DrainView) -> str:
    """Write the times of a drain, as the end of a sentence."""
    times = (("from", drain.begins_at), ("until", drain.ends_at))
    return "".join(f" {label} {at.astimezone():%Y-%m-%d %H:%M %Z}" for label, at in times if at is not None)


def _format_drain_subject(name: str, *, host: bool) -> str:
    return f"Host {name}" if host else f"Worker {name}"


def _wait_until_drained(client: Client, name: str, *, host: bool) -> None:
    """Wait until no worker there has an attempt in hand; Ctrl-C leaves the drain in force."""
    from warrener_services.cli.formatting.terminal import print_stderr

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
        return f"{worker.name} is silent; its attempts are not known"
    return f"{worker.name} has {worker.attempts or 'something'} in hand"
