"""`warrener up`, `warrener serve`, `warrener keys`: the programs themselves."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.config.settings import Settings

_PANEL = "Programs"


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
    AUTOSCALER = "elastic"
    EXTERNAL = "frameworks"


_UP_EPILOG = """\
[bold]Examples[/bold]
  warrener up
  warrener up --app images --slots 4     # with the functions of images.py
  warrener up --state /tmp/try-it        # leaves no trace elsewhere

A module for --app has a worker: worker = warrener.Worker("images"), and functions marked @worker.function.
"""
_SERVE_EPILOG = """\
[bold]Examples[/bold]
  export WARRENER_BROKER=amqp://user:password@host/vhost
  export WARRENER_STORE=postgresql://user@host/warrener
  warrener serve scheduler
  WARRENER_SITE=cluster-a WARRENER_SLOTS=32 warrener serve job_submission
  WARRENER_SLOTS=16 warrener serve worker --kinds env:1-4,stage,job:2
  WARRENER_ELASTIC=elastic.yaml warrener serve elastic
  WARRENER_FRAMEWORKS=frameworks.yaml warrener serve frameworks

`worker` serves several kinds in one process, whose slots move to where the backlog is; `job:2-8` bounds what jobs have.
`elastic` starts and stops workers by rules. `frameworks` hands jobs to other systems.

Start as many of each as you like, in any order. SIGTERM or Ctrl-C stops one as planned; a second one at once.
"""
_KEYS_EPILOG = """\
[bold]Example[/bold]
  warrener keys /etc/warrener/keys

Keys that are there stay; WARRENER_KEYS says where the folder is.

Schedulers need all of it, worker hosts only orders.pub (and gossip.key, with an agent of their own), clients that
submit by message only submit.key.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_UP_EPILOG, rich_help_panel=_PANEL)(up)
    app.command(epilog=_SERVE_EPILOG, rich_help_panel=_PANEL)(serve)
    app.command(epilog=_KEYS_EPILOG, rich_help_panel=_PANEL)(keys)


def up(
    *,
    app: Annotated[
        list[str] | None,
        typer.Option("--app", metavar="MODULE[:WORKER]", help="Also serve the functions of this module's workers."),
    ] = None,
    slots: Annotated[int | None, typer.Option(min=1, help="How many tasks of each kind run at a time.")] = None,
    state: Annotated[
        Path | None, typer.Option(file_okay=False, help="The folder of everything; default: WARRENER_STATE.")
    ] = None,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="Show what the programs log.")] = False,
) -> None:
    """Run everything on this machine, in one process; no server is needed."""
    from warrener_services.cli.launch.up import run_all_in_one

    raise typer.Exit(run_all_in_one(app or [], slots=slots, state=state, verbose=verbose))


def serve(
    service: Annotated[Service, typer.Argument(help="Which program to run.")],
    *,
    kinds: Annotated[
        str | None, typer.Option(metavar="KINDS", help="Of `worker`: the kinds that it serves; default: env,stage,job.")
    ] = None,
    app: Annotated[
        list[str] | None,
        typer.Option("--app", metavar="MODULE[:WORKER]", help="Of `worker`: serve the functions of this module too."),
    ] = None,
    settle: Annotated[
        str | None, typer.Option(metavar="TIME", help="Of `worker`: how far apart shifts of slots are; default: 3s.")
    ] = None,
) -> None:
    """Run one program of a fleet, over RabbitMQ and a database."""
    from importlib import import_module

    from warrener.config.settings import Settings
    from warrener.core.errors import InvalidSettingsError
    from warrener.runtime.service import run_service

    settings = Settings.read()
    if settings.broker.startswith("memory:") and service is not Service.AGENT and not settings.join:
        raise InvalidSettingsError(
            "WARRENER_BROKER is not set, and programs of a fleet meet at a broker: set it to"
            " amqp://user:password@host/vhost; `warrener up` runs everything in one process without one"
        )
    name = f"warrener serve {service}"
    if service is Service.WORKER:
        raise typer.Exit(_serve_multi_kind_worker(kinds, app or [], settle, settings, name))
    if kinds is not None or app or settle is not None:
        raise InvalidSettingsError(f"--kinds, --app and --settle are for `warrener serve worker`, not for {service}")
    module = import_module(f"warrener_services.{service.name.lower()}.__main__")
    if service is Service.AGENT:
        settings = module.prepare_settings(settings)
    raise typer.Exit(run_service(module.run, name=name, settings=settings))


def _serve_multi_kind_worker(
    kinds: str | None, app: list[str], settle: str | None, settings: Settings, name: str
) -> int:
    from warrener.core.errors import InvalidSettingsError
    from warrener.runtime.service import run_service
    from warrener.scheduling.retries import parse_duration
    from warrener.worker.multi_kind import REBALANCE_COOLDOWN
    from warrener_services.cli.launch.multi_kind_worker import DEFAULT_KINDS, create_multi_kind_worker

    try:
        interval = REBALANCE_COOLDOWN if settle is None else parse_duration(settle)
    except ValueError as error:
        raise InvalidSettingsError(f"--settle: {error}") from error
    run = create_multi_kind_worker(kinds or DEFAULT_KINDS, app, interval, settings)
    return run_service(lambda _: run(), name=name, settings=settings)


def keys(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="The folder to make them in.", file_okay=False)],
    *,
    as_json: JsonOption = False,
) -> None:
    """Make the keys of a new deployment."""
    from warrener.core.errors import InvalidRequestError
    from warrener.messages.signing import create_keys
    from warrener_services.cli.formatting.terminal import print_json, print_line

    try:
        create_keys(folder)
    except OSError as error:
        raise InvalidRequestError(f"cannot make keys in {folder}: {error.strerror}") from error
    if as_json:
        print_json({"folder": str(folder), "files": dict(_KEY_FILES)})
        return
    print_line(f"The keys of this deployment are in {folder}:")
    for name, purpose in _KEY_FILES:
        print_line(f"  {name:<11} {purpose}")
    print_line("Keep all but orders.pub secret; none of them can be made again.")


_KEY_FILES = (
    ("submit.key", "signs submissions: schedulers, and clients that submit by message"),
    ("claims.key", "proves who holds an attempt: schedulers"),
    ("orders.key", "signs orders: schedulers"),
    ("orders.pub", "checks orders: every worker host"),
    ("gossip.key", "encrypts gossip: every host with an agent of `warrener serve agent` or WARRENER_AGENT"),
)
