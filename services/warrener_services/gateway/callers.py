"""The identity and the roles of an authenticated client, and the owners for whom it may act."""

from __future__ import annotations

import hashlib
from base64 import b32encode
from collections.abc import Mapping
from dataclasses import dataclass, field

from warrener.core.errors import ForbiddenError, InvalidRequestError, InvalidWorkflowError
from warrener.formats.field_types import validate_email_address
from warrener.model.ids import DEFAULT_PROJECT, is_valid_name, sanitize_name
from warrener.model.users import BUILT_IN_USER, OWNER_SEPARATOR, USER_HEADER, Role

_MAX_NAME_CHARS = 64
_DIGEST_CHARS = 26
"""These are 130 bits in Base32, so nobody can find a second address for a name."""


@dataclass(frozen=True, slots=True)
class ApiCaller:
    """The identity and the permissions of an authenticated client. It can be the key of a cache.

    Attributes:
        user: The name of the user.
        is_admin: Whether the caller may do everything, in every project.
        is_service_account: Whether the caller may submit runs on behalf of its own users.
        can_impersonate: Whether the owners that a service account names are the users of this installation.
        roles: The role in each project of which the caller is a member. An administrator needs none.
        limited_to: The only project in which the caller's token works.
        selected_project: The project that the client has asked for. The caller may have no role in it.
        default_project: The project that is stored with the user. The caller may have no role in it.
        portal: The service account whose own user the caller is, if the request has named one.
        token_id: The ID of the API token that the client has presented, or with which its session was started.
        calling_run: The run of the call on a worker whose token the client has presented. The user is its owner.
        expiry_warning: A text if that token expires soon.
    """

    user: str
    is_admin: bool = False
    is_service_account: bool = False
    can_impersonate: bool = False
    roles: Mapping[str, Role] = field(default_factory=dict, hash=False)
    limited_to: str | None = None
    selected_project: str | None = None
    default_project: str | None = None
    portal: str | None = None
    token_id: str | None = None
    calling_run: str | None = None
    expiry_warning: str = field(default="", compare=False)

    @property
    def is_built_in(self) -> bool:
        """Whether the caller is the built-in administrator, who has no row in the database."""
        return self.user == BUILT_IN_USER and self.calling_run is None

    @property
    def project(self) -> str:
        """The project of a request that names none, or "" if none was chosen. The caller may have no role in it."""
        fallback = DEFAULT_PROJECT if self.is_admin else ""
        return self.selected_project or self.limited_to or self.default_project or fallback

    @property
    def has_only_applications(self) -> bool:
        """Whether the caller is nowhere more than a launcher, and so is told nothing about commands or workflows."""
        return not self.is_admin and all(role is Role.LAUNCHER for role in self.roles.values())

    def get_role(self, project: str) -> Role | None:
        """Return the caller's role in a project, or `None` if the caller must not see the project."""
        return Role.ADMIN if self.is_admin else self.roles.get(project)

    def has_role(self, project: str, role: Role) -> bool:
        """Return whether the caller has at least this role in a project."""
        held = self.get_role(project)
        return held is not None and held.includes(role)

    def is_launcher(self, project: str) -> bool:
        """Return whether the caller sees only the applications of a project, and its own runs of them."""
        return self.get_role(project) is Role.LAUNCHER

    def includes(self, other: ApiCaller) -> bool:
        """Return whether the caller has all permissions of another caller of the same user."""
        return (
            self.is_admin >= other.is_admin
            and self.can_impersonate >= other.can_impersonate
            and all(self.has_role(project, role) for project, role in other.roles.items())
        )

    def owns(self, owner: str) -> bool:
        """Return whether the runs of an owner count as the caller's own."""
        if self.is_service_account and (self.can_impersonate or owner.startswith(self.user + OWNER_SEPARATOR)):
            return True
        return owner == self.user

    def act_for(self, name: str) -> ApiCaller:
        """Return one of a service account's own users, who is a launcher in each of the account's projects.

        The user always gets the account's name as a prefix, even if the account can impersonate. `name` may be an
        email address.

        Raises:
            ForbiddenError: If the caller is not a service account.
            InvalidRequestError: If the name is invalid.
        """
        if not self.is_service_account:
            raise ForbiddenError(f"only a service account can send the header {USER_HEADER}; omit it")
        build_name = _build_name_for_address if "@" in name else _build_plain_name
        return ApiCaller(
            build_name(self.user + OWNER_SEPARATOR, name),
            roles=dict.fromkeys(self.roles, Role.LAUNCHER),
            limited_to=self.limited_to,
            selected_project=self.selected_project,
            default_project=self.default_project,
            portal=self.user,
            token_id=self.token_id,
            expiry_warning=self.expiry_warning,
        )

    def resolve_owner(self, requested: str | None) -> str:
        """Return the owner of something that the caller creates, given the owner that its request names, if any.

        A service account's own users get its name as a prefix, so that none of them can have the quota, the cluster
        account or the runs of a user of the installation.

        Raises:
            ForbiddenError: If the caller may not act for that owner.
            InvalidWorkflowError: If the name is too long with the prefix.
        """
        if self.calling_run is not None:  # Its client names the user of the worker's process.
            return self.user
        if requested is None or self.is_admin or self.owns(requested):
            return requested or self.user
        if not self.is_service_account:
            raise ForbiddenError(
                f"owner: you are {self.user}, and acting for {requested} needs the role admin or a service account; "
                "omit the owner"
            )
        owner = self.user + OWNER_SEPARATOR + requested
        if not is_valid_name(owner):
            raise InvalidWorkflowError(
                [f"owner: {owner} is not a valid name of up to 64 characters; use a shorter one"]
            )
        return owner


def _build_plain_name(prefix: str, name: str) -> str:
    if not (name[:1].isalnum() and is_valid_name(prefix + name)):
        raise InvalidRequestError(
            f"{USER_HEADER}: send an email address, or use a-z, 0-9, _ and -, and at most {_MAX_NAME_CHARS} characters "
            f"together with the prefix {prefix}"
        )
    return prefix + name


def _build_name_for_address(prefix: str, address: str) -> str:
    """Return a name such as `portal--_ada-example-org-DIGEST`, which no other address and no plain name can have.

    The digest is that of the exact address, because a mail server may distinguish capitals. No plain name starts
    with `_`.
    """
    try:
        validate_email_address(address)
    except ValueError as error:
        raise InvalidRequestError(f"{USER_HEADER}: {error}") from None
    digest = b32encode(hashlib.sha256(address.encode()).digest()).decode().lower()[:_DIGEST_CHARS]
    room = _MAX_NAME_CHARS - len(f"{prefix}_-{digest}")
    if room < 0:
        raise InvalidRequestError(
            f"{USER_HEADER}: for email addresses, the service account's name must be shorter by {-room} characters"
        )
    return f"{prefix}_{sanitize_name(address, '')[:room]}-{digest}"


BUILT_IN_ADMIN = ApiCaller(BUILT_IN_USER, is_admin=True)
"""A client of the Unix socket, the holder of the gateway's own token, or a browser that one of them has logged in."""
