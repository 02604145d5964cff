"""Deploy many workflows quickly by writing them directly to the store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Any

from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import serialize_schedule
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, ScheduleChanges
from warrener_services.control_plane.db.rows.schedules import (
    WorkflowDeploymentRow,
    build_schedule_name,
    get_schedule_shard,
)
from warrener_services.control_plane.runs.run_admission import build_definition_row


async def deploy_workflows(store: Store, workflows: Iterable[Mapping[str, Any]], since: datetime) -> list[str]:
    """Deploy new workflows whose schedules fire after `since`, and return the schedule names."""
    left, names = map(WorkflowDefinition.parse, workflows), []
    while some := [*islice(left, 200)]:
        names += await store.transact(partial(_write_deployments, some, since))
    return names


def _write_deployments(definitions: Sequence[WorkflowDefinition], since: datetime, tx: Transaction) -> list[str]:
    shards, names = (
        len(tx.shards.list_all()),
        [build_schedule_name("default", definition.name) for definition in definitions],
    )
    homes = [(get_schedule_shard(name, shards), name) for name in names]
    tx.write(
        ChangeSet(
            runs=RunChanges(definitions=[build_definition_row(definition) for definition in definitions]),
            schedules=ScheduleChanges(refreshes=homes),
        )
    )
    for one, (shard, name) in zip(definitions, homes, strict=True):
        tx.schedules.deploy(
            WorkflowDeploymentRow(name, 1, one.digest, serialize_schedule(one.definition), since, "clock", "", since),
            shard,
        )
    return names
