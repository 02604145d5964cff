"""`warrener auth`, `warrener admin projects` and `warrener admin users`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener.formats.sizes import format_size
from warrener.model.users import BUILT_IN_USER, DEFAULT_TOKEN_LIFETIME, USER_NAME_RULE, is_user_name
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import print_json, print_line, print_list, print_result, print_stderr
from warrener_services.cli.options import JsonOption, fetch_all_pages, open_client

if TYPE_CHECKING:
    from warrener.api.users import IdentityView, NewTokenView, UserView
    from warrener_services.control_plane.db.base import Transaction

_UserArgument = Annotated[str, typer.Argument(metavar="NAME", help="The user's name.")]
_ProjectArgument = Annotated[str, typer.Argument(metavar="PROJECT", help="The project's name.")]
_MemberArgument = Annotated[str, typer.Argument(metavar="NAME", help="The name of the user or the group.")]
_GroupOption = Annotated[bool, typer.Option("--group", help="NAME is a group of the OIDC provider.")]
_UserOption = Annotated[str | None, typer.Option(metavar="NAME", help="Another user (admins only).")]
_IssuerOption = Annotated[str | None, typer.Option(metavar="URL", help="The user's OIDC provider.")]
_SubjectOption = Annotated[str | None, typer.Option(metavar="ID", help="The user's ID at that provider.")]


_CHOOSE_HINT = "To choose a default project: warrener auth use PROJECT"

_AUTH_EPILOG = """
[bold]Examples[/bold]
  warrener auth login https://warrener.example.org
  warrener auth whoami
  warrener auth use genomics
  warrener auth tokens create nightly-ci
"""

auth = create_group(
    "Log in to a shared installation; manage your projects and tokens.", _AUTH_EPILOG, has_default=False
)


@auth.command()
def whoami(*, as_json: JsonOption = False) -> None:
    """Show your user name, project and roles.

    Example: warrener auth whoami
    """
    with open_client() as client:
        identity = client.get_identity()
    if as_json:
        print_json(identity)
        return
    kind = "built-in administrator" if identity.is_built_in else _describe_user(identity)
    print_line(f"User:     {identity.user} ({kind})")
    is_usable = identity.is_admin or identity.project in identity.roles
    unusable = f"{identity.project}, in which you have no role" if identity.project else "none"
    print_line(f"Project:  {identity.project}" if is_usable else f"Project:  {unusable}. {_CHOOSE_HINT}")
    if not identity.is_admin:
        roles = ", ".join(f"{role} in {project}" for project, role in identity.roles.items())
        print_line(f"Roles:    {roles or 'none; ask a maintainer to add you to a project'}")
    if identity.token_expires_at is not None:
        limit = f", limited to {identity.limited_to}" if identity.limited_to else ""
        print_line(f"Token:    {identity.token_id}{limit}, expires {_format_expiry(identity.token_expires_at)}")


@auth.command("use")
def use_project(project: _ProjectArgument, *, as_json: JsonOption = False) -> None:
    """Choose your default project.

    It is stored with your user, so it applies on all your machines. --project and WARRENER_PROJECT take precedence.

    Example: warrener auth use genomics
    """
    with open_client() as client:
        view = client.set_default_project(project)
    print_result(view, f"Your default project is {project}.", as_json=as_json)


@auth.command("leave")
def leave_project(project: _ProjectArgument, *, as_json: JsonOption = False) -> None:
    """Leave a project.

    Your runs there continue, but your deployments start no new ones.

    Example: warrener auth leave ocean
    """
    with open_client() as client:
        view = client.leave_project(project)
    hint = "" if view.default_project or view.is_admin else f" {_CHOOSE_HINT}"
    print_result(
        view, f"You have left {project}. Any deployments of yours there start no new runs.{hint}", as_json=as_json
    )


_TOKENS_EPILOG = """
[bold]Examples[/bold]
  warrener auth tokens create nightly-ci --project genomics --lifetime 90d
  warrener auth tokens revoke 3f9c01ab77de
"""

tokens = create_group("Manage your API tokens.", _TOKENS_EPILOG)


@tokens.command("list")
def list_tokens(*, user: _UserOption = None, as_json: JsonOption = False) -> None:
    """List your tokens.

    Example: warrener auth tokens list
    """
    with open_client() as client:
        found = client.get("tokens", user=user)
    rows = [(item.id, item.name, item.project or "(all)", _format_expiry(item.expires_at)) for item in found]
    empty = "There are no tokens. To create one: warrener auth tokens create NAME"
    print_list(found, ("ID", "NAME", "PROJECT", "EXPIRES"), rows, empty=empty, as_json=as_json)


@tokens.command("create")
def create_token(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="What the token is for.")],
    *,
    lifetime: Annotated[str, typer.Option(metavar="DURATION", help="At most 366d.")] = DEFAULT_TOKEN_LIFETIME,
    project: Annotated[str | None, typer.Option(help="Limit the token to this project.")] = None,
    user: _UserOption = None,
    as_json: JsonOption = False,
) -> None:
    """Create a token, and print it once.

    Example: warrener auth tokens create nightly-ci --project genomics
    """
    project = project or context.find_root().params.get("project")
    with open_client() as client:
        token = client.request("create", "token", name=name, lifetime=lifetime, project=project, user=user)
    _print_token(token, as_json=as_json)


@tokens.command("revoke")
def revoke_token(
    token_id: Annotated[str, typer.Argument(metavar="ID", help="The token's ID.")], *, as_json: JsonOption = False
) -> None:
    """Revoke a token, and the browser sessions started with it.

    Example: warrener auth tokens revoke 3f9c01ab77de
    """
    with open_client() as client:
        view = client.delete(f"token/{token_id}")
    print_result(view, f"Revoked the token {token_id}.", as_json=as_json)


_PROJECTS_EPILOG = """
[bold]Examples[/bold]
  warrener admin projects set-member genomics ada maintainer
  warrener admin projects set-member genomics lab-staff submitter --group

Define projects with `warrener admin apply`.
Select a project with --project, WARRENER_PROJECT, or `project` in warrener.toml.
"""

projects = create_group("Manage projects and their members.", _PROJECTS_EPILOG)


@projects.command("list")
def list_projects(*, as_json: JsonOption = False) -> None:
    """List your projects.

    Example: warrener admin projects list
    """
    with open_client() as client:
        found = client.get("projects")
    rows = [
        (
            item.name,
            item.role,
            *("any" if limit is None else f"{limit:,}" for limit in (item.max_priority, item.max_active_runs)),
            "any"
            if item.max_stored_bytes is None
            else f"{format_size(item.stored_bytes)} of {format_size(item.max_stored_bytes)}",
            item.description,
        )
        for item in found
    ]
    empty = "You have no role in any project. Ask a maintainer to add you."
    print_list(
        found,
        ("PROJECT", "YOUR ROLE", "MAX PRIORITY", "MAX RUNS", "STORAGE", "DESCRIPTION"),
        rows,
        empty=empty,
        as_json=as_json,
    )


@projects.command("members")
def list_members(project: _ProjectArgument, *, as_json: JsonOption = False) -> None:
    """List a project's members.

    Example: warrener admin projects members genomics
    """
    with open_client() as client:
        found = client.list_project_members(project)
    rows = [(item.name, item.kind, item.role) for item in found]
    empty = f"{project} has no members. To add one: warrener admin projects set-member {project} NAME ROLE"
    print_list(found, ("NAME", "KIND", "ROLE"), rows, empty=empty, as_json=as_json)


@projects.command("set-member")
def set_member(
    project: _ProjectArgument,
    name: _MemberArgument,
    role: Annotated[str, typer.Argument(metavar="ROLE", help="launcher, viewer, submitter or maintainer.")],
    *,
    group: _GroupOption = False,
    as_json: JsonOption = False,
) -> None:
    """Add a member, or change a member's role.

    Example: warrener admin projects set-member genomics ada maintainer
    """
    with open_client() as client:
        view = client.set_project_member(project, name, role, is_group=group)
    print_result(view, f"The {view.kind} {name} is now a {role} in {project}.", as_json=as_json)


@projects.command("remove-member")
def remove_member(
    project: _ProjectArgument, name: _MemberArgument, *, group: _GroupOption = False, as_json: JsonOption = False
) -> None:
    """Remove a member. A user keeps the roles of their groups.

    Example: warrener admin projects remove-member genomics ada
    """
    with open_client() as client:
        view = client.remove_project_member(project, name, is_group=group)
    print_result(view, f"Removed the {view.kind} {name} from {project}.", as_json=as_json)


_USERS_EPILOG = """
[bold]Examples[/bold]
  warrener admin users bootstrap ada    # the first administrator
  warrener admin set user/portal service_account=true
  warrener admin users update bob --disable
"""

users = create_group("Manage users and service accounts.", _USERS_EPILOG)


@users.command("list")
def list_users(*, as_json: JsonOption = False) -> None:
    """List the users.

    Example: warrener admin users list
    """
    with open_client() as client:
        found = fetch_all_pages(lambda after: client.get("users", after=after), lambda item: item.name)
    rows = [
        (
            item.name,
            _describe_user(item),
            "disabled" if item.is_disabled else "active",
            item.default_project or "",
            ", ".join(item.groups),
        )
        for item in found
    ]
    empty = "There are no users. To add one: warrener admin set user/NAME"
    print_list(found, ("NAME", "KIND", "STATE", "PROJECT", "GROUPS"), rows, empty=empty, as_json=as_json)


@users.command("update")
def update_user(
    name: _UserArgument,
    *,
    default_project: Annotated[str | None, typer.Option(help="The project of requests that name none.")] = None,
    disable: Annotated[bool | None, typer.Option("--disable/--enable", help="Disabling revokes all tokens.")] = None,
    oidc_issuer: _IssuerOption = None,
    oidc_subject: _SubjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Change or disable a user.

    Example: warrener admin users update bob --disable
    """
    with open_client() as client:
        view = client.request(
            "update",
            f"user/{name}",
            is_disabled=disable,
            default_project=default_project,
            oidc_issuer=oidc_issuer,
            oidc_subject=oidc_subject,
        )
    state = "disabled. Their runs continue, but their deployments start no new ones" if view.is_disabled else "active"
    print_result(view, f"{name} ({_describe_user(view)}) is {state}.", as_json=as_json)


@users.command()
def bootstrap(name: _UserArgument, *, as_json: JsonOption = False) -> None:
    """Create an administrator, and print a token.

    This writes to the database in WARRENER_STORE, and needs no login. It also restores access for an existing user.

    Example: warrener admin users bootstrap ada
    """
    import asyncio

    from warrener.api.users import NewTokenView
    from warrener.config.settings import Settings
    from warrener.formats.durations import parse_duration
    from warrener_services.cli.local_settings import read_settings
    from warrener_services.control_plane.db.rows.audit import AuditEventRow
    from warrener_services.control_plane.db.rows.users import UserRow
    from warrener_services.control_plane.db.store import open_store
    from warrener_services.control_plane.db.user_changes import change_user

    if not is_user_name(name):
        raise InvalidRequestError(f"{name!r}: {USER_NAME_RULE}")

    def write(tx: Transaction, now: datetime) -> NewTokenView:
        tx.users.add(UserRow(name, now))
        change_user(tx, name, is_admin=True, is_disabled=False)
        secret, row = tx.tokens.create(name, "bootstrap", now=now, lifetime=parse_duration(DEFAULT_TOKEN_LIFETIME))
        tx.audit.add([AuditEventRow(now, BUILT_IN_USER, "", "", "", "CLI", f"admin users bootstrap {name}", 201)])
        return NewTokenView.from_row(row, token=secret)

    async def create_admin(settings: Settings) -> NewTokenView:
        if not settings.store and settings.gateway and not settings.listen:
            raise InvalidRequestError(
                "this command needs the gateway's database; set WARRENER_STORE as it is set there"
            )
        async with open_store(settings.store_url) as store:
            await store.migrate(shards=settings.shards)
            now = await store.now()
            return await store.transact(lambda tx: write(tx, now))

    _print_token(asyncio.run(create_admin(read_settings(Settings))), as_json=as_json)


def _print_token(view: NewTokenView, *, as_json: bool) -> None:
    """Print only the secret to standard output, so that a script can capture it."""
    print_result(view, view.token, as_json=as_json)
    if not as_json:
        print_stderr(
            f"Created the token {view.id} for {view.user}. It expires {_format_expiry(view.expires_at)}, "
            "and cannot be shown again. Paste it into the login page of the web UI, "
            "pass it to `warrener auth login --with-token`, or use it as WARRENER_TOKEN."
        )


def _format_expiry(moment: datetime) -> str:
    return f"{moment.astimezone():%Y-%m-%d %H:%M}{' (expired)' if moment <= datetime.now(UTC) else ''}"


def _describe_user(user: UserView | IdentityView) -> str:
    labels = {
        "administrator": user.is_admin,
        "service account": user.is_service_account,
        "may impersonate": user.can_impersonate,
    }
    return ", ".join(label for label, applies in labels.items() if applies) or "user"
