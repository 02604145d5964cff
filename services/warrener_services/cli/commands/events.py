"""`warrener events`, with the commands `signal` and `ingest`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import print_result
from warrener_services.cli.options import JsonOption, ProjectOption, open_client, parse_json_argument

_EPILOG = """
[bold]Examples[/bold]
  warrener events ingest granules '{"id": 7, "day": "2026-03-01"}'
  warrener events ingest granules < events.jsonl
  warrener events signal paid '{"sum": 12}' --key order-7

The last example wakes the tasks that have awaits: {event: paid, key: order-7}.
"""
_MAX_BATCH_EVENTS, _MAX_BATCH_CHARS = 500, 100_000
_MAX_LINE_BYTES = 1024 * 1024
_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener events signal paid --key order-7
  warrener events ingest granules < events.jsonl
"""

events_group = create_group(
    "Send events, and manage event sources and subscriptions.", _GROUP_EPILOG, has_default=False
)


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
    source: Annotated[str, typer.Argument(metavar="SOURCE", help="A name from `warrener events sources`.")],
    events: Annotated[
        list[str] | None, typer.Argument(metavar="JSON", help="The events. Default: one per line of stdin.")
    ] = None,
    *,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send events to a source, which filters and maps them."""
    stored, option = 0, f" --project {project}" if project else ""
    try:
        with open_client() as client:
            for batch in _split_into_batches(iter(events) if events else _read_stdin_lines()):
                stored += len(client.ingest(source, batch, project=project).offsets)
    finally:
        print_result(
            {"stored": stored},
            f"Events stored: {stored:,}."
            + f" To see their outcomes: warrener events sources history {source}{option}" * bool(stored),
            as_json=as_json,
        )


def _read_stdin_lines() -> Iterator[str]:
    from warrener.fs.safe_io import read_lines_limited

    try:
        for line in read_lines_limited(sys.stdin.buffer, _MAX_LINE_BYTES):
            yield line.decode(errors="replace").strip()
    except OSError as error:
        raise InvalidRequestError(f"stdin: cannot be read: {error.strerror}; write one event on each line") from error


def _split_into_batches(lines: Iterator[str]) -> Iterator[list[str]]:
    batch, size = list[str](), 0
    for line in filter(None, lines):
        batch.append(line)
        if (size := size + len(line)) >= _MAX_BATCH_CHARS or len(batch) == _MAX_BATCH_EVENTS:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
