"""Many deployed workflows, written straight into a store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Any

from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.schedules import DeployedRow, home_shard, schedule_name
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener.workflow.spec.schedule import rule_text


async def deploy(store: Store, workflows: Iterable[Mapping[str, Any]], since: datetime) -> list[str]:
    """Deploy new workflows, which fire after a moment; return the names of their schedules."""
    left, names = map(Definition.parse, workflows), []
    while some := [*islice(left, 200)]:
        names += await store.transact(partial(_write, some, since))
    return names


def _write(definitions: Sequence[Definition], since: datetime, tx: Transaction) -> list[str]:
    shards, names = len(tx.shards.all()), [schedule_name("default", one.name) for one in definitions]
    homes = [(home_shard(name, shards), name) for name in names]
    tx.write(Changes(definitions=[definition_row(one, since) for one in definitions], stirred=homes))
    for one, (shard, name) in zip(definitions, homes, strict=True):
        tx.schedules.deploy(
            DeployedRow(name, 1, one.digest, rule_text(one.definition), since, "clock", "", since), shard
        )
    return names
