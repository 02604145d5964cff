"""`warrener ingest`, `signal`, `defer` and `complete`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import DATA_PANEL, JsonOption, ProjectOption, parse_json_argument, print_result

_EPILOG = """\
[bold]Examples[/bold]
  warrener ingest granules '{"id": 7, "day": "2026-03-01"}'
  warrener ingest granules < events.jsonl
  warrener signal paid '{"sum": 12}' --key order-7   # for awaits: {event: paid, key: order-7}
"""
_DEFER_EPILOG = """\
[bold]In the job of a task with defer: {timeout: 1d}[/bold]
  order-sample --token "$(warrener defer)"

[bold]Later, from anywhere[/bold]
  warrener complete TOKEN --output '{"purity": 0.98}'
  curl --json '{"output": 0.98}' GATEWAY/api/v1/callbacks/TOKEN
"""
_MAX_BATCH_EVENTS, _MAX_BATCH_CHARS = 500, 100_000
_MAX_LINE_BYTES = 1024 * 1024
_CALLBACK_MESSAGES = {
    "taken": "The answer is taken.",
    "double": "It was answered before; this answer is ignored.",
    "late": "The answer comes too late; it is kept with its task.",
}


def register(app: typer.Typer) -> None:
    """Add the commands."""
    for command, epilog in ((ingest, _EPILOG), (signal, _EPILOG), (defer, _DEFER_EPILOG), (complete, _DEFER_EPILOG)):
        app.command(epilog=epilog, rich_help_panel=DATA_PANEL)(command)


def ingest(
    source: Annotated[str, typer.Argument(metavar="SOURCE", help="A source; `warrener sources` lists them.")],
    events: Annotated[
        list[str] | None, typer.Argument(metavar="[JSON]...", help="Default: each line of stdin, as of `jq -c`.")
    ] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Store events for a source, which filters and maps them."""
    from warrener.client.sync_client import Client

    stored = 0
    try:
        with Client() as client:
            for batch in _split_into_batches(iter(events) if events else _read_stdin_lines()):
                stored += len(client.ingest(source, batch).offsets)
    finally:
        print_result(
            {"stored": stored},
            f"Events stored: {stored:,}." + f" `warrener sources history {source}` shows their fate." * bool(stored),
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


def signal(
    name: Annotated[str, typer.Argument(metavar="EVENT", help="The name that tasks await.")],
    event: Annotated[str, typer.Argument(metavar="[JSON]", help="Its content.")] = "{}",
    *,
    key: Annotated[str | None, typer.Option(help="The key that tasks await.")] = None,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Give an event to the tasks that await it, now or within their look-back."""
    from warrener.client.sync_client import Client

    with Client() as client:
        stored = client.signal(name, parse_json_argument(event, "the event"), key=key, project=project)
    print_result(stored, f"The event {name} is stored, with the offset {stored.offsets[0]}.", as_json=as_json)


def defer() -> None:
    """Within a job: leave the end of its task to an answer from outside, and print the token for that."""
    import os

    token, output = os.environ.get("WARRENER_DEFER_TOKEN"), os.environ.get("WARRENER_OUTPUT")
    if not token or not output:
        raise InvalidRequestError("this works within the job of a task that says defer: true, or defer: {timeout: 1d}")
    Path(output).write_text('{"deferred": true}', encoding="ascii")
    typer.echo(token)


def complete(
    token: Annotated[str, typer.Argument(metavar="TOKEN", help="As `warrener defer` has printed it.")],
    *,
    output: Annotated[str, typer.Option(metavar="JSON", help="The output of the task.")] = "null",
    error: Annotated[str | None, typer.Option(help="Let the try fail, with this message.")] = None,
    as_json: JsonOption = False,
) -> None:
    """End a deferred task."""
    from warrener.client.sync_client import Client

    if "/" in token:
        raise InvalidRequestError(
            "this names a task, and no token; the task's program has got that from `warrener defer`"
        )
    with Client() as client:
        response = client.complete(token, parse_json_argument(output, "--output"), error=error)
    print_result(response, _CALLBACK_MESSAGES[response.fate], as_json=as_json)
