"""Request and response models for worker pools."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from pydantic import AfterValidator, BeforeValidator, Field

from warrener.api.base import RequestModel, ResponseList, ResponseModel
from warrener.api.installation import PoolHostsDefinition
from warrener.formats.field_types import Int64, LongString, UtcDatetime
from warrener.messages.base import ProjectText
from warrener.model.pools import POOL_NAME_PATTERN

_MAX_PROJECTS = 1_000
_PROJECTS_DESCRIPTION = (
    "The projects that the pool serves. Null means all, or for the pool `default`, those that no other pool lists."
)


class WorkerPoolView(ResponseModel):
    """A group of workers that share a broker user, and that receive only the work of certain projects."""

    name: LongString
    projects: ResponseList[LongString] | None = Field(default=None, description=_PROJECTS_DESCRIPTION)
    users: ResponseList[LongString] = Field(
        description="The pool's broker users, newest first. There are several until a rotation is finished."
    )
    accepts_service_user: bool = Field(description="Whether its workers may also use the services' broker user.")
    requires_containers: bool
    revoked_at: UtcDatetime | None = None
    workers: Int64 = Field(description="The number of running workers.")
    slots: Int64 = Field(description="The total slots of these workers.")


class WorkerPoolChangeResponse(WorkerPoolView):
    """A pool after a change."""

    retired_users: ResponseList[LongString] = Field(
        default=[], description="The broker users that are no longer accepted, and should be deleted from the broker."
    )


def _validate_pool_name(name: str) -> str:
    if not re.fullmatch(POOL_NAME_PATTERN, name):
        raise ValueError("a pool name has up to 32 characters of a-z and 0-9, with _ or - between them")
    return name


def _parse_projects(value: object) -> object:
    if value != "all" and not isinstance(value, list):
        raise ValueError("expected a list of projects, such as [genomics], or `all`")
    return None if value == "all" else value


PoolName = Annotated[str, AfterValidator(_validate_pool_name)]


class PoolDefinition(PoolHostsDefinition):
    """A worker pool in the section `pools` of a file."""

    projects: Annotated[
        Annotated[list[ProjectText], Field(max_length=_MAX_PROJECTS)] | None,
        BeforeValidator(_parse_projects, json_schema_input_type=list[str] | Literal["all"]),
    ] = Field(description="The projects that it serves. For the pool `default`, `all` means those that no pool lists.")
    require_containers: bool = Field(default=False, description="Whether all its jobs must run in containers.")


class RotateWorkerPoolRequest(RequestModel):
    """A request to start or finish the replacement of a pool's broker user."""

    finish: bool = Field(default=False, description="Stop accepting all but the newest user, instead of adding one.")
