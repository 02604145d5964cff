"""`warrener admin pools`: list, rotate and revoke worker pools."""

from __future__ import annotations

import secrets
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import SplitResult, unquote

import typer

from warrener.model.pools import DEFAULT_POOL
from warrener_services.cli.broker_users import parse_broker_address
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    print_json,
    print_line,
    print_list,
    print_result,
    print_stderr,
)
from warrener_services.cli.local_settings import is_server_selected
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from warrener.api.pools import WorkerPoolChangeResponse, WorkerPoolView

_EPILOG = """\
The workers of a pool share one broker user, and receive only the work of the pool's projects.
Define pools with `warrener admin apply`.

[bold]Examples[/bold]
  warrener admin pools rotate lab > lab.json
  warrener admin pools revoke lab
"""
_PoolArgument = Annotated[str, typer.Argument(metavar="POOL", help="The name of the pool.")]
_BrokerOption = Annotated[
    str | None, typer.Option(metavar="URL", help="The broker's address for the workers. Default: WARRENER_BROKER.")
]

pools = create_group("Manage worker pools and their broker users.", _EPILOG)


@pools.command("list")
def list_pools(*, as_json: JsonOption = False) -> None:
    """List the worker pools.

    Example: warrener admin pools list
    """
    with open_client() as client:
        found = client.get("pools")
    rows = [
        (
            pool.name,
            f"revoked {format_age(pool.revoked_at)}" if pool.revoked_at else "rotating" if pool.users[1:] else "active",
            _describe_projects(pool),
            "required" if pool.requires_containers else "optional",
            str(pool.workers),
            str(pool.slots),
            ", ".join(pool.users + ["the services' user"] * pool.accepts_service_user),
        )
        for pool in found
    ]
    headings = ("POOL", "STATE", "PROJECTS", "CONTAINERS", "WORKERS", "SLOTS", "BROKER USERS")
    print_list(found, headings, rows, right=["WORKERS", "SLOTS"], empty="There are no pools.", as_json=as_json)


@pools.command()
def rotate(
    name: _PoolArgument,
    *,
    finish: Annotated[bool, typer.Option("--finish", help="Stop accepting all but the newest user.")] = False,
    broker: _BrokerOption = None,
) -> None:
    """Give a pool a new broker user and password, without stopping its work.

    The previous user stays valid until you run this command with --finish. A revoked pool becomes active again.

    Example: warrener admin pools rotate lab > lab.json
    """
    address = None if finish else parse_broker_address(broker)
    with open_client() as client:
        pool = client.request("rotate", f"pool/{name}", finish=finish)
    if address is None:
        print_line(f"The pool {name} now accepts only the broker user {pool.users[0]}.{_retire_users(pool)}")
        return
    print_stderr(f"The pool {name} now accepts the broker user {pool.users[0]}.")
    _update_server(pool, pool.users[0]) if is_server_selected() else _print_new_user(pool, address)
    print_stderr(f"When all of its workers have restarted, run:\n     warrener admin pools rotate {name} --finish")


@pools.command()
def revoke(name: _PoolArgument, *, as_json: JsonOption = False) -> None:
    """Stop sending work to a pool, and ignore its workers.

    Its tasks move to other pools that serve their projects, or else wait.

    Example: warrener admin pools revoke lab
    """
    with open_client() as client:
        pool = client.request("revoke", f"pool/{name}")
    print_result(pool, f"The pool {name} is revoked.{_retire_users(pool)}", as_json=as_json)


def _print_new_user(pool: WorkerPoolView, address: SplitResult) -> None:
    """Generate the password of a pool's newest user, and print what the broker and the workers need."""
    from warrener.broker.permissions import BrokerUser, build_definitions, get_pool_permissions
    from warrener_services.cli.broker_users import list_import_commands

    user = BrokerUser(pool.users[0], secrets.token_urlsafe(32), get_pool_permissions(pool.name))
    print_json(build_definitions(unquote(address.path[1:]) or "/", [user]))
    url = address._replace(netloc=f"{user.name}:{user.password}@{address.netloc}").geturl()
    print_stderr("1. Save the JSON output in a file, and import it as root on the broker's host:")
    for line in list_import_commands(Path(f"{pool.name}.json")):
        print_stderr(f"     {line}")
    print_stderr("2. Start or restart the pool's workers with this setting. The password is not shown again.")
    print_stderr(f"     WARRENER_BROKER={shlex.quote(url)}")


def _describe_projects(pool: WorkerPoolView) -> str:
    if pool.projects is None:
        return "all unlisted projects" if pool.name == DEFAULT_POOL else "all projects"
    return ", ".join(pool.projects) or "no project"


def _update_server(pool: WorkerPoolView, new_user: str | None = None) -> None:
    from warrener_services.cli.installation.server import apply_pool_change

    for change in apply_pool_change(pool.name, new_user):
        print_stderr("\n  ".join([f"{change.object} {change.outcome}", *change.differences]))


def _retire_users(pool: WorkerPoolChangeResponse) -> str:
    """Delete a pool's old broker users if this host is the server, or else return the advice to do so."""
    if is_server_selected():
        _update_server(pool)
        return ""
    commands = "".join(f"\n  rabbitmqctl delete_user {user}" for user in pool.retired_users)
    return commands and f" To close the old connections, run on the broker's host:{commands}"
