"""`warrener data triggers` and `warrener events sources`: manage the two types of event consumer."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_list,
    print_result,
    print_stderr,
)
from warrener_services.cli.options import (
    CountOption,
    JsonOption,
    PreviewChangesOption,
    ProjectOption,
    fetch_all_pages,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.datasets_and_events import ConsumerType

_TRIGGERS_EPILOG = r"""
[bold]Declare a trigger in a deployed workflow[/bold]
  on: {datasets: \[sst/*], params: {day: "{{ partition }}"}}

[bold]Examples[/bold]
  warrener data triggers history maps   # which announcements started a run
  warrener data triggers pause maps     # queue announcements until resumed
"""
_SOURCES_EPILOG = """
[bold]Define sources in a file, such as sources.yaml[/bold]
  sources:
    granules:
      filter: event.size > 0
      key: event.id
      map: {announce: "sst/{{ event.day }}"}

[bold]Examples[/bold]
  warrener events sources apply sources.yaml
  warrener events sources history granules --outcome dead
  warrener events sources replay granules
"""
_ConsumerArgument = Annotated[str, typer.Argument(metavar="NAME", help="A source, or a trigger's workflow.")]
_OffsetsArgument = Annotated[list[int] | None, typer.Argument(metavar="OFFSET", help="Default: all dead letters.")]


class _EventConsumerCommands:
    """The CLI commands that data triggers and event sources have in common, such as `list` and `pause`.

    `command` is the command line that precedes their names, such as `warrener data triggers`.
    """

    def __init__(self, consumer_type: ConsumerType, command: str) -> None:
        self._consumer_type = consumer_type
        self._command = command

    def create_group(self, help_text: str, epilog: str) -> typer.Typer:
        """Create the CLI command group. The docstrings of the methods below are templates for the commands' help."""
        group = create_group(help_text, epilog)
        methods: dict[str, Callable[..., None]] = {
            "list": self.overview,
            "history": self.history,
            "pause": self.pause,
            "resume": self.resume,
            "replay": self.replay,
            "discard": self.discard,
        }
        for name, method in methods.items():
            text = (method.__doc__ or "").format(type=self._consumer_type, command=self._command)
            group.command(name, help=text)(method)
        return group

    def overview(self, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
        """List each {type} with its lag and its event counts.

        Example: {command} list
        """
        with open_client() as client:
            found = fetch_all_pages(
                lambda after: client.list_consumers(self._consumer_type, project=project, after=after),
                lambda item: item.name,
            )
        rows = [
            (
                item.name,
                f"{item.lag:,}",
                ", ".join(f"{number:,} {outcome_name}" for outcome_name, number in item.counts.items()),
                f"paused {format_age(item.paused_at)}" if item.paused_at else format_one_line(item.blocked) or "active",
            )
            for item in found
        ]
        print_list(
            found,
            (self._consumer_type.upper(), "LAG", "EVENTS", "STATE"),
            rows,
            right=["LAG"],
            empty=f"There are no {self._consumer_type}s. See `{self._command} --help`.",
            as_json=as_json,
        )

    def history(
        self,
        name: _ConsumerArgument,
        *,
        outcome: Annotated[str | None, typer.Option(help="Only this outcome, e.g. dead, held or taken.")] = None,
        before: Annotated[int | None, typer.Option(help="Only events before this offset.")] = None,
        count: CountOption = 20,
        project: ProjectOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Show the latest events of a {type} and their outcomes.

        Use `-n 1 --json` to see an event's full body.

        Example: {command} history NAME --outcome dead
        """
        with open_client() as client:
            found = client.list_deliveries(
                self._consumer_type, name, project=project, outcome=outcome, before=before, limit=count
            )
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

    def pause(self, name: _ConsumerArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
        """Pause a {type}. Its events are queued until it is resumed.

        Example: {command} pause NAME
        """
        with open_client() as client:
            done = client.pause_consumer(self._consumer_type, name, project=project)
        print_result(done, f"{name} is paused. New events are queued.", as_json=as_json)

    def resume(self, name: _ConsumerArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
        """Resume a {type} from where it was paused.

        Example: {command} resume NAME
        """
        with open_client() as client:
            done = client.resume_consumer(self._consumer_type, name, project=project)
        print_result(done, f"{name} is resumed.", as_json=as_json)

    def replay(
        self,
        name: _ConsumerArgument,
        offsets: _OffsetsArgument = None,
        *,
        project: ProjectOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Process dead letters again with the {type}'s current definition.

        Example: {command} replay NAME
        """
        with open_client() as client:
            done = client.replay_deliveries(self._consumer_type, name, offsets=offsets or (), project=project)
        print_result(done, f"Dead letters of {name} replayed: {done.count:,}.", as_json=as_json)

    def discard(
        self,
        name: _ConsumerArgument,
        offsets: _OffsetsArgument = None,
        *,
        project: ProjectOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Discard the dead letters of a {type}.

        Example: {command} discard NAME 17
        """
        with open_client() as client:
            done = client.discard_deliveries(self._consumer_type, name, offsets=offsets or (), project=project)
        print_result(done, f"Dead letters of {name} discarded: {done.count:,}.", as_json=as_json)


triggers = _EventConsumerCommands("trigger", "warrener data triggers").create_group(
    "Manage the triggers that start runs when new data arrives.", _TRIGGERS_EPILOG
)
sources = _EventConsumerCommands("source", "warrener events sources").create_group(
    "Manage the sources that filter and map incoming events.", _SOURCES_EPILOG
)


@sources.command()
def apply(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A YAML file that defines sources.")],
    *,
    project: ProjectOption = None,
    dry_run: PreviewChangesOption = False,
    as_json: JsonOption = False,
) -> None:
    """Create or update the sources in a file. Other sources are unchanged.

    Example: warrener events sources apply sources.yaml
    """
    from warrener.workflows.loader import load_config_file
    from warrener.workflows.spec.triggers import parse_sources

    with open_client() as client:
        applied = client.apply_sources(load_config_file(file, parse_sources), project=project, dry_run=dry_run)
    for warning in applied.warnings:
        print_stderr(f"warning: {warning}")
    end = "Nothing was changed." if dry_run or not applied.changes else "The changes were applied."
    print_result(applied, "\n".join([*applied.changes, end]), as_json=as_json)


@sources.command()
def delete(name: _ConsumerArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """Delete a source that has processed all its events.

    Example: warrener events sources delete granules
    """
    with open_client() as client:
        done = client.remove_source(name, project=project)
    print_result(done, f"Deleted source {name}.", as_json=as_json)
