"""Routes that summarize a run of any size: its graph, its timeline and its resource use."""

from __future__ import annotations

from typing import Annotated

from fastapi import Query
from pydantic import Field

from warrener.api.base import RequestModel
from warrener.api.run_graphs import RunGraphView, RunResourcesView, RunTimelineView
from warrener.formats.field_types import MAX_DURATION_S, SanitizeForStorage
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router

router = create_router(prefix="/runs/{run}", tags=["runs"])


class TimelineRequest(RequestModel):
    """The part of a run's timeline to return."""

    group: Annotated[str, Field(max_length=1_000), SanitizeForStorage] = Field(
        default="", description="Show the tasks of this group of the run's graph."
    )
    from_s: float | None = Field(
        default=None,
        ge=0,
        le=MAX_DURATION_S,
        allow_inf_nan=False,
        description="The start of the window, in seconds since the run was accepted.",
    )
    to_s: float | None = Field(
        default=None, ge=0, le=MAX_DURATION_S, allow_inf_nan=False, description="The end of the window."
    )


@router.get("/graph", summary="Get the graph of a run's task groups")
async def get_graph(run: RunIdParam, gateway: GatewayDep) -> RunGraphView:
    """Return the run's tasks as at most 60 groups, with counts by state and times, and the edges between the groups.

    In a small run, each task or map is a group. In a larger one, tasks with the same `group` field or with similar
    names are combined. The groups change only if the run's definition or parameters do.
    """
    return await gateway.graphs.get_graph(await gateway.read(lambda tx: find_run(tx, run)))


@router.get("/timeline", summary="Get the timeline and the critical path of a run")
async def get_timeline(
    run: RunIdParam, request: Annotated[TimelineRequest, Query()], gateway: GatewayDep
) -> RunTimelineView:
    """Return when the run's tasks were queued and running, and how the time along its critical path was spent.

    A run with up to 60 tasks has a row for each task, and a larger one has a row for each group. With `group`, there
    are rows for up to 60 of that group's tasks in the window: critical ones, failed ones, and then the slowest.
    """
    row = await gateway.read(lambda tx: find_run(tx, run))
    return await gateway.graphs.get_timeline(row, gateway.clock.now(), **request.model_dump())


@router.get("/resources", summary="Get the resources that a run used and requested")
async def get_resources(run: RunIdParam, gateway: GatewayDep) -> RunResourcesView:
    """Return the CPU time, memory and disk traffic of each group of the run's graph, together with its requests."""
    return await gateway.graphs.get_resources(await gateway.read(lambda tx: find_run(tx, run)))
