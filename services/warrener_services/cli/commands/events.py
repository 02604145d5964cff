"""Commands for external input: `warrener events ingest` and `signal`, and `warrener tasks defer` and `complete`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.formatting.terminal import print_result
from warrener_services.cli.groups import command, create_group
from warrener_services.cli.options import JsonOption, ProjectOption, open_client, parse_json_argument

_EPILOG = """
[bold]Examples[/bold]
  warrener events ingest granules '{"id": 7, "day": "2026-03-01"}'
  warrener events ingest granules < events.jsonl
  warrener events signal paid '{"sum": 12}' --key order-7

The last example wakes the tasks that have awaits: {event: paid, key: order-7}.
"""
_DEFER_EPILOG = """
[bold]In the job of a task that has defer: {timeout: 1d}[/bold]
  order-sample --token "$(warrener tasks defer)"

[bold]Later, from any machine[/bold]
  warrener tasks complete TOKEN --output '{"purity": 0.98}'
  curl --json '{"output": 0.98}' GATEWAY/api/v1/callbacks/TOKEN
"""
_MAX_BATCH_EVENTS, _MAX_BATCH_CHARS = 500, 100_000
_MAX_LINE_BYTES = 1024 * 1024
_CALLBACK_MESSAGES = {
    "accepted": "The result was accepted.",
    "duplicate": "A result was already submitted, so this one was ignored.",
    "late": "The result arrived too late. It was recorded with the task, but not applied.",
}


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
    as_json: JsonOption = False,
) -> None:
    """Send events to a source, which filters and maps them."""
    stored = 0
    try:
        with open_client() as client:
            for batch in _split_into_batches(iter(events) if events else _read_stdin_lines()):
                stored += len(client.ingest(source, batch).offsets)
    finally:
        print_result(
            {"stored": stored},
            f"Events stored: {stored:,}."
            + f" To see their outcomes: warrener events sources history {source}" * bool(stored),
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


@command(_DEFER_EPILOG)
def defer() -> None:
    """Defer the current task from inside its job, and print a callback token.

    The task stays open until an external system completes it with the token.
    """
    token, output = os.environ.get("WARRENER_DEFER_TOKEN"), os.environ.get("WARRENER_OUTPUT")
    if not token or not output:
        raise InvalidRequestError(
            "this command works only inside the job of a task that has defer: true or defer: {timeout: 1d}"
        )
    Path(output).write_text('{"deferred": true}', encoding="ascii")
    typer.echo(token)


@command(_DEFER_EPILOG)
def complete(
    token: Annotated[str, typer.Argument(metavar="TOKEN", help="The token from `warrener tasks defer`.")],
    *,
    output: Annotated[str, typer.Option(metavar="JSON", help="The output of the task.")] = "null",
    error: Annotated[str | None, typer.Option(help="Fail the attempt with this message.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Complete a deferred task with its callback token."""
    if "/" in token:
        raise InvalidRequestError(
            "expected a token, not a task name; the task's job gets the token from `warrener tasks defer`"
        )
    with open_client() as client:
        response = client.complete(token, parse_json_argument(output, "--output"), error=error)
    print_result(response, _CALLBACK_MESSAGES[response.result], as_json=as_json)
