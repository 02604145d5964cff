"""The route that deletes the files of old runs."""

from __future__ import annotations

from datetime import timedelta

from warrener.api.run_files import CleanupRequest, CleanupView
from warrener_services.gateway.cleanup import clean_project
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["runs"])


@router.post("/cleanups", summary="Delete the files of old runs")
async def clean(request: CleanupRequest, project: ProjectDep, gateway: GatewayDep) -> CleanupView:
    """Delete a project's files at all sites and targets, and the cache entries that refer to them.

    What unfinished runs, deployments, and each workflow's latest and latest successful runs use is kept.
    """
    keep_since = gateway.clock.now() - timedelta(seconds=request.older_than_s)
    return await clean_project(gateway, project, keep_since, is_dry_run=request.dry_run, force=request.force)
