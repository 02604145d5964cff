"""`warrener admin audit`: list the requests that changed something, or tried to."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_list, print_stderr
from warrener_services.cli.options import JsonOption, open_client, parse_past_time

_EPILOG = """
[bold]Examples[/bold]
  warrener admin audit --user ada
  warrener admin audit --rejected --since 24h
  warrener admin audit --project genomics --search /members/
"""


@command(_EPILOG)
def audit(
    *,
    project: Annotated[
        str | None, typer.Option(metavar="NAME", help="Only the requests that concern this project.")
    ] = None,
    user: Annotated[str | None, typer.Option(metavar="NAME", help="Only the requests of this user.")] = None,
    search: Annotated[
        str | None, typer.Option(metavar="TEXT", help="Only requests that mention this text, such as a run's ID.")
    ] = None,
    rejected: Annotated[bool, typer.Option("--rejected", help="Only requests that were rejected or failed.")] = False,
    since: Annotated[str | None, typer.Option(metavar="TIME", help="Only requests since this time.")] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="Only requests before this time.")] = None,
    before: Annotated[int | None, typer.Option(metavar="ID", min=1, help="Only events with a lower ID.")] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="The maximum number of events.")] = 50,
    as_json: JsonOption = False,
) -> None:
    """Show who changed what, or tried to, newest first."""
    begin = parse_past_time("--since", since)
    end = parse_past_time("--until", until)
    with open_client() as client:
        found = client.get(
            "audit-events",
            project=project,
            user=user,
            search=search,
            rejected_only=rejected,
            since=begin,
            until=end,
            before=before,
            limit=limit,
        )
    rows = [
        (
            f"{event.at.astimezone():%Y-%m-%d %H:%M:%S}",
            event.user or f"({event.address or 'anonymous'})",
            event.project,
            str(event.status),
            f"{event.format_request()} {event.format_detail()}".strip(),
        )
        for event in found
    ]
    headings = ("TIME", "USER", "PROJECT", "STATUS", "REQUEST")
    print_list(found, headings, rows, empty="No audit events match.", as_json=as_json)
    if len(found) == limit and not as_json:
        print_stderr(f"For older events, add --before {found[-1].id}")
