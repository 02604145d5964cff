"""The route that exports the provenance of a run."""

from __future__ import annotations

import asyncio
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from fastapi.responses import JSONResponse

from warrener_services.gateway.permissions import VIEW_OBJECT
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, requires
from warrener_services.gateway.storage.site_files import SiteFileClient

router = APIRouter(tags=["runs"])
_FormatParam = Annotated[Literal["ro-crate", "prov-json"], Query(alias="format")]


@router.get("/runs/{run}/provenance", summary="Export the provenance of a run")
@requires(VIEW_OBJECT)
async def get_provenance(run: RunIdParam, gateway: GatewayDep, form: _FormatParam = "ro-crate") -> JSONResponse:
    """Return a run's provenance as `ro-crate-metadata.json` or as PROV-JSON.

    The document for a large run may be incomplete, in which case it states what was omitted.
    """
    # Every gateway imports this module when it starts.
    from warrener_plugins.provenance.collector import RunProvenance
    from warrener_plugins.provenance.prov_json import build_prov_json
    from warrener_plugins.provenance.ro_crate import build_ro_crate

    facts = await gateway.read(lambda tx: RunProvenance(tx, find_run(tx, run)))
    now = gateway.clock.now()
    await facts.read_files(SiteFileClient(gateway, facts.run.project))
    return await asyncio.to_thread(
        lambda: JSONResponse(build_ro_crate(facts, now) if form == "ro-crate" else build_prov_json(facts))
    )
