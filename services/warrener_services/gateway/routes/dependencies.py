"""The arguments that routes share: the caller, the gateway, and the parts of the path."""

from __future__ import annotations

from typing import Annotated

from fastapi import Depends, Path, Request

from warrener.messages.base import ProjectText
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import HOLDER, Caller


async def _gateway(request: Request) -> Gateway:
    # FastAPI would call a plain function in a thread, for each request.
    gateway: Gateway = request.app.state.gateway
    return gateway


async def caller_of(request: Request) -> Caller:
    """Return the sender of a request that the guard let in."""
    del request
    return HOLDER


TheCaller = Annotated[Caller, Depends(caller_of)]
TheGateway = Annotated[Gateway, Depends(_gateway)]
TheRun = Annotated[str, Path(description="A run's id, or the beginning of one (at least 4 characters).")]
TheTask = Annotated[str, Path(description="A task's name.")]


async def _project(caller: TheCaller, project: ProjectText | None = None) -> str:
    return project or caller.project


TheProject = Annotated[str, Depends(_project)]
