"""`warrener triggers` and `warrener sources`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import (
    CountOption,
    JsonOption,
    ProjectOption,
    add_command_group,
    fetch_all_pages,
    print_result,
)

if TYPE_CHECKING:
    from warrener.api.data import ConsumerAction, ConsumerType

_TRIGGERS_EPILOG = r"""
[bold]A deployed workflow with a trigger[/bold]
  on: {datasets: \[sst/*], params: {day: "{{ partition }}"}}

[bold]Examples[/bold]
  warrener triggers history maps   # each announcement: its run, or why it has none
  warrener triggers pause maps     # it keeps its offset, and misses nothing
"""
_SOURCES_EPILOG = """
[bold]sources.yaml[/bold]
  sources:
    granules:
      filter: event.size > 0
      key: event.id
      map: {announce: "sst/{{ event.day }}"}

[bold]Examples[/bold]
  warrener sources apply sources.yaml
  warrener sources history granules --outcome dead
  warrener sources replay granules
"""
_ConsumerArgument = Annotated[str, typer.Argument(metavar="NAME", help="A source, or the workflow of a trigger.")]
_OffsetsArgument = Annotated[list[int] | None, typer.Argument(metavar="[OFFSET]...", help="Default: all dead letters.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    add_command_group(
        app,
        "triggers",
        "Show and steer the triggers of deployed workflows.",
        _TRIGGERS_EPILOG,
        _ConsumerCommands("trigger").get_commands(),
    )
    commands: dict[str, Callable[..., None]] = {
        **_ConsumerCommands("source").get_commands(),
        "apply": apply,
        "remove": remove,
    }
    add_command_group(app, "sources", "Describe, show and steer the sources of events.", _SOURCES_EPILOG, commands)


class _ConsumerCommands:
    """The commands that triggers and sources have in common."""

    def __init__(self, consumer_type: ConsumerType) -> None:
        self._consumer_type = consumer_type

    def get_commands(self) -> dict[str, Callable[..., None]]:
        return {
            "list": self.overview,
            **{item.__name__: item for item in (self.history, self.pause, self.resume, self.replay, self.discard)},
        }

    def overview(self, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
        """List them, with how far they are behind and what they have decided."""
        from warrener.client.sync_client import Client
        from warrener_services.cli.formatting.terminal import (
            format_age,
            format_one_line,
            print_json,
            print_line,
            print_table,
        )

        with Client() as client:
            found = fetch_all_pages(
                lambda after: client.list_consumers(self._consumer_type, project=project, after=after),
                lambda item: item.name,
            )
        if as_json or not found:
            print_json(found) if as_json else print_line(
                f"There is no {self._consumer_type}; see `warrener {self._consumer_type}s --help`."
            )
            return
        rows = [
            (
                item.name,
                f"{item.behind:,}",
                ", ".join(f"{number:,} {outcome_name}" for outcome_name, number in item.counts.items()),
                f"paused {format_age(item.paused_at)}" if item.paused_at else format_one_line(item.blocked) or "active",
            )
            for item in found
        ]
        print_table((self._consumer_type.upper(), "BEHIND", "EVENTS", "STATE"), rows, right=["BEHIND"])

    def history(
        self,
        name: _ConsumerArgument,
        *,
        outcome: Annotated[str | None, typer.Option(help="Only these, such as dead, held or taken.")] = None,
        before: Annotated[int | None, typer.Option(help="Only those before this offset.")] = None,
        count: CountOption = 20,
        project: ProjectOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Show what became of the latest events; `-n 1 --json` has a whole body."""
        from warrener.client.sync_client import Client
        from warrener_services.cli.formatting.terminal import (
            format_age,
            format_one_line,
            print_json,
            print_line,
            print_table,
        )

        with Client() as client:
            found = client.list_deliveries(
                self._consumer_type, name, project=project, outcome=outcome, before=before, limit=count
            )
        if as_json or not found:
            print_json(found) if as_json else print_line(f"{name} has no such events.")
            return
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
        print_table(("OFFSET", "CAME", "EVENT", "OUTCOME", "RUN, OR WHY"), rows, right=["OFFSET"])

    def pause(self, name: _ConsumerArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
        """Let its events wait; it keeps its offset."""
        self._send_action(name, "pause", None, project, "{name} is paused; its events wait.", as_json=as_json)

    def resume(self, name: _ConsumerArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
        """Go on behind its offset."""
        self._send_action(name, "resume", None, project, "{name} goes on.", as_json=as_json)

    def replay(
        self,
        name: _ConsumerArgument,
        offsets: _OffsetsArgument = None,
        *,
        project: ProjectOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Take dead letters again, by the present rule."""
        self._send_action(
            name, "replay", offsets, project, "Dead letters that {name} takes again: {number:,}.", as_json=as_json
        )

    def discard(
        self,
        name: _ConsumerArgument,
        offsets: _OffsetsArgument = None,
        *,
        project: ProjectOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Give dead letters up."""
        self._send_action(
            name, "discard", offsets, project, "Dead letters that {name} has dropped: {number:,}.", as_json=as_json
        )

    def _send_action(
        self,
        name: str,
        what: ConsumerAction,
        offsets: Sequence[int] | None,
        project: str | None,
        says: str,
        *,
        as_json: JsonOption = False,
    ) -> None:
        from warrener.client.sync_client import Client

        with Client() as client:
            if what in ("pause", "resume"):
                set_paused = client.pause_consumer if what == "pause" else client.resume_consumer
                done = set_paused(self._consumer_type, name, project=project)
            else:
                send = client.replay_deliveries if what == "replay" else client.discard_deliveries
                done = send(self._consumer_type, name, offsets=offsets or (), project=project)
        print_result(done, says.format(name=name, number=done.number), as_json=as_json)


def apply(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Sources (YAML).")],
    *,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Let the sources of a file hold; others stay as they are."""
    from warrener.client.sync_client import Client
    from warrener.workflow.loader import load_config_file
    from warrener.workflow.spec.triggers import parse_sources
    from warrener_services.cli.formatting.terminal import print_stderr

    with Client() as client:
        applied = client.apply_sources(load_config_file(file, parse_sources), dry_run=dry_run)
    for warning in applied.warnings:
        print_stderr(f"warning: {warning}")
    end = "Nothing was changed." if dry_run or not applied.changes else "The sources hold."
    print_result(applied, "\n".join([*applied.changes, end]), as_json=as_json)


def remove(name: _ConsumerArgument, *, as_json: JsonOption = False) -> None:
    """Remove a source that has decided on all of its events."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.remove_source(name)
    print_result(done, f"{name} is removed.", as_json=as_json)
