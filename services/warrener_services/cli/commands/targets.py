"""`warrener admin targets`: check and log in to the targets on which jobs run."""

from __future__ import annotations

import signal
from contextlib import closing
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.local_settings import read_settings
from warrener_services.cli.options import (
    JsonOption,
    ProfileOption,
    parse_duration_option,
    select_profile,
)

if TYPE_CHECKING:
    from warrener.config.settings import Settings

_EPILOG = """
[bold]Define, show and pause targets[/bold]
  warrener admin apply targets.yaml
  warrener admin get target/hpc
  warrener pause target/hpc --reason "new disks"

[bold]On a worker's host, with the worker's settings[/bold]
  warrener admin targets trust
  warrener admin targets check --job

Workflows refer to the entries of the targets file: [bold]{program: gromacs, target: hpc}[/bold].
"""

targets = create_group("Check and log in to the machines and clusters that run jobs.", _EPILOG, has_default=False)


OwnTargetArgument = Annotated[
    str | None,
    typer.Argument(metavar="NAME", help="A name, or a URL as for --target. Default: the target in the settings."),
]


@targets.command("trust")
def trust(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The worker's target, a site, or HOST[:PORT].")] = "",
    *,
    fingerprint: Annotated[
        str, typer.Option(metavar="SHA256:…", help="Pin the key without asking if it has this fingerprint.")
    ] = "",
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show an SSH host's key, and pin it for this worker once you confirm it.

    Example: warrener admin targets trust login.example.org
    """
    from warrener_services.cli.host_keys import verify_and_pin_host_key

    verify_and_pin_host_key(_load_target_settings(None, profile), name, fingerprint, as_json=as_json)


@targets.command("login")
def login(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The worker's target, a site, or USER@HOST:PORT.")] = "",
    *,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Log in to an SSH host with a password or second factor, and keep the connection open for workers.

    Example: warrener admin targets login hpc
    """
    from warrener_services.cli.host_keys import log_in

    log_in(_load_target_settings(None, profile), name, as_json=as_json)


@targets.command("check")
def check(
    name: OwnTargetArgument = None,
    *,
    job: Annotated[bool, typer.Option("--job", help="Also run a short test job.")] = False,
    wait: Annotated[str, typer.Option(metavar="DURATION", help="How long the test job may stay queued.")] = "10m",
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Test a target with its worker's settings.

    This checks the login, directory, batch system, options, programs and access to other sites.
    With the setting `on`, it does so on that host.

    Example: warrener admin targets check --job
    """
    from warrener.client.remote.locations import find_location
    from warrener.client.remote.session import RemoteServerSession
    from warrener.config.config_file import load_configuration
    from warrener_services.cli.doctor.runner import report_findings
    from warrener_services.cli.doctor.targets import check_target
    from warrener_services.cli.launch.target_workers import apply_worker_name

    within_s = parse_duration_option("--wait", wait).total_seconds()
    configuration = load_configuration(None, profile)
    location = find_location(configuration, None)
    if location is not None and location.host:
        given = [argument for argument in (name, job and "--job", as_json and "--json") if argument]
        with closing(RemoteServerSession(location, configuration)) as remote:
            remote.send_settings()
            raise typer.Exit(remote.run_on_host("admin", "targets", "check", "--wait", wait, *given, with_target=True))
    for number in (signal.SIGHUP, signal.SIGTERM):  # Treat these like Ctrl-C, which cancels the test job.
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    settings = apply_worker_name(_load_target_settings(name, profile), is_own="://" in (name or ""))
    found = check_target(settings, job_timeout_s=within_s if job else None)
    raise typer.Exit(1 if report_findings(found, as_json=as_json) else 0)


def _load_target_settings(name: str | None, profile: str | None) -> Settings:
    """Return this host's settings, with the target `name` if that is a URL, a batch system or `kubernetes`.

    Raises:
        InvalidRequestError: If `name` is the name of a target other than the configured one.
    """
    from warrener.config.settings import Settings
    from warrener.config.target_address import is_batch_system
    from warrener.formats.validation_messages import format_name
    from warrener.local.embedded import apply_target_flags
    from warrener.model.task_queues import LOCAL_TARGET
    from warrener.runtime.logs import configure_logs

    configure_logs("error")
    select_profile(profile)
    settings = read_settings(Settings)
    is_type = name == "kubernetes" or is_batch_system(name or LOCAL_TARGET)
    if "://" in (name or "") or (is_type and not settings.target_name):
        return apply_target_flags(settings, name)
    own = settings.target_name or LOCAL_TARGET
    if name not in (None, own):
        raise InvalidRequestError(
            f"the current settings are for the target {own}, not {format_name(name or '')}; run this on the "
            "host of that target's worker, with its WARRENER_TARGET_NAME and WARRENER_TARGET"
        )
    return settings
