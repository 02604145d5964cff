"""`warrener admin pools`: add, list, update, rotate and revoke worker pools."""

from __future__ import annotations

import secrets
import shlex
from typing import TYPE_CHECKING, Annotated, Literal
from urllib.parse import SplitResult, unquote

import typer

from warrener.core.errors import InvalidRequestError
from warrener.core.pools import DEFAULT_POOL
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
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from warrener.api.pools import WorkerPoolChangeResponse, WorkerPoolView

_EPILOG = """\
The workers of a pool share one broker user, and receive only the work of the pool's projects.

[bold]Examples[/bold]
  warrener admin pools add lab --project genomics > lab.json
  warrener admin pools revoke lab
"""
_PoolArgument = Annotated[str, typer.Argument(metavar="POOL", help="The name of the pool.")]
_ProjectsOption = Annotated[
    list[str] | None, typer.Option("--project", metavar="NAME", help="A project that the pool serves. Repeatable.")
]
_AllProjectsOption = Annotated[bool, typer.Option("--all-projects", help="Serve every project.")]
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
        found = client.list_pools()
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
def add(
    name: _PoolArgument,
    *,
    projects: _ProjectsOption = None,
    all_projects: _AllProjectsOption = False,
    require_containers: Annotated[
        bool, typer.Option("--require-containers", help="Run jobs only in containers.")
    ] = False,
    broker: _BrokerOption = None,
) -> None:
    """Add a pool, and print its broker user for RabbitMQ to import.

    The workers' broker URL, with its password, is printed once to stderr.

    Example: warrener admin pools add lab --project genomics > lab.json
    """
    served = _parse_projects(projects, all_projects=all_projects)
    if served is None:
        raise InvalidRequestError("name the projects that the pool serves with --project, or use --all-projects")
    address = parse_broker_address(broker)
    with open_client() as client:
        pool = client.add_pool(name, served, requires_containers=require_containers)
    print_stderr(f"Added the pool {name}, which serves {_describe_projects(pool)}.")
    _print_new_user(pool, address, "Start")


@pools.command()
def update(
    name: _PoolArgument,
    *,
    projects: _ProjectsOption = None,
    all_projects: _AllProjectsOption = False,
    no_projects: Annotated[bool, typer.Option("--no-projects", help="Serve no project.")] = False,
    require_containers: Annotated[bool | None, typer.Option(help="Whether to run jobs only in containers.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Replace a pool's projects, or change whether it requires containers.

    A project that no pool lists any more returns to the pool `default`, unless that has its own list.

    Example: warrener admin pools update lab --project genomics --project imaging
    """
    served = _parse_projects(projects, all_projects=all_projects, no_projects=no_projects)
    if served is None and require_containers is None:
        raise InvalidRequestError("nothing to change; see `warrener admin pools update --help`")
    with open_client() as client:
        pool = client.update_pool(name, projects=served, requires_containers=require_containers)
    verb = "is revoked, and lists" if pool.revoked_at else "serves"
    containers = "required" if pool.requires_containers else "optional"
    print_result(
        pool, f"The pool {name} {verb} {_describe_projects(pool)}. Containers are {containers}.", as_json=as_json
    )


@pools.command()
def rotate(
    name: _PoolArgument,
    *,
    finish: Annotated[bool, typer.Option("--finish", help="Stop accepting all but the newest user.")] = False,
    broker: _BrokerOption = None,
) -> None:
    """Give a pool a new broker user and password, without stopping its work.

    The previous user stays valid until you run this command with --finish.

    Example: warrener admin pools rotate lab > lab.json
    """
    address = None if finish else parse_broker_address(broker)
    with open_client() as client:
        pool = client.rotate_pool(name, finish=finish)
    if address is None:
        print_line(f"The pool {name} now accepts only the broker user {pool.users[0]}.{_describe_retired_users(pool)}")
        return
    print_stderr(f"The pool {name} now also accepts the broker user {pool.users[0]}.")
    _print_new_user(pool, address, "Restart")
    print_stderr(f"3. When all of them have restarted, run:\n     warrener admin pools rotate {name} --finish")


@pools.command()
def revoke(name: _PoolArgument, *, as_json: JsonOption = False) -> None:
    """Stop sending work to a pool, and ignore its workers.

    Its tasks move to other pools that serve their projects, or else wait.

    Example: warrener admin pools revoke lab
    """
    with open_client() as client:
        pool = client.revoke_pool(name)
    print_result(pool, f"The pool {name} is revoked.{_describe_retired_users(pool)}", as_json=as_json)


def _parse_projects(
    projects: list[str] | None, *, all_projects: bool, no_projects: bool = False
) -> list[str] | Literal["all"] | None:
    options = {"--project": projects, "--all-projects": all_projects, "--no-projects": no_projects}
    if len(given := [option for option, value in options.items() if value]) > 1:
        raise InvalidRequestError(f"{given[0]} cannot be combined with {given[1]}")
    return "all" if all_projects else [] if no_projects else projects or None


def _print_new_user(pool: WorkerPoolView, address: SplitResult, verb: str) -> None:
    """Generate the password of a pool's newest user, and print what the broker and the workers need."""
    from warrener.broker.permissions import BrokerUser, build_definitions, get_pool_permissions

    user = BrokerUser(pool.users[0], secrets.token_urlsafe(32), get_pool_permissions(pool.name))
    print_json(build_definitions(unquote(address.path[1:]) or "/", [user]))
    url = address._replace(netloc=f"{user.name}:{user.password}@{address.netloc}").geturl()
    print_stderr("1. Save the JSON output in a file, and import it on the broker's host:")
    print_stderr(f"     rabbitmqctl import_definitions < {pool.name}.json")
    print_stderr(f"2. {verb} the pool's workers with this setting. The password is not shown again.")
    print_stderr(f"     WARRENER_BROKER={shlex.quote(url)}")


def _describe_projects(pool: WorkerPoolView) -> str:
    if pool.projects is None:
        return "all unlisted projects" if pool.name == DEFAULT_POOL else "all projects"
    return ", ".join(pool.projects) or "no project"


def _describe_retired_users(pool: WorkerPoolChangeResponse) -> str:
    commands = "".join(f"\n  rabbitmqctl delete_user {user}" for user in pool.retired_users)
    return commands and f" To close the old connections, run on the broker's host:{commands}"
