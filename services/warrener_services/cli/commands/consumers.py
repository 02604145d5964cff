"""`warrener triggers` and `warrener sources`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson, HowMany, InProject, add_group, all_pages, tell

if TYPE_CHECKING:
    from warrener.api.data import ConsumerSort, Steering

_TRIGGERS = r"""
[bold]A deployed workflow with a trigger[/bold]
  on: {datasets: \[sst/*], params: {day: "{{ partition }}"}}

[bold]Examples[/bold]
  warrener triggers history maps   # each announcement: its run, or why it has none
  warrener triggers pause maps     # it keeps its offset, and misses nothing
"""
_SOURCES = """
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
_Name = Annotated[str, typer.Argument(metavar="NAME", help="A source, or the workflow of a trigger.")]
_Offsets = Annotated[list[int] | None, typer.Argument(metavar="[OFFSET]...", help="Default: all dead letters.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    add_group(
        app,
        "triggers",
        "Show and steer the triggers of deployed workflows.",
        _TRIGGERS,
        _Consumers("trigger").commands(),
    )
    commands: dict[str, Callable[..., None]] = {**_Consumers("source").commands(), "apply": apply, "remove": remove}
    add_group(app, "sources", "Describe, show and steer the sources of events.", _SOURCES, commands)


class _Consumers:
    """The commands that triggers and sources have in common."""

    def __init__(self, sort: ConsumerSort) -> None:
        self._sort = sort

    def commands(self) -> dict[str, Callable[..., None]]:
        return {
            "list": self.overview,
            **{one.__name__: one for one in (self.history, self.pause, self.resume, self.replay, self.discard)},
        }

    def overview(self, *, project: InProject = None, as_json: AsJson = False) -> None:
        """List them, with how far they are behind and what they have decided."""
        from warrener.client.sync_client import Client
        from warrener_services.cli.formatting.terminal import ago, one_line, say, say_json, show_table

        with Client() as client:
            found = all_pages(
                lambda after: client.consumers(self._sort, project=project, after=after), lambda one: one.name
            )
        if as_json or not found:
            say_json(found) if as_json else say(f"There is no {self._sort}; see `warrener {self._sort}s --help`.")
            return
        rows = [
            (
                one.name, f"{one.behind:,}", ", ".join(f"{number:,} {word}" for word, number in one.counts.items()),
                f"paused {ago(one.paused_at)}" if one.paused_at else one_line(one.blocked) or "active",
            )
            for one in found
        ]  # fmt: skip
        show_table((self._sort.upper(), "BEHIND", "EVENTS", "STATE"), rows, right=["BEHIND"])

    def history(
        self,
        name: _Name,
        *,
        outcome: Annotated[str | None, typer.Option(help="Only these, such as dead, held or taken.")] = None,
        before: Annotated[int | None, typer.Option(help="Only those before this offset.")] = None,
        count: HowMany = 20,
        project: InProject = None,
        as_json: AsJson = False,
    ) -> None:
        """Show what became of the latest events; `-n 1 --json` has a whole body."""
        from warrener.client.sync_client import Client
        from warrener_services.cli.formatting.terminal import ago, one_line, say, say_json, show_table

        with Client() as client:
            found = client.uptakes(self._sort, name, project=project, outcome=outcome, before=before, limit=count)
        if as_json or not found:
            say_json(found) if as_json else say(f"{name} has no such events.")
            return
        rows = [
            (str(one.offset), ago(one.at), one_line(one.event, 50), one.outcome, one.run or one_line(one.detail, 500))
            for one in found
        ]
        show_table(("OFFSET", "CAME", "EVENT", "OUTCOME", "RUN, OR WHY"), rows, right=["OFFSET"])

    def pause(self, name: _Name, *, project: InProject = None, as_json: AsJson = False) -> None:
        """Let its events wait; it keeps its offset."""
        self._steer(name, "pause", None, project, "{name} is paused; its events wait.", as_json=as_json)

    def resume(self, name: _Name, *, project: InProject = None, as_json: AsJson = False) -> None:
        """Go on behind its offset."""
        self._steer(name, "resume", None, project, "{name} goes on.", as_json=as_json)

    def replay(
        self, name: _Name, offsets: _Offsets = None, *, project: InProject = None, as_json: AsJson = False
    ) -> None:
        """Take dead letters again, by the present rule."""
        self._steer(
            name, "replay", offsets, project, "Dead letters that {name} takes again: {number:,}.", as_json=as_json
        )

    def discard(
        self, name: _Name, offsets: _Offsets = None, *, project: InProject = None, as_json: AsJson = False
    ) -> None:
        """Give dead letters up."""
        self._steer(
            name, "discard", offsets, project, "Dead letters that {name} has dropped: {number:,}.", as_json=as_json
        )

    def _steer(
        self,
        name: str,
        what: Steering,
        offsets: Sequence[int] | None,
        project: str | None,
        says: str,
        *,
        as_json: AsJson = False,
    ) -> None:
        from warrener.client.sync_client import Client

        with Client() as client:
            done = client.steer_consumer(self._sort, name, what, offsets=offsets or (), project=project)
        tell(done, says.format(name=name, number=done.number), as_json=as_json)


def apply(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Sources (YAML).")],
    *,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")] = False,
    as_json: AsJson = False,
) -> None:
    """Let the sources of a file hold; others stay as they are."""
    from warrener.client.sync_client import Client
    from warrener.workflow.loader import read_admin_file
    from warrener.workflow.spec.triggers import checked_sources
    from warrener_services.cli.formatting.terminal import say_aside

    with Client() as client:
        applied = client.apply_sources(read_admin_file(file, checked_sources), dry_run=dry_run)
    for warning in applied.warnings:
        say_aside(f"warning: {warning}")
    end = "Nothing was changed." if dry_run or not applied.changes else "The sources hold."
    tell(applied, "\n".join([*applied.changes, end]), as_json=as_json)


def remove(name: _Name, *, as_json: AsJson = False) -> None:
    """Remove a source that has decided on all of its events."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.remove_source(name)
    tell(done, f"{name} is removed.", as_json=as_json)
