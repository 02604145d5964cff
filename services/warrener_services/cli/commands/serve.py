"""`warrener up` and `warrener serve`, which start services, and `warrener down`."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NoReturn

import typer

from warrener.core.errors import ConflictError, InvalidSettingsError
from warrener.core.gc_tuning import begin_service_imports, end_service_imports
from warrener_services.cli.command_groups import command, create_group
from warrener_services.cli.formatting.terminal import print_line
from warrener_services.cli.options import BatchOptionsOption, PilotsOption, ProfileOption, TargetOption, select_profile

if TYPE_CHECKING:
    from warrener.config.settings import Settings


_DJANGO_APP = "warrener_plugins.django.worker"
_UP_EPILOG = """
[bold]Examples[/bold]
  warrener up
  warrener up --app images --slots 4     # with the functions in images.py
  warrener up --django                   # with the tasks of a Django site
  warrener up --state /tmp/try-it        # keep all state in this directory

A module for --app decorates its functions with @task(worker="images").
"""
_DOWN_EPILOG = """
[bold]Examples[/bold]
  warrener down
  warrener down --all    the idle servers of all your projects

A server that a command has started also exits by itself when it is idle. See the setting idle_timeout.
"""
_SERVE_EPILOG = """
[bold]Examples[/bold]
  export WARRENER_BROKER=amqps://user:password@host/vhost
  export WARRENER_STORE=postgresql://user@localhost/warrener
  warrener serve scheduler
  WARRENER_SITE=cluster-a WARRENER_SLOTS=32 warrener serve job_submission

Start any number of each service, in any order. SIGTERM or Ctrl-C stops a service gracefully, and a second signal \
stops it immediately.
"""


@command(_UP_EPILOG)
def up(
    *,
    app: Annotated[
        list[str] | None,
        typer.Option("--app", metavar="MODULE[:WORKER]", help="Also serve the Python functions of this module."),
    ] = None,
    django: Annotated[
        bool, typer.Option("--django", help="Also serve the tasks of the site that DJANGO_SETTINGS_MODULE names.")
    ] = False,
    slots: Annotated[int | None, typer.Option(min=1, help="The number of concurrent tasks of each kind.")] = None,
    state: Annotated[
        Path | None, typer.Option(file_okay=False, help="The state directory. Default: the setting, or the project's.")
    ] = None,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="Show the services' logs.")] = False,
    target: TargetOption = None,
    batch_options: BatchOptionsOption = None,
    pilots: PilotsOption = None,
    profile: ProfileOption = None,
) -> None:
    """Start all services on this machine, in one process."""
    begin_service_imports()
    try:
        from warrener_services.cli.launch.up.main import run_all_in_one
        from warrener_services.cli.launch.up.services import import_services

        import_services()
    finally:
        end_service_imports()

    select_profile(profile)
    raise typer.Exit(
        run_all_in_one(
            [*(app or ()), *(_list_django_apps([]) if django else ())],
            slots=slots,
            state=state,
            verbose=verbose,
            target=target,
            batch_options=batch_options,
            pilots=pilots,
        )
    )


@command(_DOWN_EPILOG)
def down(
    *,
    all_servers: Annotated[
        bool, typer.Option("--all", help="Stop all your idle servers on this host instead.")
    ] = False,
) -> None:
    """Stop this project's server.

    Detached runs are interrupted. The next command that needs a server starts a new one.
    """
    from warrener.client.local_server import find_state_dir, is_gateway_configured
    from warrener.client.remote.locations import recall_location
    from warrener.config import state_directory as states
    from warrener.config.config_file import load_configuration

    if all_servers:
        _stop_idle_servers()
        return
    configuration = load_configuration()
    own = find_state_dir(configuration)
    state = own or states.get_default_state_dir()
    server = None
    orphans = 0
    record = states.read_record(state)
    # The workers of a fleet may be using the directory by now.
    has_embedded_runs = (state / states.SERVER_LOG).exists() and not is_gateway_configured(configuration)
    if record or has_embedded_runs:
        with states.hold_start_lock(state):
            if (server := states.connect_to_server(state)) and not states.stop_server(*server, "detached"):
                raise ConflictError(
                    f"a command or a program is running workflows on {server[0].description} in {state}, and would "
                    "start it again; stop that first"
                )
            record = server[0] if server else record
            # After a crash, a server that only answers queries knows no jobs either. Those of `up` await its restart.
            if has_embedded_runs and not (record and record.mode == "up"):
                from warrener_services.cli.launch.local_jobs import stop_orphaned_jobs

                orphans = stop_orphaned_jobs(configuration, state)
    remote = recall_location()
    hint = "" if own else " To stop a project's server, run this command in that project."
    if server:
        print_line(f"Stopped {server[0].description} in {state}.")
    elif not remote:
        print_line(f"No server is running in {state}.{hint}")
    if orphans:
        print_line(
            f"Stopped {orphans:,} job{'' if orphans == 1 else 's'} that an earlier server had left running. "
            "The interrupted runs continue with the next `warrener run` or `warrener up`."
        )
    if remote:
        print_line(
            f"The server on {remote.host} exits by itself after its last run. To stop a run: warrener cancel RUN"
        )


def _stop_idle_servers() -> None:
    from warrener.config import state_directory as states
    from warrener_services.cli.launch.user_servers import list_servers

    servers = list_servers()
    for state, record in sorted(servers.items()):
        with states.hold_start_lock(state):
            server = states.connect_to_server(state)
            if server is None or states.stop_server(*server, "unused"):
                print_line(f"Stopped {record.description} in {state}.")
            else:
                print_line(f"Kept {record.description} in {state}, which is in use. `warrener down` there stops it.")
    if not servers:
        print_line("None of your servers is running on this host.")


serve = create_group("Run one service of a cluster (needs RabbitMQ and a database).", _SERVE_EPILOG, has_default=False)


def _read_service_settings() -> Settings:
    """Read the settings from the environment. `warrener.toml` is read only if a profile is selected explicitly."""
    from warrener.config.config_file import PROFILE_VARIABLE, load_configuration
    from warrener.config.settings import Settings

    if os.environ.get(PROFILE_VARIABLE):
        configuration = load_configuration()
        configuration.read_settings(Settings)  # Its errors have line numbers.
        os.environ.update(configuration.variables)  # For plug-ins, and for the workers that an autoscaler starts.
        del os.environ[PROFILE_VARIABLE]
    return Settings.read()


def read_cluster_settings() -> Settings:
    """Read the settings for a service that runs in its own process.

    Raises:
        InvalidSettingsError: If a setting is invalid, or if no broker is configured.
    """
    settings = _read_service_settings()
    if settings.has_memory_broker and not settings.join:
        raise InvalidSettingsError(
            "WARRENER_BROKER is not set, but separate services need a broker: "
            "set it to amqps://user:password@host/vhost, or use `warrener up` to run everything in one process"
        )
    return settings


def run_service_and_exit(name: str, run: Callable[[Settings], Awaitable[None]], settings: Settings) -> NoReturn:
    """Run a service until a signal stops it, and end the command with the service's exit code.

    Args:
        name: The service's name in `warrener serve NAME`.
        run: Runs the service until it is cancelled. Its settings include the addresses discovered through gossip.
        settings: The result of `read_cluster_settings`.
    """
    from warrener.runtime.service import run_service

    raise typer.Exit(run_service(run, name=f"warrener serve {name}", settings=settings))


def _add_service(name: str, help_text: str) -> None:
    """Add the command `warrener serve NAME`, which runs the service in the package `warrener_services.NAME`."""

    @serve.command(name, help=f"{help_text}\n\nExample: warrener serve {name}")
    def run() -> None:
        begin_service_imports()
        try:
            settings = read_cluster_settings()
            service = import_module(f"warrener_services.{name}.__main__")
        finally:
            end_service_imports()
        run_service_and_exit(name, service.run, settings)


_add_service("scheduler", "Decide which tasks run, and dispatch them to workers.")
_add_service("gateway", "Serve the REST API.")
_add_service("gossip", "Publish cluster membership, and send alerts.")
_add_service("env_setup", "Run a worker that builds environments.")
_add_service("data_staging", "Run a worker that transfers files.")
_add_service("job_submission", "Run a worker that executes jobs.")


@serve.command("worker")
def serve_worker(
    *,
    kinds: Annotated[
        str,
        typer.Option(metavar="KINDS", help="The task kinds. Each has WARRENER_SLOTS slots, or those after its colon."),
    ] = "env,stage,job",
    app: Annotated[
        list[str] | None, typer.Option("--app", metavar="MODULE[:WORKER]", help="Also serve this module's functions.")
    ] = None,
) -> None:
    """Run the workers of several kinds in one process.

    Example: warrener serve worker --kinds env:2,stage:4,job
    """
    from warrener_services.cli.launch.multi_kind_worker import create_multi_kind_worker

    settings = read_cluster_settings()
    run_service_and_exit("worker", create_multi_kind_worker(kinds, app or [], settings.slots), settings)


@serve.command("app")
def serve_app(
    module: Annotated[str, typer.Argument(metavar="MODULE[:WORKER]", help="The module that has the functions.")],
) -> None:
    """Run a worker for the Python tasks that have the option `worker`.

    Example: warrener serve app images
    """
    from warrener.worker.functions.worker import load_apps

    settings = read_cluster_settings()
    worker, *others = load_apps([module])
    if others:
        raise InvalidSettingsError(
            f"{module} has the tasks of several workers; choose one, as in {module}:{worker.app}"
        )
    run_service_and_exit("app", worker.serve, settings)


@serve.command("django")
def serve_django(
    queues: Annotated[
        list[str] | None, typer.Argument(metavar="[QUEUE]...", help="The queues or workers to serve. Default: all.")
    ] = None,
) -> None:
    """Run the tasks and workflows of the Django site that DJANGO_SETTINGS_MODULE names.

    Run it in the directory of manage.py. Each queue gets up to WARRENER_SLOTS processes.

    Example: DJANGO_SETTINGS_MODULE=portal.settings warrener serve django default mail
    """
    from warrener_services.cli.launch.multi_kind_worker import create_multi_kind_worker

    settings = read_cluster_settings()
    run = create_multi_kind_worker("", _list_django_apps(queues or []), settings.slots)
    run_service_and_exit("django", run, settings)


def _list_django_apps(queues: list[str]) -> list[str]:
    """Return the values of `--app` for some queues of a Django site, or for all of them."""
    if find_spec("django") is None:
        raise InvalidSettingsError("Django is not installed here; install Warrener into the site's environment")
    return [f"{_DJANGO_APP}:{queue}" for queue in queues] or [_DJANGO_APP]


@serve.command()
def agent() -> None:
    """Run a Serf agent that the other services on this host can share.

    Example: warrener serve agent
    """
    from warrener_services.gossip.agent import prepare_settings, run

    run_service_and_exit("agent", run, prepare_settings(_read_service_settings()))
