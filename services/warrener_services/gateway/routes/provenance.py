"""The provenance of a run."""

from __future__ import annotations

import asyncio
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from fastapi.responses import JSONResponse

from warrener_services.gateway.provenance.collector import ProvenanceFacts
from warrener_services.gateway.provenance.prov_json import as_prov
from warrener_services.gateway.provenance.ro_crate import as_crate
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import TheGateway, TheRun

router = APIRouter(tags=["runs"])
_Form = Annotated[Literal["ro-crate", "prov-json"], Query(alias="format")]


@router.get("/runs/{run}/provenance", summary="Export the provenance of a run")
async def provenance(run: TheRun, gateway: TheGateway, form: _Form = "ro-crate") -> JSONResponse:
    """Return `ro-crate-metadata.json`, or PROV-JSON. Of a large run it says what it leaves out."""
    facts, now = await gateway.read(lambda tx: ProvenanceFacts(tx, find_run(tx, run))), gateway.clock.now()
    return await asyncio.to_thread(lambda: JSONResponse(as_crate(facts, now) if form == "ro-crate" else as_prov(facts)))
