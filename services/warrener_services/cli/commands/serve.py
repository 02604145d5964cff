"""Commands that start services or prepare for them: `warrener up`, `warrener serve` and `warrener admin keys`."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.groups import CommandGroups
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.config.settings import Settings


class Service(StrEnum):
    """The services that `warrener serve` runs. Except for `WORKER`, each member is named after its package."""

    SCHEDULER = "scheduler"
    ENV_SETUP = "env_setup"
    DATA_STAGING = "data_staging"
    JOB_SUBMISSION = "job_submission"
    GOSSIP = "gossip"
    GATEWAY = "gateway"
    AGENT = "agent"
    WORKER = "worker"
    AUTOSCALER = "autoscaler"
    EXTERNAL = "external"


_UP_EPILOG = """
[bold]Examples[/bold]
  warrener up
  warrener up --app images --slots 4     # with the functions in images.py
  warrener up --state /tmp/try-it        # keep all state in this directory

A module for --app defines worker = warrener.Worker("images"), and decorates its functions with @worker.function.
"""
_SERVE_EPILOG = """
[bold]Examples[/bold]
  export WARRENER_BROKER=amqp://user:password@host/vhost
  export WARRENER_STORE=postgresql://user@host/warrener
  warrener serve scheduler
  WARRENER_SITE=cluster-a WARRENER_SLOTS=32 warrener serve job_submission
  WARRENER_SLOTS=16 warrener serve worker --kinds env:1-4,stage,job:2
  WARRENER_AUTOSCALER=autoscaler.yaml warrener serve autoscaler
  WARRENER_EXTERNAL_SYSTEMS=external.yaml warrener serve external

`worker` runs several kinds of task in one process, and moves slots to the kind with a backlog. For example, `job:2-8` \
gives jobs between 2 and 8 slots.

Start any number of each service, in any order. SIGTERM or Ctrl-C stops a service gracefully, and a second signal \
stops it immediately.
"""
_KEYS_EPILOG = """
[bold]Example[/bold]
  warrener admin keys /etc/warrener/keys

Existing keys are kept. Set WARRENER_KEYS to this directory. Schedulers need all the keys. Worker hosts need only \
dispatch.pub, plus gossip.key if they run a Serf agent. Clients that submit through the broker need only submit.key.
"""


def register(groups: CommandGroups) -> None:
    """Add this module's commands to the CLI."""
    groups.root.command(epilog=_UP_EPILOG)(up)
    groups.root.command(epilog=_SERVE_EPILOG)(serve)
    groups.admin.command(epilog=_KEYS_EPILOG)(keys)


def up(
    *,
    app: Annotated[
        list[str] | None,
        typer.Option("--app", metavar="MODULE[:WORKER]", help="Also serve the Python functions of this module."),
    ] = None,
    slots: Annotated[int | None, typer.Option(min=1, help="The number of concurrent tasks of each kind.")] = None,
    state: Annotated[
        Path | None, typer.Option(file_okay=False, help="The state directory. Default: WARRENER_STATE.")
    ] = None,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="Show the services' logs.")] = False,
) -> None:
    """Start all services on this machine, in one process."""
    from warrener_services.cli.launch.up import run_all_in_one

    raise typer.Exit(run_all_in_one(app or [], slots=slots, state=state, verbose=verbose))


def serve(
    service: Annotated[Service, typer.Argument(help="The service to run.")],
    *,
    kinds: Annotated[
        str | None, typer.Option(metavar="KINDS", help="For `worker`: the task kinds. Default: env,stage,job.")
    ] = None,
    app: Annotated[
        list[str] | None,
        typer.Option("--app", metavar="MODULE[:WORKER]", help="For `worker`: also serve this module's functions."),
    ] = None,
    rebalance_interval: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help="For `worker`: the minimum time between slot moves. Default: 3s."),
    ] = None,
) -> None:
    """Run one service of a cluster (needs RabbitMQ and a database)."""
    from importlib import import_module

    from warrener.config.settings import Settings
    from warrener.core.errors import InvalidSettingsError
    from warrener.runtime.service import run_service

    settings = Settings.read()
    if settings.broker.startswith("memory:") and service is not Service.AGENT and not settings.join:
        raise InvalidSettingsError(
            "WARRENER_BROKER is not set, but separate services need a broker: "
            "set it to amqp://user:password@host/vhost, or use `warrener up` to run everything in one process"
        )
    name = f"warrener serve {service}"
    if service is Service.WORKER:
        raise typer.Exit(_serve_multi_kind_worker(kinds, app or [], rebalance_interval, settings, name))
    if kinds is not None or app or rebalance_interval is not None:
        raise InvalidSettingsError(
            f"--kinds, --app and --rebalance-interval apply only to `warrener serve worker`, not to {service}"
        )
    module = import_module(f"warrener_services.{service.name.lower()}.__main__")
    if service is Service.AGENT:
        settings = module.prepare_settings(settings)
    raise typer.Exit(run_service(module.run, name=name, settings=settings))


def _serve_multi_kind_worker(
    kinds: str | None, app: list[str], rebalance_interval: str | None, settings: Settings, name: str
) -> int:
    from warrener.core.errors import InvalidSettingsError
    from warrener.runtime.service import run_service
    from warrener.scheduling.retries import parse_duration
    from warrener.worker.multi_kind import REBALANCE_COOLDOWN
    from warrener_services.cli.launch.multi_kind_worker import DEFAULT_KINDS, create_multi_kind_worker

    try:
        interval = REBALANCE_COOLDOWN if rebalance_interval is None else parse_duration(rebalance_interval)
    except ValueError as error:
        raise InvalidSettingsError(f"--rebalance-interval: {error}") from error
    run = create_multi_kind_worker(kinds or DEFAULT_KINDS, app, interval, settings)
    return run_service(lambda _: run(), name=name, settings=settings)


def keys(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="The directory for the keys.", file_okay=False)],
    *,
    as_json: JsonOption = False,
) -> None:
    """Generate the keys for a new installation."""
    from warrener.core.errors import InvalidRequestError
    from warrener.messages.signing import create_keys
    from warrener_services.cli.formatting.terminal import print_json, print_line

    try:
        create_keys(directory)
    except OSError as error:
        raise InvalidRequestError(f"cannot create keys in {directory}: {error.strerror}") from error
    if as_json:
        print_json({"directory": str(directory), "files": dict(_KEY_FILES)})
        return
    print_line(f"The installation's keys are in {directory}:")
    for name, purpose in _KEY_FILES:
        print_line(f"  {name:<11} {purpose}")
    print_line("Keep every file except dispatch.pub secret, and back them up: lost keys cannot be recovered.")


_KEY_FILES = (
    ("submit.key", "signs submissions; for schedulers, and clients that submit through the broker"),
    ("claims.key", "signs claim tokens; for schedulers"),
    ("dispatch.key", "signs dispatches; for schedulers"),
    ("dispatch.pub", "verifies dispatches; for every worker host"),
    ("gossip.key", "encrypts gossip; for every host that runs `warrener serve agent` or sets WARRENER_AGENT"),
)
