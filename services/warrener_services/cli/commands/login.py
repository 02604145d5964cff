"""`warrener auth login` and `warrener auth logout`: store and delete the API token for a gateway."""

from __future__ import annotations

import re
import shlex
import sys
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError, InvalidSettingsError, UnauthenticatedError, WarrenerError
from warrener_services.cli.browser import has_local_display, open_browser
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_line, print_stderr
from warrener_services.cli.options import ProfileOption, select_profile

if TYPE_CHECKING:
    from warrener.client.credentials import StoredCredential
    from warrener.client.gateway_address import GatewayAddress

_LOGIN_EPILOG = """
[bold]Examples[/bold]
  warrener auth login
  warrener auth login https://warrener.example.org
  warrener auth login --with-token < token.txt
"""
_LOGOUT_EPILOG = """
[bold]Examples[/bold]
  warrener auth logout
  warrener auth logout https://warrener.example.org
"""

GatewayArgument = Annotated[
    str | None,
    typer.Argument(metavar="[URL]", help="The gateway. The default is the configured one.", show_default=False),
]


@command(_LOGIN_EPILOG)
def login(
    gateway: GatewayArgument = None,
    *,
    with_token: Annotated[bool, typer.Option("--with-token", help="Read an API token from standard input.")] = False,
    no_browser: Annotated[bool, typer.Option("--no-browser", help="Do not open a browser.")] = False,
    profile: ProfileOption = None,
) -> None:
    """Log in to a shared installation.

    Open the link in a browser on any computer, and paste the code that it shows. Later commands use the stored token.
    """
    from warrener.client.credentials import get_credential_path, save_credential
    from warrener.client.sync_client import Client
    from warrener.config.config_file import get_user_config_path, load_configuration

    select_profile(profile)
    configuration = load_configuration()
    address = _find_gateway(gateway)
    if not gateway and any(map(configuration.is_untrusted, ("gateway", "listen"))):
        raise InvalidSettingsError(  # A cloned project could otherwise collect what the user pastes.
            "only this project's warrener.toml names the gateway. If you trust that server, run: "
            f"warrener auth login {shlex.quote(address.display_name)}"
        )
    credential = _read_token() if with_token else _log_in_interactively(address, opens_browser=not no_browser)
    try:
        with Client(replace(address, token=credential.token)) as client:
            user = client.get_identity().user
    except UnauthenticatedError:  # The gateway's message would recommend this command.
        raise UnauthenticatedError(
            f"this token is invalid at {address.display_name}; it may be incomplete, expired or revoked. "
            "Create a new one in the web UI, or ask an administrator"
        ) from None
    # The previous token is not revoked, because running programs may still use it.
    save_credential(address.base_url, credential)
    print_line(f"Logged in to {address.display_name} as {user}.")
    if gateway and get_credential_path(configuration.get("gateway")) != get_credential_path(gateway):
        print_stderr(
            f'To use this gateway, add `gateway = "{address.display_name}"` to {get_user_config_path()}, '
            "or set WARRENER_GATEWAY."
        )
    _warn_of_configured_token()


@command(_LOGOUT_EPILOG)
def logout(gateway: GatewayArgument = None, *, profile: ProfileOption = None) -> None:
    """Log out of a shared installation.

    This deletes the stored token. A token from single sign-on is also revoked.
    """
    from warrener.client.credentials import load_credential, save_credential

    select_profile(profile)
    address = _find_gateway(gateway)
    _warn_of_configured_token()
    if (credential := load_credential(address.base_url)) is None:
        print_line(f"You are not logged in to {address.display_name}.")
        return
    save_credential(address.base_url, None)
    if credential.is_single_sign_on:
        _revoke_token(replace(address, token=credential.token))
    else:
        print_stderr("The API token itself stays valid until it expires, or until you revoke it.")
    print_line(f"Logged out of {address.display_name}.")


def _find_gateway(url: str | None) -> GatewayAddress:
    """Return the address of a gateway on the network, without a token."""
    from warrener.client.gateway_address import resolve_gateway_address

    address = resolve_gateway_address(url, token="")
    if address.socket is not None:
        raise InvalidRequestError(
            "a server on your own machine needs no login. For a shared installation, add its address to the command, "
            "such as https://warrener.example.org"
        )
    return replace(address, session=None)


def _log_in_interactively(address: GatewayAddress, *, opens_browser: bool) -> StoredCredential:
    import secrets

    from warrener.api.login import compute_login_challenge, is_login_code
    from warrener.client.credentials import StoredCredential
    from warrener.client.sync_client import Client
    from warrener.config.state_directory import get_default_state_dir

    with Client(address) as client:
        page = client.get_login_options().single_sign_on_url
    if page is None:
        print_stderr("This gateway has no single sign-on. Ask an administrator for an API token.")
        return _read_token()
    verifier = secrets.token_hex(32)
    url = f"{page}?challenge={compute_login_challenge(verifier)}"
    print_stderr("Open this link in a browser, on this or any other computer:")
    print_line(url)
    if opens_browser and has_local_display():
        open_browser(url, get_default_state_dir())
    while not is_login_code(code := typer.prompt("Paste the code from the browser", err=True).strip()):
        print_stderr("This is not the code. It has 32 letters and digits, and appears after you have logged in.")
    with Client(address) as client:
        return StoredCredential(client.create_login_token(code, verifier).token, is_single_sign_on=True)


def _read_token() -> StoredCredential:
    from warrener.client.credentials import StoredCredential

    text = typer.prompt("API token", hide_input=True, err=True) if sys.stdin.isatty() else sys.stdin.readline()
    token = text.strip()
    if not re.fullmatch(r"[!-~]+", token):
        raise InvalidRequestError("expected an API token on the first line of standard input, and nothing else")
    return StoredCredential(token, is_single_sign_on=False)


def _revoke_token(address: GatewayAddress) -> None:
    from warrener.client.sync_client import Client

    try:
        with suppress(UnauthenticatedError), Client(address) as client:  # The token may already have expired.
            if token_id := client.get_identity().token_id:
                client.delete(f"token/{token_id}")
    except WarrenerError as error:
        print_stderr(f"warning: the token could not be revoked, so it stays valid until it expires: {error}")


def _warn_of_configured_token() -> None:
    from warrener.config.config_file import load_configuration

    if load_configuration().get("token"):
        print_stderr("warning: commands keep using the setting `token` (WARRENER_TOKEN) until you remove it")
