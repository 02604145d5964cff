"""The targets file: the targets of the deployment and their programs, as admins describe them."""

from __future__ import annotations

import json

from fastapi import APIRouter

from warrener.client.views.fleet import TargetsAsked, TargetsView
from warrener.errors import Conflict
from warrener.store import Transaction
from warrener.store.targets import TargetsRow
from warrener.values.json_text import compact
from warrener.workflows.targets_file.described import read_described

from .given import TheGateway

router = APIRouter(prefix="/targets", tags=["deployment"])


@router.get("", operation_id="targets", summary="Return the targets file")
async def targets(gateway: TheGateway) -> TargetsView:
    """Return the file that holds now. Before the first one, its version is 0."""
    row, drains = await gateway.read(lambda tx: (tx.targets.newest(), tx.restraints.drains()))
    paused = {
        drain.name: f"by {drain.by}" + (f": {drain.reason}" if drain.reason else "")
        for drain in drains
        if drain.what == "target"
    }
    return (TargetsView(version=0) if row is None else _view(row)).model_copy(update={"paused": paused})


@router.put("", operation_id="apply_targets", summary="Let another targets file hold")
async def apply(asked: TargetsAsked, gateway: TheGateway) -> TargetsView:
    """Answer once the file is committed. Runs that are planned from now on live by it; the others stay as they are.

    `after` is the version that it follows: if somebody else was quicker, nothing changes.
    """
    read_described(asked.file)
    row = TargetsRow(asked.after + 1, compact(asked.file), asked.by, gateway.clock.now())

    def write(tx: Transaction) -> TargetsRow:
        newest = tx.targets.newest()
        if newest is not None and (newest.version, newest.text) == (row.version, row.text):
            return newest  # the answer to the same request was lost
        if (0 if newest is None else newest.version) != asked.after:
            raise Conflict(
                "somebody else has applied another targets file meanwhile; look at it, and apply yours again"
            )
        tx.targets.add(row)
        return row

    found = await gateway.write(write)
    gateway.heed_targets()
    return _view(found)


def _view(row: TargetsRow) -> TargetsView:
    return TargetsView(version=row.version, file=json.loads(row.text), by=row.by, at=row.at)
