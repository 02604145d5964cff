"""Formats the links to the web UI that commands print.

A login code gives full access to whoever uses it first. Commands therefore print one unasked only to a terminal. A CI
log, a journal or a saved notebook gets the plain address, and the command that logs in.
"""

from __future__ import annotations

import getpass
import os
import shlex
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, TextIO
from urllib.parse import urlsplit

from warrener.api.links import build_run_path
from warrener.core.errors import WarrenerError

if TYPE_CHECKING:
    from warrener.api.login import LoginUrlView
    from warrener.client.sync_client import Client


def is_private_terminal(stream: TextIO) -> bool:
    """Return whether only a person reads a stream. Some CI systems record a pseudo-terminal, but they all set `CI`."""
    return stream.isatty() and not os.environ.get("CI")


def format_link(login: LoginUrlView, stream: TextIO, run: str | None = None) -> list[str]:
    """Return a link that may be printed to a stream, followed by a line on how to reach it if that is not obvious.

    Args:
        login: A login link for the run's page, or else for the first page.
        stream: The stream to which the lines will be printed.
        run: The ID of the run.
    """
    if not is_private_terminal(stream):
        url, command = (login.base_url + build_run_path(run), f"ui {run}") if run else (login.base_url, "ui")
        return [f"{url} (to log in: warrener {command})"]
    return [login.url, *filter(None, [format_tunnel_hint(login.base_url)])]


def describe_run_page(client: Client, run: str, stream: TextIO) -> list[str]:
    """Return the lines that link to a run's page. There are none if no link can be created, for whatever reason."""
    try:
        link, *hints = format_link(client.create_login_url(build_run_path(run)), stream, run)
    except WarrenerError:
        return []
    return [f"Web UI: {link}", *hints]


def format_tunnel_hint(base_url: str) -> str:
    """Return how to reach a loopback address from the other end of this SSH session, or else an empty string."""
    connection = os.environ.get("SSH_CONNECTION", "").split()
    url = urlsplit(base_url)
    if not connection or url.hostname not in ("127.0.0.1", "::1", "localhost") or url.port is None:
        return ""
    destination = socket.gethostname()
    with suppress(OSError, KeyError):  # The user ID has no name, as in some containers.
        destination = f"{getpass.getuser()}@{destination}"
    ssh_port = [] if connection[-1] == "22" else ["-p", connection[-1]]
    command = shlex.join(["ssh", "-N", "-L", f"{url.port}:{url.netloc}", *ssh_port, destination])
    return f"To open it on your own computer, first run this there: {command}"
