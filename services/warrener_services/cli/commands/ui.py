"""`warrener ui`: open the web UI, and keep an embedded server running for it."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import NotFoundError, WarrenerError
from warrener_services.cli.browser import has_local_display, open_browser
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_line, print_stderr
from warrener_services.cli.options import (
    ProfileOption,
    find_remote_address,
    note_named_runs,
    select_profile,
    split_run_and_task,
)

if TYPE_CHECKING:
    from warrener.api.login import LoginUrlView
    from warrener.client.gateway_address import GatewayAddress
    from warrener.client.sync_client import Client

_EPILOG = """
[bold]Examples[/bold]
  warrener ui
  warrener ui last             # the page of the latest run
  warrener ui k7f2/plot        # the page of a task
  warrener ui --no-browser     # only print the link

The link logs one browser in. Whoever opens it first is logged in as you, so do not share it.
"""
_NO_STATE = (
    "there is nothing to show, because no workflow has run in this directory and no server is running. Change to "
    "the directory of your workflow file, or run a workflow with `warrener run FILE`. To use a server, start "
    "`warrener up`, or set WARRENER_GATEWAY to the gateway's address"
)


@command(_EPILOG)
def ui(
    run: Annotated[
        str | None,
        typer.Argument(
            metavar="[RUN[/TASK]]",
            callback=note_named_runs,
            help="Open the page of this run or task.",
            show_default=False,
        ),
    ] = None,
    *,
    no_browser: Annotated[bool, typer.Option("--no-browser", help="Do not open a browser.")] = False,
    profile: ProfileOption = None,
) -> None:
    """Open the web UI in a browser.

    Unless `warrener up` or a gateway serves it, the command does so until Ctrl-C. Looking at runs never resumes them.
    """
    from warrener.client.gateway_address import build_gateway_address
    from warrener.client.local_server import UiSession, is_gateway_configured
    from warrener.client.responses import GatewayNotRunningError
    from warrener.client.sync_client import Client
    from warrener.config.config_file import load_configuration
    from warrener.config.settings import Settings
    from warrener.config.state_directory import get_default_state_dir

    select_profile(profile)
    names = split_run_and_task(run) if run else None
    if (address := find_remote_address()) is not None:
        with Client(address) as client:
            _serve_remote_ui(client, address, _find_page(client, *names) if names else "/", no_browser=no_browser)
        return
    configuration = load_configuration()
    session = None if is_gateway_configured(configuration) else UiSession(configuration)
    is_missing = session is not None and not session.connect()
    settings = configuration.read_settings(Settings)
    with Client(build_gateway_address(settings, session=session)) as client:
        try:
            path = _find_page(client, *names) if names else "/"
            login = client.create_login_url(path)
            _print_link(login)
        except GatewayNotRunningError:
            if is_missing:
                raise NotFoundError(_NO_STATE) from None
            raise
        if not no_browser and has_local_display():  # With a code of its own, so that the printed link still works.
            # A cloned project, which can name its own gateway too, must not choose where a file is written.
            state = get_default_state_dir() if configuration.is_untrusted("state") else settings.state
            open_browser(client.create_login_url(path).url, (session and session.state_dir) or state)
        if session is not None and session.is_embedded:
            with suppress(KeyboardInterrupt):
                print_stderr(f"Serving the web UI for {session.state_dir}. Press Ctrl-C to stop.")
                while session.wait_for_next_server():
                    with suppress(WarrenerError):  # Another command's server may have no UI.
                        previous, login = login, client.create_login_url()
                        if login.base_url != previous.base_url:
                            print_stderr("The web UI has moved to another port. This is its new link:")
                            _print_link(login)
            session.stop_unused_server()


def _serve_remote_ui(client: Client, address: GatewayAddress, path: str, *, no_browser: bool) -> None:
    """Show the web UI of a server behind an agent on a port of this host, until Ctrl-C."""
    from warrener.config.state_directory import get_default_state_dir

    assert address.remote is not None
    base_url = f"http://127.0.0.1:{address.remote.serve_ui()}"

    def create_login() -> LoginUrlView:
        login = client.create_login_url(path)
        return login.model_copy(update={"base_url": base_url, "url": base_url + login.url.removeprefix(login.base_url)})

    _print_link(create_login())
    if not no_browser and has_local_display():
        open_browser(create_login().url, get_default_state_dir())
    with suppress(KeyboardInterrupt):
        print_stderr(f"Serving the web UI for {address.display_name}. Press Ctrl-C to stop.")
        threading.Event().wait()


def _print_link(login: LoginUrlView) -> None:
    from warrener.local.ui_links import format_tunnel_hint

    print_line(login.url)
    if hint := format_tunnel_hint(login.base_url):
        print_stderr(hint)


def _find_page(client: Client, run: str, task: str | None) -> str:
    """Return the path of a run's or a task's page. A prefix or `last` is resolved, so that the page stays the same."""
    from warrener.api.links import build_run_path, build_task_path
    from warrener.model.ids import is_run_id

    try:
        run = client.get_status(run, max_tasks=0).id
    except NotFoundError:
        if not is_run_id(run):
            raise
        return build_run_path(run)  # The page shows the outcome of a deleted run.
    return build_run_path(run) if task is None else build_task_path(run, client.get_task(run, task).name)
