"""`warrener events`: send events, and inspect those of sources, triggers and subscriptions."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_json,
    format_one_line,
    print_line,
    print_list,
    print_result,
)
from warrener_services.cli.options import CountOption, JsonOption, ProjectOption, open_client, parse_json_argument

_EPILOG = """
[bold]Examples[/bold]
  warrener events ingest granules '{"id": 7, "day": "2026-03-01"}'
  warrener events ingest granules < events.jsonl
  warrener events signal paid '{"sum": 12}' --key order-7

The last example wakes the tasks that have awaits: {event: paid, key: order-7}.
"""
_MAX_BATCH_EVENTS = 500
_MAX_BATCH_CHARS = 100_000
_MAX_LINE_BYTES = 1024 * 1024
_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener events signal paid --key order-7
  warrener events ingest granules < events.jsonl
  warrener events history trigger/maps    # which announcements started a run
  warrener events replay source/granules

Sources and subscriptions are defined with `warrener admin apply`, and listed with `warrener admin get`.
"""
_ConsumerArgument = Annotated[str, typer.Argument(metavar="KIND/NAME", help="source/NAME or trigger/WORKFLOW.")]
_OffsetsArgument = Annotated[list[int] | None, typer.Argument(metavar="OFFSET", help="Default: all dead letters.")]
_SubscriptionArgument = Annotated[str, typer.Argument(metavar="NAME", help="The subscription's name.")]


events_group = create_group("Send, inspect and replay events.", _GROUP_EPILOG, has_default=False)


@events_group.command(epilog=_EPILOG)
def signal(
    name: Annotated[str, typer.Argument(metavar="EVENT", help="The event name that tasks wait for.")],
    event: Annotated[str, typer.Argument(metavar="JSON", help="The event's payload.")] = "{}",
    *,
    key: Annotated[str | None, typer.Option(help="The correlation key that tasks wait for.")] = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send an event to the tasks that wait for it.

    Tasks that start waiting later also receive the event if it is within their lookback period.
    """
    with open_client() as client:
        stored = client.signal(name, parse_json_argument(event, "the event"), key=key, project=project)
    print_result(stored, f"Stored the event {name} at offset {stored.offsets[0]}.", as_json=as_json)


@events_group.command(epilog=_EPILOG)
def ingest(
    source: Annotated[str, typer.Argument(metavar="SOURCE", help="A name from `warrener admin get sources`.")],
    events: Annotated[
        list[str] | None, typer.Argument(metavar="JSON", help="The events. Default: one per line of stdin.")
    ] = None,
    *,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send events to a source, which filters and maps them."""
    from warrener.messages.base import split_into_batches

    lines = filter(None, events or _read_stdin_lines())
    stored = 0
    option = f" --project {project}" if project else ""
    try:
        with open_client() as client:
            for batch in split_into_batches(lines, len, max_items=_MAX_BATCH_EVENTS, max_size=_MAX_BATCH_CHARS):
                stored += len(client.ingest(source, batch, project=project).offsets)
    finally:
        print_result(
            {"stored": stored},
            f"Events stored: {stored:,}."
            + f" To see their outcomes: warrener events history source/{source}{option}" * bool(stored),
            as_json=as_json,
        )


@events_group.command()
def history(
    name: _ConsumerArgument,
    *,
    outcome: Annotated[str | None, typer.Option(help="Only this outcome, e.g. dead, held or taken.")] = None,
    before: Annotated[int | None, typer.Option(help="Only events before this offset.")] = None,
    count: CountOption = 20,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the latest events of a source or trigger and their outcomes.

    Use `-n 1 --json` to see an event's full body.

    Example: warrener events history source/granules --outcome dead
    """
    with open_client() as client:
        found = client.list_history(name, project=project, outcome=outcome, before=before, limit=count)
    rows = [
        (
            str(item.offset),
            format_age(item.at),
            format_one_line(item.event, 50),
            item.outcome,
            item.run or format_one_line(item.detail, 500),
        )
        for item in found
    ]
    print_list(
        found,
        ("OFFSET", "RECEIVED", "EVENT", "OUTCOME", "RUN OR REASON"),
        rows,
        right=["OFFSET"],
        empty=f"{name} has no matching events.",
        as_json=as_json,
    )


@events_group.command()
def replay(
    name: _ConsumerArgument,
    offsets: _OffsetsArgument = None,
    *,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Process dead letters again with the current definition.

    With dead-letter/ID, this publishes a message from `warrener admin get dead-letters` again.

    Example: warrener events replay source/granules
    """
    with open_client() as client:
        done = client.replay(name, offsets=offsets or (), project=project)
    print_result(done, f"Dead letters replayed: {done.count:,}.", as_json=as_json)


@events_group.command()
def discard(
    name: _ConsumerArgument,
    offsets: _OffsetsArgument = None,
    *,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Discard the dead letters of a source or trigger.

    Example: warrener events discard source/granules 17
    """
    with open_client() as client:
        done = client.discard(name, offsets=offsets or (), project=project)
    print_result(done, f"Dead letters discarded: {done.count:,}.", as_json=as_json)


@events_group.command("read")
def read_events(
    name: _SubscriptionArgument,
    *,
    after: Annotated[int | None, typer.Option(help="Only events after this offset.")] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Keep waiting for new events.")] = False,
    project: ProjectOption = None,
) -> None:
    """Print a subscription's events in order, as JSON Lines.

    Example: warrener events read portal --follow
    """
    name = name.removeprefix("subscription/")
    with open_client() as client:
        while (page := client.poll_events(name, after=after, wait_s=10 * follow, project=project)).events or follow:
            after = page.offset
            for event in page.events:
                print_line(format_json(event))


def _read_stdin_lines() -> Iterator[str]:
    from warrener.fs.safe_io import read_lines_limited

    try:
        for line in read_lines_limited(sys.stdin.buffer, _MAX_LINE_BYTES):
            yield line.decode(errors="replace").strip()
    except OSError as error:
        raise InvalidRequestError(f"stdin: cannot be read: {error.strerror}; write one event on each line") from error
