"""`warrener targets`: the targets of the deployment and their programs, as admins describe them."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.commands.clean import (
    DryRunOption,
    KeepFreeOption,
    MaxSizeOption,
    OlderThanOption,
    YesOption,
    clean_site,
    parse_retention,
)
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from collections.abc import Mapping

    from warrener.config.settings import Settings
    from warrener.core.json_utils import Json
    from warrener.workflow.targets_config import TargetsConfig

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


TargetArgument = Annotated[str, typer.Argument(metavar="NAME", help="A target, or `here` for jobs that name none.")]
OwnTargetArgument = Annotated[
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
    as_json: JsonOption = False,
) -> None:
    """Let a targets file hold, in place of the present one; names every problem with its line."""
    from warrener.client.sync_client import Client
    from warrener.workflow.loader import load_config_file
    from warrener.workflow.targets_config import parse_targets_config
    from warrener_services.cli.admin_files import apply_admin_file

    desired = load_config_file(file, parse_targets_config)
    with Client() as client:
        apply_admin_file(desired, client.get_targets(), None if dry_run else client.apply_targets, as_json=as_json)


@targets.command("list")
def list_targets(*, as_json: JsonOption = False) -> None:
    """List the targets, with what a job may have there."""
    from warrener.client.sync_client import Client
    from warrener.workflow.targets_config import parse_targets_config
    from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_stderr, print_table

    with Client() as client:
        found = client.get_targets()
    targets_config = parse_targets_config(found.file)
    if as_json:
        print_json(found)
        return
    if not targets_config:
        print_line("No targets are described, so jobs may name any. `warrener targets apply` describes them.")
    else:
        rows = [
            (
                name,
                _format_maximums(found.file, name),
                _format_options(targets_config, name),
                _format_applications(targets_config, name),
            )
            for name in _list_target_names(targets_config)
        ]
        print_table(("TARGET", "AT MOST", "OPTIONS", "PROGRAMS"), rows)
        print_stderr(f"version {found.version}, by {found.by} {format_age(found.at)}")
    for name in (name for name, target in targets_config.targets.items() if target.accounts):
        print_line(f"{name} has an account for each owner; `warrener targets show {name}` lists them")
    for name, reason in found.paused.items():
        print_line(f"{name} is paused {reason}")


@targets.command("show")
def show(
    name: TargetArgument,
    *,
    as_json: JsonOption = False,
) -> None:
    """Show what the file says of a target, and of its programs."""
    import yaml

    from warrener.client.sync_client import Client
    from warrener.core.errors import NotFoundError
    from warrener.core.validation import format_name, suggest_name
    from warrener.workflow.targets_config import parse_targets_config
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        file = client.get_targets().file
    names = _list_target_names(parse_targets_config(file))
    if name not in names:
        raise NotFoundError(f"no target {format_name(name)!r} is described{suggest_name(name, names)}")
    applications = {
        application: places[name] for application, places in file.get("programs", {}).items() if name in places
    }
    description = {"target": name, **file.get("targets", {}).get(name, {}), "programs": applications}
    if as_json:
        print_json(description)
    else:
        print_line(yaml.safe_dump(description, sort_keys=False, allow_unicode=True).rstrip())


@targets.command("pause")
def pause(
    name: TargetArgument,
    *,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Let no more jobs go to a target; running ones go on to their end."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.pause_target(name, reason=reason)
    if as_json:
        print_json(done)
    else:
        print_line(f"Target {name} gets no more jobs. `warrener targets resume {name}` ends that.")


@targets.command("resume")
def resume(name: TargetArgument, *, as_json: JsonOption = False) -> None:
    """Let jobs go to a paused target again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.resume_target(name)
    if as_json:
        print_json(done)
    else:
        print_line(f"Target {name} gets jobs again.")


@targets.command("trust")
def trust(
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="Its target, another site, or any HOST[:PORT].")] = "",
    *,
    fingerprint: Annotated[str, typer.Option(metavar="SHA256:…", help="Pin it if it is this one; do not ask.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Show the key of an SSH host, and pin it for this worker once you have compared it."""
    from warrener_services.cli.host_keys import verify_and_pin_host_key

    verify_and_pin_host_key(_load_target_settings(None), name, fingerprint, as_json=as_json)


@targets.command("check")
def check(
    name: OwnTargetArgument = None,
    *,
    job: Annotated[bool, typer.Option("--job", help="Run a short job there, too.")] = False,
    wait: Annotated[str, typer.Option(metavar="TIME", help="How long that job may wait in a queue.")] = "10m",
    as_json: JsonOption = False,
) -> None:
    """Try a target with its worker's settings: login, folder, batch system, options, programs and other sites."""
    from warrener.core.errors import InvalidRequestError
    from warrener.scheduling.retries import parse_duration
    from warrener_services.cli.doctor.runner import report_findings
    from warrener_services.cli.doctor.targets import checks as looks

    try:
        within_s = parse_duration(wait).total_seconds()
    except ValueError as error:
        raise InvalidRequestError(f"--wait: {error}") from None
    for number in (signal.SIGHUP, signal.SIGTERM):  # like Ctrl-C, so that the job is taken back
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    found = looks.check_target(_load_target_settings(name), job_timeout_s=within_s if job else None)
    raise typer.Exit(1 if report_findings(found, as_json=as_json) else 0)


@targets.command("clean")
def clean(
    name: OwnTargetArgument = None,
    *,
    older_than: OlderThanOption = None,
    keep_free: KeepFreeOption = None,
    most: MaxSizeOption = None,
    dry_run: DryRunOption = False,
    as_json: JsonOption = False,
    yes: YesOption = False,
) -> None:
    """Remove folders of finished runs, and cached files, from a target, with its worker's settings."""
    retention = parse_retention(older_than, keep_free, most)
    clean_site(_load_target_settings(name), retention, on_target=True, dry_run=dry_run, as_json=as_json, yes=yes)


def _load_target_settings(name: str | None) -> Settings:
    """Return the settings of a target's worker; raises Refused if those at hand lead to another target."""
    from warrener.config.settings import Settings
    from warrener.core.errors import InvalidRequestError
    from warrener.core.task_queues import LOCAL_TARGET
    from warrener.core.validation import format_name
    from warrener.runtime.logs import configure_logs

    configure_logs("error")
    settings = Settings.read()
    if name not in (None, own := settings.target or LOCAL_TARGET):
        raise InvalidRequestError(
            f"these settings lead to the target {own}, and only a worker of {format_name(name or '')} knows the way"
            " there: run this on its host, with its WARRENER_TARGET, WARRENER_JOBS_AT and WARRENER_BATCH_SYSTEM"
        )
    return settings


def _list_target_names(targets_config: TargetsConfig) -> list[str]:
    """Return the targets, and `here` if a program is there."""
    return list(
        dict.fromkeys(
            [*targets_config.targets, *(name for places in targets_config.programs.values() for name in places)]
        )
    )


def _format_maximums(file: Mapping[str, Json], name: str) -> str:
    largest = file.get("targets", {}).get(name, {}).get("largest", {})
    return ", ".join(f"{resource} {maximum}" for resource, maximum in largest.items())


def _format_options(targets_config: TargetsConfig, name: str) -> str:
    target = targets_config.get_target(name)
    return "; ".join(f"{option} {', '.join(values)}" for option, values in (target.options if target else {}).items())


def _format_applications(targets_config: TargetsConfig, name: str) -> str:
    return ", ".join(application for application, places in targets_config.programs.items() if name in places)
