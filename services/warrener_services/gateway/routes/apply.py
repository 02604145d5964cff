"""The route that applies a file with objects of several kinds."""

from __future__ import annotations

from typing import Annotated

from fastapi import Query

from warrener.api.admin import ApplyRequest, ApplyResponse
from warrener.messages.base import ProjectText
from warrener_services.gateway.kinds.apply import apply_file
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(tags=["apply"])


@router.post("/apply", summary="Create or replace the objects of a file")
async def apply(
    request: ApplyRequest,
    gateway: GatewayDep,
    project: Annotated[ProjectText | None, Query(description="The project of sources and subscriptions.")] = None,
) -> ApplyResponse:
    """Do what `PUT /{section}/{name}` does for each object in a file, either for all objects or for none.

    Each section needs the role that its `PUT` needs. Without `prune`, objects that the file omits are left alone.
    """
    del project  # The authorization has selected it.
    return await apply_file(gateway, request)
