"""`warrener deploy` and `warrener undeploy`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidWorkflow, Refused
from warrener_services.cli.options import AsJson, ForEnv, ItsProject, TheWorkflow, WithFolder

if TYPE_CHECKING:
    from warrener.api.schedules import Deployed
    from warrener.client.endpoints.code_packages import Luggage
    from warrener.fs.code_package import Pack
    from warrener.workflow.planning.definition import Definition

_EPILOG = r"""
[bold]A workflow with a schedule, nightly.yaml[/bold]
  workflow: nightly
  schedule: {cron: "30 2 * * *", zone: Europe/Berlin}
  tasks:
    greet:
      job: {argv: \[echo, "{{ run.logical_time }}"]}

[bold]Examples[/bold]
  warrener deploy nightly.yaml --dry-run
  warrener deploy workflows/*.yaml
  warrener deploy nightly.yaml --folder . --env prod
  warrener deploy git+https://example.org/lab/plots.git@4f2a9c1 nightly.yaml

Behind git+URL@COMMIT, files are those of that commit (default: workflow.yaml), and all its files are the code of jobs.

All files are checked before the first is deployed. Runs keep the version that they began with.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_EPILOG, rich_help_panel="Schedules")(deploy)
    app.command(rich_help_panel="Schedules")(undeploy)


def deploy(
    files: Annotated[list[str], typer.Argument(metavar="FILE...", help="Workflows (YAML); - reads one from stdin.")],
    *,
    owner: Annotated[str | None, typer.Option(help="The owner of their runs; default: as before, else you.")] = None,
    project: ItsProject = None,
    folder: WithFolder = None,
    env: ForEnv = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")] = False,
    as_json: AsJson = False,
) -> None:
    """Keep workflows under their names, and let their schedules fire; shows first what changes."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    definitions, pack = _with_code(files, folder, env)
    problems, found = list[str](), {}
    with Client() as client:
        for file, one in definitions.items():
            with _collected(problems, f"{file}: "):
                found[file] = client.deploy(one.definition, project=project, owner=owner, dry_run=True)
        if problems:
            raise InvalidWorkflow(problems)
        if pack is not None and not dry_run:
            client.send_pack(pack)
        for file, view in found.items():
            if not as_json:
                _show_changes(view)
            if view.changes and not dry_run:
                workflow = definitions[file].definition
                found[file] = client.deploy(workflow, project=project, owner=owner, after=view.version - 1)
            if not as_json:
                stands = "is unchanged at" if not view.changes else "would be" if dry_run else "is deployed as"
                say(f"{view.workflow} {stands} version {view.version}. {_starts(definitions[file], found[file])}")
    if as_json:
        say_json([*found.values()])


def undeploy(workflow: TheWorkflow, *, project: ItsProject = None, as_json: AsJson = False) -> None:
    """End the schedule and the backfills of a workflow; its runs go on, and its history stays."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        view = client.undeploy(workflow, project=project)
    say_json(view) if as_json else say(f"{workflow} is not deployed any more.")


def _starts(definition: Definition, view: Deployed) -> str:
    from warrener.workflow.spec.base import listed
    from warrener_services.cli.formatting.schedules import outlook

    if not (trigger := definition.definition.get("on")):
        return outlook(view)
    by_data = f"Announcements of {', '.join(listed(trigger['datasets']))} start it."
    return by_data if view.state == "unscheduled" else f"{by_data} {outlook(view)}"


def _with_code(files: Sequence[str], folder: Path | None, env: str | None) -> tuple[dict[str, Definition], Pack | None]:
    from warrener.client.endpoints.code_packages import luggage_of
    from warrener.fs.code_package import GIT

    sources: list[Path | str] = [one for one in files if one.startswith(GIT)]
    sources += [] if folder is None else [folder]
    if len(sources) > 1:
        raise Refused("code comes from one place: give one git+URL@COMMIT, or --folder")
    with luggage_of(sources[0] if sources else None, env) as luggage:
        return _read([one for one in files if not one.startswith(GIT)] or ["workflow.yaml"], luggage), luggage.pack


def _read(files: Sequence[str], luggage: Luggage) -> dict[str, Definition]:
    from warrener_services.cli.parsing import read_definition

    definitions, problems, first = {}, list[str](), dict[str, str]()
    for file in dict.fromkeys(files):
        with _collected(problems):
            one = definitions[file] = read_definition(file, lambda read: read.problems_of_every_run(), luggage)
            if first.setdefault(one.name, file) != file:
                problems.append(f"{file}: {first[one.name]} is the workflow {one.name} too; rename one of them")
    if problems:
        raise InvalidWorkflow(problems)
    return definitions


@contextmanager
def _collected(problems: list[str], place: str = "") -> Iterator[None]:
    try:
        yield
    except InvalidWorkflow as error:
        problems += [place + problem for problem in error.problems]


def _show_changes(view: Deployed) -> None:
    from warrener_services.cli.formatting.terminal import say, say_aside

    for line in view.changes:
        say(line)
    for warning in view.warnings:
        say_aside(f"warning: {view.workflow}: {warning}")
