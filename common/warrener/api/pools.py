"""Request and response models for worker pools."""

from __future__ import annotations

from pydantic import Field

from warrener.api.base import RequestModel, ResponseList, ResponseModel
from warrener.core.field_types import Int64, LongString, UtcDatetime
from warrener.core.pools import POOL_NAME_PATTERN
from warrener.messages.base import ProjectText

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


class AddWorkerPoolRequest(RequestModel):
    """A request to create a worker pool."""

    name: str = Field(pattern=f"^{POOL_NAME_PATTERN}$")
    projects: list[ProjectText] | None = Field(max_length=_MAX_PROJECTS, description=_PROJECTS_DESCRIPTION)
    requires_containers: bool = False


class UpdateWorkerPoolRequest(RequestModel):
    """A request to change a worker pool. Omitted fields keep their values."""

    projects: list[ProjectText] | None = Field(None, max_length=_MAX_PROJECTS, description=_PROJECTS_DESCRIPTION)
    requires_containers: bool | None = None


class RotateWorkerPoolRequest(RequestModel):
    """A request to start or finish the replacement of a pool's broker user."""

    finish: bool = Field(default=False, description="Stop accepting all but the newest user, instead of adding one.")
