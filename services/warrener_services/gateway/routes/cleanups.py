"""The routes that report what runs use, and that delete runs or their files."""

from __future__ import annotations

from datetime import datetime, timedelta

from warrener.api.run_files import CleanupRequest, CleanupView, OwnerUsageView, UsageReportView
from warrener.core.errors import InvalidRequestError
from warrener.formats.field_types import UtcDatetime
from warrener.model.users import Role
from warrener_services.control_plane.configuration.quotas import describe_full_storage
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, ProjectDep, RunIdParam, create_router
from warrener_services.gateway.storage import cleanup

router = create_router(tags=["runs"])


@router.post("/cleanups", summary="Delete the files of old runs")
async def clean(request: CleanupRequest, project: ProjectDep, gateway: GatewayDep) -> CleanupView:
    """Delete a project's files at all sites and targets, and the cache entries that refer to them.

    What unfinished runs, deployments, and each workflow's latest and latest successful runs use is kept. If the
    project is over its quota, those runs lose their failed jobs' files, their checkpoints and their full logs.
    """
    if request.older_than_s is None and await gateway.read(lambda tx: tx.file_references.has_application_runs(project)):
        raise InvalidRequestError(
            f"the project {project} has the only copy of its applications' results; say how long their users keep "
            "them, as in --older-than 30d"
        )
    min_age = timedelta(seconds=request.older_than_s or 0)
    keep_since = gateway.clock.now() - min_age
    is_personal = gateway.local_server is not None
    row = await gateway.read(lambda tx: tx.projects.get(project))
    return await cleanup.clean_project(
        gateway,
        project,
        keep_since,
        is_dry_run=request.dry_run,
        force=request.force,
        margin=min(min_age, cleanup.MAX_MARGIN),
        checks_published=is_personal,
        trims=bool(describe_full_storage(row)),
    )


@router.post("/runs/{run}/delete", summary="Delete a run with its logs and files")
async def delete_run(run: RunIdParam, gateway: GatewayDep) -> CleanupView:
    """Delete a finished run. Files and code that other runs or deployments use are kept.

    The run is deleted even if some files cannot be reached. The next cleanup then deletes those.
    """
    return await cleanup.delete_run(gateway, await gateway.read(lambda tx: find_run(tx, run)))


@router.get("/usage", summary="Get the CPU time and storage of each project and user")
async def get_usage(since: UtcDatetime, caller: CallerDep, gateway: GatewayDep) -> UsageReportView:
    """Report on the runs since a time that are still in the database, in the projects that the caller maintains."""
    report = UsageReportView(rows=[], errors=[])
    for project in sorted(await gateway.read(lambda tx: tx.file_references.list_projects())):
        if caller.has_role(project, Role.MAINTAINER) and caller.selected_project in (None, project):
            await _add_usage(report, gateway, project, since)
    return report


async def _add_usage(report: UsageReportView, gateway: GatewayContext, project: str, since: datetime) -> None:
    times = await gateway.read(lambda tx: tx.file_references.sum_usage(project, since))
    sizes, errors = await cleanup.measure_storage(gateway, project)
    report.errors.extend(f"the storage of {project} is incomplete: {error}" for error in errors)
    for owner in sorted(times.keys() | sizes.keys()):
        runs, jobs, cpu_s, reserved_cpu_s = times.get(owner, (0, 0, 0, 0))
        row = OwnerUsageView(
            project=project,
            owner=owner,
            runs=runs,
            jobs=jobs,
            cpu_s=cpu_s,
            reserved_cpu_s=reserved_cpu_s,
            stored_bytes=sizes[owner],
        )
        report.rows.append(row)
