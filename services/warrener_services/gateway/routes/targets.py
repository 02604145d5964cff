"""Routes for the targets file, in which administrators describe the installation's targets and applications."""

from __future__ import annotations

from fastapi import APIRouter

from warrener.api.admin import ApplyFileRequest, TargetsView
from warrener.workflow.targets_config import parse_targets_config
from warrener_services.gateway.routes.admin_files import add_file_version, get_file_view_fields
from warrener_services.gateway.routes.dependencies import GatewayDep

router = APIRouter(prefix="/targets", tags=["targets"])


@router.get("", summary="Get the targets file")
async def get_targets(gateway: GatewayDep) -> TargetsView:
    """Return the current targets file. Its version is 0 if no file has been applied yet."""
    now = gateway.clock.now()
    row, suspensions = await gateway.read(lambda tx: (tx.targets.get_latest(), tx.suspensions.load(now).list_all()))
    paused = {item.name: item.format_origin() for item in suspensions if item.scope == "target"}
    return TargetsView(**get_file_view_fields(row), paused=paused)


@router.put("", summary="Replace the targets file")
async def apply_targets(request: ApplyFileRequest, gateway: GatewayDep) -> TargetsView:
    """Replace the targets file. The response is sent once the file is committed.

    The new file applies only to runs that are planned afterwards. `after` must be the version that the file replaces.
    If someone else has applied another version in the meantime, nothing is changed.
    """
    parse_targets_config(request.file)
    found = await gateway.write(lambda tx: add_file_version(tx.targets, "targets", request, gateway.clock.now()))
    gateway.invalidate_admin_files()
    return TargetsView(**get_file_view_fields(found))
