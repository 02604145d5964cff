"""`warrener workers`: list, inspect and restart workers."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import GatewayUnavailableError, InvalidRequestError, NotFoundError
from warrener.formats.durations import format_elapsed
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    build_table,
    create_console,
    format_age,
    format_one_line,
    print_json,
    print_line,
    print_list,
    print_stderr,
    print_table,
    render_state,
)
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from rich.text import Text

    from warrener.api.admin import GossipMemberView, WorkerView
    from warrener.client.sync_client import Client


_WORKERS_EPILOG = """
[bold]Examples[/bold]
  warrener workers
  warrener workers --watch

STATE is based on the worker's own heartbeats, and is authoritative. GOSSIP is Serf's view of the host, and is only a \
hint.
"""
_REFRESH_INTERVAL_S = 1.0
_EXIT_INTERRUPTED = 130
_HEADINGS = ("WORKER", "SERVES", "STATE", "SLOTS", "FREE", "LOAD", "SITE", "HOST", "GOSSIP", "LAST SEEN", "")
_MEMBER_HEADINGS = ("MEMBER", "GOSSIP", "SINCE", "ADDRESS", "WORKERS")
_RIGHT_ALIGNED = ("SLOTS", "FREE", "LOAD")


WorkerArgument = Annotated[str, typer.Argument(metavar="NAME", help="A worker's name, from `warrener workers`.")]

_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener workers                 # short for `warrener workers list`
  warrener workers show job-node1
  warrener pause host/node7 --wait
"""

workers = create_group("List and restart the workers, and inspect the autoscaler.", _GROUP_EPILOG)


@workers.command("list", epilog=_WORKERS_EPILOG)
def list_workers(
    *,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the list until Ctrl-C.")] = False,
    as_json: JsonOption = False,
) -> None:
    """List the workers with their state and load."""
    if watch and as_json:
        raise InvalidRequestError("--watch and --json cannot be combined")
    with open_client() as client:
        if watch:
            raise typer.Exit(_watch_workers(client))
        if as_json:
            print_json(client.list_workers())
        else:
            _print_workers(client.list_workers(), client.get("members"))


@workers.command()
def show(name: WorkerArgument, *, as_json: JsonOption = False) -> None:
    """Show a worker's slots, hardware, software and labels, and whether they come from its heartbeats or from Serf.

    Example: warrener workers show job-node1
    """
    with open_client() as client:
        worker = _find_worker(client.list_workers(), name)
        members = client.get("members")
    if as_json:
        print_json(worker)
        return
    member = next((item for item in members if item.name == worker.member), None)
    _print_fields("", _list_worker_fields(worker, member))
    _print_fields("From its heartbeats:", _list_heartbeat_attributes(worker))
    _print_fields(f"From Serf, as tags of {worker.member}:", _list_gossip_attributes(worker))


@workers.command()
def restart(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The `worker` option of the tasks, or a worker's name.")],
    *,
    as_json: JsonOption = False,
) -> None:
    """Let a worker of Python functions load its modules again, after an edit.

    Running calls end with the old code, and none is lost. If the new code cannot be imported, the old code stays.

    Example: warrener workers restart images
    """
    with open_client() as client:
        answers = client.restart_workers(name)
    if as_json:
        print_json(answers)
    for answer in () if as_json else answers:
        if answer.error:
            print_stderr(f"{answer.worker} was not restarted: {format_one_line(answer.error, 1000)}")
        else:
            print_line(f"Restarted {answer.worker}, with {answer.functions} function{'s' * (answer.functions != 1)}.")
    if any(answer.error for answer in answers):
        raise typer.Exit(1)


@workers.command("members")
def list_members(*, as_json: JsonOption = False) -> None:
    """List the cluster's hosts as Serf sees them.

    Example: warrener workers members
    """
    with open_client() as client:
        members = client.get("members")
    empty = (
        "No Serf members are known. Check that `warrener serve gossip` is running with WARRENER_GOSSIP or "
        "WARRENER_AGENT."
    )
    print_list(members, _MEMBER_HEADINGS, map(_format_member_row, members), empty=empty, as_json=as_json)


# The list of workers


def _print_workers(found: Sequence[WorkerView], members: Sequence[GossipMemberView]) -> None:

    if found:
        print_table(_HEADINGS, [_format_worker_row(worker) for worker in found], right=_RIGHT_ALIGNED)
    else:
        print_line(
            "No worker has reported yet. Start one with `warrener up`, "
            "or with `warrener serve job_submission` in a cluster."
        )
    for worker in found:
        if worker.state == "disconnected":  # The remedy is too long for the table.
            print_line()
            print_line(f"{worker.name} cannot reach its target: {format_one_line(worker.note, 1000)}.")
    if others := _list_problem_members(found, members):
        print_line()
        print_table(_MEMBER_HEADINGS, [_format_member_row(member) for member in others])


def _list_problem_members(found: Sequence[WorkerView], members: Sequence[GossipMemberView]) -> list[GossipMemberView]:
    """Return the Serf members (hosts) that are not alive, or that advertise workers which are not in `found`."""
    registered = {worker.name for worker in found}
    hosts = (member for member in members if not member.is_query_only)
    return [member for member in hosts if member.status != "alive" or set(member.workers) - registered]


def _format_worker_row(worker: WorkerView) -> tuple[str | Text, ...]:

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
        format_age(worker.last_heartbeat_at),
        "" if worker.state == "disconnected" else format_one_line(worker.note, 100),
    )


def _format_member_status(worker: WorkerView) -> str | Text:

    if worker.gossip is None:
        return ""
    if worker.gossip == "alive":
        return render_state(worker.gossip)
    return f"{worker.gossip} {format_age(worker.gossip_since)}"


def _format_member_row(member: GossipMemberView) -> tuple[str | Text, ...]:

    description = "(query-only member)" if member.is_query_only else " ".join(member.workers)
    return member.name, render_state(member.status), format_age(member.since), member.address, description


# The details of one worker


def _find_worker(found: Sequence[WorkerView], name: str) -> WorkerView:
    from warrener.formats.validation_messages import suggest_name

    for worker in found:
        if worker.name == name:
            return worker
    raise NotFoundError(f"there is no worker {name}{suggest_name(name, [worker.name for worker in found])}")


def _list_worker_fields(worker: WorkerView, member: GossipMemberView | None) -> Iterable[tuple[str, str]]:

    yield "worker", worker.name
    yield "serves", " ".join([worker.kind, *worker.apps])
    yield "state", f"{worker.state}, last heartbeat {format_age(worker.last_heartbeat_at)}"
    yield "note", worker.note
    yield "slots", f"{worker.free} free of {worker.slots}, {worker.attempts} attempts held"
    yield "withheld", f"{worker.withheld} of its slots, because of the host's load" if worker.withheld else ""
    yield "speed", f"{worker.speed:g} times the mean of its kind" if worker.speed != 1 else ""
    yield "dedicated", " ".join(worker.dedicated)
    yield "host", f"{worker.host} at site {worker.site}"
    yield (
        "standby",
        f"{', '.join(worker.standby_hosts)} (ready to take over its jobs)" if worker.standby_hosts else "",
    )
    if worker.member is not None:
        address = f" at {member.address}" if member is not None and member.address else ""
        since = (
            f"{worker.gossip} for {format_elapsed(worker.gossip_since, None)}" if worker.gossip else "unknown to Serf"
        )
        yield "member", f"{worker.member}{address}, {since}"


def _list_heartbeat_attributes(worker: WorkerView) -> Iterable[tuple[str, str]]:
    if worker.load_source == "heartbeat":
        yield "load", f"{worker.load:.2f} per core"
    if (attributes := worker.attributes) is not None:
        system, _, arch = attributes.platform.partition(" ")  # Use the names that task requirements use.
        yield from (("os", system.lower()), ("arch", arch), ("cpus", str(attributes.cores)))
        yield "memory", f"{attributes.memory_mib / 1024:.1f} GiB"
        yield from (("gpu.count", str(attributes.gpus)), ("gpu.model", attributes.gpu_model))
        yield "gpu.memory", f"{attributes.gpu_memory_mib / 1024:.0f} GiB" if attributes.gpu_memory_mib else ""
        yield "disk", f"{attributes.disk_mib / 1024:,.0f} GiB" if attributes.disk_mib else ""
        yield from (("warrener", attributes.warrener), ("build", attributes.build), ("python", attributes.python))
        yield "software", " ".join(attributes.software)
        yield "labels", _format_labels(attributes.labels)
        yield "targets", " ".join(attributes.targets)


def _list_gossip_attributes(worker: WorkerView) -> Iterable[tuple[str, str]]:
    if worker.load_source == "serf":
        yield "load", f"{worker.load:.2f} per core"
    if worker.tag is not None:
        yield "advertises", f"{worker.tag.kind}, slots: {worker.tag.slots}"
    if worker.gossip_attributes is None:
        return
    own = {} if worker.attributes is None else worker.attributes.labels
    labels = worker.gossip_attributes.labels
    used = {name: value for name, value in labels.items() if own.get(name, value) == value}
    unused = {name: value for name, value in labels.items() if name not in used}
    yield "software", " ".join(worker.gossip_attributes.software)
    yield "labels", _format_labels(used)
    if unused:
        yield "not used", f"{_format_labels(unused)} (the worker's own WARRENER_LABELS take precedence)"


def _format_labels(labels: Mapping[str, str]) -> str:
    return " ".join(f"{name}={value}" if value else name for name, value in sorted(labels.items()))


def _print_fields(heading: str, fields: Iterable[tuple[str, str]]) -> None:
    """Print the fields that have a value, below a heading if there is one."""
    lines = [f"{field:<10} {value}" for field, value in fields if value]
    if lines and heading:
        print_line()
        print_line(heading)
    for line in lines:
        print_line(line)


# Watching


def _watch_workers(client: Client) -> int:

    try:
        _watch_as_table(client) if sys.stdout.isatty() else _watch_as_lines(client)
    except KeyboardInterrupt:
        print_stderr("")
    return _EXIT_INTERRUPTED


def _watch_as_table(client: Client) -> None:
    """Show a table of the workers, and redraw it every second."""
    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    with Live(console=create_console(), auto_refresh=False, screen=False) as live:
        while True:
            try:
                found = client.list_workers()
                members = client.get("members")
            except GatewayUnavailableError:
                live.update(Text("the gateway is unavailable; retrying", style="yellow"), refresh=True)
            else:
                parts = [build_table(_HEADINGS, [_format_worker_row(worker) for worker in found], right=_RIGHT_ALIGNED)]
                if others := _list_problem_members(found, members):
                    parts.append(build_table(_MEMBER_HEADINGS, [_format_member_row(member) for member in others]))
                live.update(Group(*parts, Text("Ctrl-C stops watching", style="dim")), refresh=True)
            time.sleep(_REFRESH_INTERVAL_S)


def _watch_as_lines(client: Client) -> None:
    """Print a line whenever a worker or host changes its state. This is used for pipes and log files."""
    before: dict[str, str] = {}
    is_unavailable = False
    while True:
        try:
            states: dict[str, str] = {f"worker {item.name}": item.state for item in client.list_workers()}
            states.update((f"member {item.name}", item.status) for item in client.get("members"))
        except GatewayUnavailableError:
            if not is_unavailable:
                print_stderr("the gateway is unavailable; retrying")
            is_unavailable = True
        else:
            is_unavailable = False
            for subject, state in states.items():
                if before.get(subject) != state:
                    print_line(f"{subject} {state}")
            for subject in sorted(before.keys() - states.keys()):
                print_line(f"{subject} removed")
            before = states
        time.sleep(_REFRESH_INTERVAL_S)
