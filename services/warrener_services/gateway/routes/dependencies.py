"""FastAPI dependencies and path parameters that several routes share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Depends, Path, Request

from warrener.api.links import API_PREFIX
from warrener.messages.base import ProjectText
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.auth import CALLER_SCOPE_KEY, ApiCaller

GATEWAY_SCOPE_KEY = "warrener.gateway"
"""The entry of a request's ASGI scope that holds the gateway which has received it."""


async def _get_gateway(request: Request) -> GatewayContext:
    # This function is async because FastAPI would run a synchronous one in a thread for every request.
    gateway: GatewayContext = request.scope[GATEWAY_SCOPE_KEY]
    return gateway


async def get_caller(request: Request) -> ApiCaller:
    """Return the caller of a request that the middleware has authenticated."""
    caller: ApiCaller = request.scope[CALLER_SCOPE_KEY]
    return caller


def create_router(prefix: str = "", tags: Sequence[str] = ()) -> APIRouter:
    """Create a router for authenticated routes under the API prefix."""
    return APIRouter(prefix=API_PREFIX + prefix, tags=[*tags], dependencies=[Depends(get_caller)])


CallerDep = Annotated[ApiCaller, Depends(get_caller)]
GatewayDep = Annotated[GatewayContext, Depends(_get_gateway)]
RunIdParam = Annotated[
    str,
    Path(description="The run's ID, a unique prefix of it, or `last` for the most recently submitted top-level run."),
]
TaskNameParam = Annotated[str, Path(description="The task's name.")]


async def _get_project(caller: CallerDep, project: ProjectText | None = None) -> str:
    return project or caller.project


ProjectDep = Annotated[str, Depends(_get_project)]
