"""REST models for users, API tokens, projects and their members."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from warrener.api.base import RequestModel, ResponseDict, ResponseList, ResponseModel
from warrener.api.pools import PoolDefinition, PoolName
from warrener.formats.durations import parse_duration
from warrener.formats.field_types import Int64, LongString, SanitizeForStorage, UtcDatetime
from warrener.formats.sizes import parse_size
from warrener.messages.base import ProjectText
from warrener.model.users import DEFAULT_TOKEN_LIFETIME, USER_NAME_RULE, MemberKind, Role, is_user_name

MAX_TOKEN_LIFETIME = timedelta(days=366)
MAX_MEMBERS = 10_000


def _validate_user_name(name: str) -> str:
    if not is_user_name(name):
        raise ValueError(USER_NAME_RULE)
    return name


def _validate_lifetime(text: str) -> str:
    if not timedelta() < parse_duration(text) <= MAX_TOKEN_LIFETIME:
        raise ValueError(f"must be longer than 0, and at most {MAX_TOKEN_LIFETIME.days}d")
    return text


def _parse_size(value: object) -> object:
    return parse_size(value) if isinstance(value, str) and value != "auto" else value


MemberRole = Literal["launcher", "viewer", "submitter", "maintainer"]
UserName = Annotated[str, AfterValidator(_validate_user_name)]
SingleLineText = Annotated[str, Field(max_length=255, pattern=r"^[^\x00-\x1f\x7f]*$"), SanitizeForStorage]


class IdentityView(ResponseModel):
    """The caller of a request, with the permissions of the token or session that it has used."""

    user: LongString
    is_built_in: bool = Field(description="Whether this is the built-in administrator, who is not a user.")
    is_admin: bool
    is_service_account: bool
    can_impersonate: bool
    roles: ResponseDict[Role] = Field(description="The role in each project of which the caller is a member.")
    project: LongString = Field(description="The project of requests that name none. Empty if none was chosen.")
    limited_to: LongString | None = Field(default=None, description="The only project in which the token works.")
    token_id: LongString | None = None
    token_expires_at: UtcDatetime | None = None


class SetDefaultProjectRequest(RequestModel):
    """A request to choose the project of the caller's requests that name none."""

    project: ProjectText


class UpdateUserRequest(RequestModel):
    """A request to change a user. Omitted fields keep their values."""

    default_project: ProjectText | None = Field(default=None, description="The project of requests that name none.")
    is_disabled: bool | None = Field(default=None, description="Disabling a user also revokes all tokens and sessions.")
    oidc_issuer: SingleLineText | None = Field(default=None, min_length=1, description="The OIDC provider's URL.")
    oidc_subject: SingleLineText | None = Field(default=None, min_length=1, description="The user's `sub` claim there.")

    @model_validator(mode="after")
    def _validate_oidc_identity(self) -> Self:
        if (self.oidc_issuer is None) != (self.oidc_subject is None):
            raise ValueError("the OIDC issuer and subject must be given together")
        return self


class UserDefinition(RequestModel):
    """A user in the section `users` of a file."""

    admin: bool = Field(default=False, description="Whether the user may do everything, in every project.")
    service_account: bool = Field(default=False, description="Whether it may submit on behalf of its own users.")
    impersonate: bool = Field(
        default=False, description="Whether a service account may submit as any user, with that user's cluster account."
    )

    @model_validator(mode="after")
    def _validate_impersonation(self) -> Self:
        if self.impersonate and not self.service_account:
            raise ValueError("only a service account can impersonate users; add `service_account: true`")
        return self


class UserView(ResponseModel):
    """A person or a service account."""

    name: LongString
    created_at: UtcDatetime
    is_admin: bool
    is_service_account: bool
    can_impersonate: bool
    is_disabled: bool
    default_project: LongString | None = None
    oidc_issuer: LongString | None = None
    oidc_subject: LongString | None = None
    groups: ResponseList[LongString] = Field(description="The user's OIDC groups at the last login.")


class CreateTokenRequest(RequestModel):
    """A request for a new API token."""

    name: SingleLineText = Field(min_length=1, description="What the token is for.")
    lifetime: Annotated[str, Field(max_length=50), AfterValidator(_validate_lifetime)] = Field(
        default=DEFAULT_TOKEN_LIFETIME, description="How long it is valid, such as `12h`. The maximum is `366d`."
    )
    project: ProjectText | None = Field(default=None, description="The only project in which it works.")
    user: UserName | None = Field(default=None, description="Its user. Only an administrator may name another one.")
    key: Annotated[str, Field(max_length=200)] | None = Field(
        default=None, description="An idempotency key. The token replaces one that was created with the same key."
    )


class TokenView(ResponseModel):
    """An API token, without its secret."""

    id: LongString
    user: LongString
    name: LongString
    project: LongString | None = Field(default=None, description="The only project in which it works.")
    created_at: UtcDatetime
    expires_at: UtcDatetime


class NewTokenView(TokenView):
    """An API token that has just been created."""

    token: LongString = Field(repr=False, description="The secret. It is not stored, and cannot be shown again.")


class ProjectQuotas(RequestModel):
    """What a project may use before it gets no new runs. Null means no limit."""

    active_runs: int | None = Field(
        default=10_000, ge=0, le=10**9, strict=True, description="The number of unfinished runs."
    )
    storage: Annotated[
        Annotated[int, Field(ge=0, le=10**18, strict=True)] | Literal["auto"] | None, BeforeValidator(_parse_size)
    ] = Field(
        default="auto",
        description="The size of all that it keeps, in bytes or as in `500GB`. `auto` is a quarter of its disk.",
    )


class ProjectDefinition(RequestModel):
    """A project in the section `projects` of a file."""

    description: SingleLineText = ""
    members: dict[UserName, MemberRole] = Field(default={}, max_length=MAX_MEMBERS, description="The roles of users.")
    groups: dict[SingleLineText, MemberRole] = Field(
        default={}, max_length=MAX_MEMBERS, description="The roles of the OIDC provider's groups."
    )
    keep_other_members: bool = Field(
        default=False, description="Whether users and groups that the definition does not name keep their roles."
    )
    quotas: ProjectQuotas = Field(default_factory=ProjectQuotas)
    max_priority: int = Field(default=7, ge=0, le=9, strict=True, description="The highest priority of submitters.")


class ProjectSections(RequestModel):
    """The sections of a file that define who may use which projects and workers."""

    users: dict[UserName, UserDefinition] = Field(default={})
    projects: dict[ProjectText, ProjectDefinition] = Field(default={})
    pools: dict[PoolName, PoolDefinition] = Field(default={})


class ProjectView(ResponseModel):
    """A project."""

    name: LongString
    description: LongString
    role: Role = Field(description="The caller's role in it.")
    max_priority: Int64 | None = Field(default=None, description="The highest priority of submitters.")
    max_active_runs: Int64 | None = None
    max_stored_bytes: Int64 | None = None
    stored_bytes: Int64 = Field(default=0, description="The size of its files when they were last measured.")


class SetMemberRequest(RequestModel):
    """A request to give a user or a group a role in a project."""

    role: MemberRole
    only_new: bool = Field(default=False, description="Whether to refuse if it is a member with another role.")
    seen_role: MemberRole | None = Field(
        default=None,
        description="The role that the caller has seen. If it has changed or ended since, nothing changes.",
    )


class ProjectMemberView(ResponseModel):
    """A user or an OIDC group that has a role in a project."""

    kind: MemberKind
    name: LongString
    role: Role
    is_disabled: bool = Field(default=False, description="Whether it is a user who has been disabled.")


class TokenQuery(RequestModel):
    """Selects the user whose API tokens are listed."""

    user: UserName | None = Field(default=None, description="The user. Only an administrator may name another one.")
