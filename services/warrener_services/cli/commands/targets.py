"""`warrener targets`: the targets of the deployment and their programs, as admins describe them."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.commands.clean import Age, DryRun, Free, Most, Yes, clean_site, read_keeping
from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from collections.abc import Mapping

    from warrener.config.settings import Settings
    from warrener.core.json_utils import Json
    from warrener.workflow.targets_config import Described

_EPILOG = """\
[bold]Examples[/bold]
  warrener targets list
  warrener targets show hpc
  warrener targets apply targets.yaml --dry-run     # what would change
  warrener targets apply targets.yaml
  warrener targets pause hpc --reason "new disks"

On the host of a worker, and with its settings:
  warrener targets trust                            # compare the key of its SSH host, and pin it
  warrener targets check --job                      # try the target, up to a real job
  warrener targets clean --dry-run

Workflows name what the file describes: [bold]job: {program: gromacs, target: hpc}[/bold].
"""

targets = typer.Typer(
    help="Describe the places where jobs run, and their programs.",
    epilog=_EPILOG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)


TheTarget = Annotated[str, typer.Argument(metavar="NAME", help="A target, or `here` for jobs that name none.")]
OwnTarget = Annotated[
    str | None, typer.Argument(metavar="[NAME]", help="The target of this worker's settings; may be left out.")
]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(targets, name="targets", rich_help_panel="Programs")


@targets.command("apply")
def apply(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The targets file (YAML).")],
    *,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")] = False,
    as_json: AsJson = False,
) -> None:
    """Let a targets file hold, in place of the present one; names every problem with its line."""
    from warrener.client.sync_client import Client
    from warrener.workflow.loader import read_admin_file
    from warrener.workflow.targets_config import read_described
    from warrener_services.cli.admin_files import apply_file

    wanted = read_admin_file(file, read_described)
    with Client() as client:
        apply_file(wanted, client.targets(), None if dry_run else client.apply_targets, as_json=as_json)


@targets.command("list")
def list_targets(*, as_json: AsJson = False) -> None:
    """List the targets, with what a job may have there."""
    from warrener.client.sync_client import Client
    from warrener.workflow.targets_config import read_described
    from warrener_services.cli.formatting.terminal import ago, say, say_aside, say_json, show_table

    with Client() as client:
        found = client.targets()
    described = read_described(found.file)
    if as_json:
        say_json(found)
        return
    if not described:
        say("No targets are described, so jobs may name any. `warrener targets apply` describes them.")
    else:
        rows = [(name, _most(found.file, name), _options(described, name), _programs(described, name))
                for name in _names(described)]  # fmt: skip
        show_table(("TARGET", "AT MOST", "OPTIONS", "PROGRAMS"), rows)
        say_aside(f"version {found.version}, by {found.by} {ago(found.at)}")
    for name in (name for name, target in described.targets.items() if target.accounts):
        say(f"{name} has an account for each owner; `warrener targets show {name}` lists them")
    for name, why in found.paused.items():
        say(f"{name} is paused {why}")


@targets.command("show")
def show(
    name: TheTarget,
    *,
    as_json: AsJson = False,
) -> None:
    """Show what the file says of a target, and of its programs."""
    import yaml

    from warrener.client.sync_client import Client
    from warrener.core.errors import NotFound
    from warrener.core.validation import meant, printable
    from warrener.workflow.targets_config import read_described
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        file = client.targets().file
    names = _names(read_described(file))
    if name not in names:
        raise NotFound(f"no target {printable(name)!r} is described{meant(name, names)}")
    programs = {program: places[name] for program, places in file.get("programs", {}).items() if name in places}
    said = {"target": name, **file.get("targets", {}).get(name, {}), "programs": programs}
    if as_json:
        say_json(said)
    else:
        say(yaml.safe_dump(said, sort_keys=False, allow_unicode=True).rstrip())


@targets.command("pause")
def pause(
    name: TheTarget,
    *,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: AsJson = False,
) -> None:
    """Let no more jobs go to a target; running ones go on to their end."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.pause_target(name, reason=reason)
    if as_json:
        say_json(done)
    else:
        say(f"Target {name} gets no more jobs. `warrener targets resume {name}` ends that.")


@targets.command("resume")
def resume(name: TheTarget, *, as_json: AsJson = False) -> None:
    """Let jobs go to a paused target again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.resume_target(name)
    if as_json:
        say_json(done)
    else:
        say(f"Target {name} gets jobs again.")


@targets.command("trust")
def trust(
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="Its target, another site, or any HOST[:PORT].")] = "",
    *,
    fingerprint: Annotated[str, typer.Option(metavar="SHA256:…", help="Pin it if it is this one; do not ask.")] = "",
    as_json: AsJson = False,
) -> None:
    """Show the key of an SSH host, and pin it for this worker once you have compared it."""
    from warrener_services.cli.host_keys import compare_and_pin

    compare_and_pin(_settings_of(None), name, fingerprint, as_json=as_json)


@targets.command("check")
def check(
    name: OwnTarget = None,
    *,
    job: Annotated[bool, typer.Option("--job", help="Run a short job there, too.")] = False,
    wait: Annotated[str, typer.Option(metavar="TIME", help="How long that job may wait in a queue.")] = "10m",
    as_json: AsJson = False,
) -> None:
    """Try a target with its worker's settings: login, folder, batch system, options, programs and other sites."""
    from warrener.core.errors import Refused
    from warrener.scheduling.retries import read_duration
    from warrener_services.cli.doctor.runner import report
    from warrener_services.cli.doctor.targets import checks as looks

    try:
        within_s = read_duration(wait).total_seconds()
    except ValueError as error:
        raise Refused(f"--wait: {error}") from None
    for number in (signal.SIGHUP, signal.SIGTERM):  # like Ctrl-C, so that the job is taken back
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    found = looks.check(_settings_of(name), job_within_s=within_s if job else None)
    raise typer.Exit(1 if report(found, as_json=as_json) else 0)


@targets.command("clean")
def clean(
    name: OwnTarget = None, *, older_than: Age = None, keep_free: Free = None, most: Most = None,
    dry_run: DryRun = False, as_json: AsJson = False, yes: Yes = False,
) -> None:  # fmt: skip
    """Remove folders of finished runs, and cached files, from a target, with its worker's settings."""
    keeping = read_keeping(older_than, keep_free, most)
    clean_site(_settings_of(name), keeping, of_jobs=True, dry_run=dry_run, as_json=as_json, yes=yes)


def _settings_of(name: str | None) -> Settings:
    """Return the settings of a target's worker; raises Refused if those at hand lead to another target."""
    from warrener.config.settings import Settings
    from warrener.core.errors import Refused
    from warrener.core.task_queues import HERE
    from warrener.core.validation import printable
    from warrener.runtime.logs import configure_logs

    configure_logs("error")
    settings = Settings.read()
    if name not in (None, own := settings.target or HERE):
        raise Refused(
            f"these settings lead to the target {own}, and only a worker of {printable(name or '')} knows the way"
            " there: run this on its host, with its WARRENER_TARGET, WARRENER_JOBS_AT and WARRENER_BATCH_SYSTEM"
        )
    return settings


def _names(described: Described) -> list[str]:
    """Return the targets, and `here` if a program is there."""
    return list(dict.fromkeys([*described.targets, *(one for places in described.programs.values() for one in places)]))


def _most(file: Mapping[str, Json], name: str) -> str:
    largest = file.get("targets", {}).get(name, {}).get("largest", {})
    return ", ".join(f"{what} {most}" for what, most in largest.items())


def _options(described: Described, name: str) -> str:
    target = described.target(name)
    return "; ".join(f"{option} {', '.join(values)}" for option, values in (target.options if target else {}).items())


def _programs(described: Described, name: str) -> str:
    return ", ".join(program for program, places in described.programs.items() if name in places)
