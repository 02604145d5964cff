"""Tests for retention, including the deletion of workflow definitions that no run uses."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from tests.support.scheduler_harness import memory_store
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.runs import WorkflowDefinitionRow
from warrener_services.scheduler.loop.retention import RetentionCleaner, RetentionPolicy


@pytest.mark.parametrize(("stored", "shard", "is_retained"), [("30d", 0, False), ("30d", 3, True), ("10s", 0, True)])
async def test_unused_definition_is_deleted_by_leader_of_first_shard(
    stored: str, shard: int, is_retained: bool
) -> None:
    policy = RetentionPolicy(run_retention={"30d": timedelta(days=30), "10s": timedelta(seconds=10)}[stored])
    with memory_store() as store:
        await store.migrate(shards=4)
        unused = WorkflowDefinitionRow("d", "{}")
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(definitions=[unused]))))
        await RetentionCleaner(store, SystemClock(), lambda _: policy).purge({shard: 0})
        assert (await store.read(lambda tx: tx.runs.get_definition("d")) is not None) is is_retained


@pytest.mark.parametrize(
    ("name", "value", "is_retained"),
    [
        ("run_retention", "forever", True),
        ("dead_letter_retention", "of a newer version", True),
        ("log", "of a newer version", False),
    ],
)
async def test_retention_uses_database_configuration_before_gossip_delivers_it(
    name: str, value: str, is_retained: bool
) -> None:
    policy = partial(RetentionPolicy.from_settings, Settings(run_retention=timedelta(days=30)))
    with memory_store() as store:
        await store.migrate(shards=4)
        unused = WorkflowDefinitionRow("d", "{}")
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(definitions=[unused]))))
        await store.transact(lambda tx: tx.configuration.set(name, value, datetime.now(UTC)))
        await RetentionCleaner(store, SystemClock(), policy).purge({0: 0})
        assert (await store.read(lambda tx: tx.runs.get_definition("d")) is not None) is is_retained


async def test_purge_stops_when_retention_policy_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = [500, 500, 0]

    async def step(*_: object) -> int:
        await store.transact(lambda tx: tx.configuration.set("run_retention", "forever", datetime.now(UTC)))
        return steps.pop(0)

    monkeypatch.setattr(RetentionCleaner, "_purge_batch", step)
    policy = partial(RetentionPolicy.from_settings, Settings(run_retention=timedelta(hours=1)))
    with memory_store() as store:
        await store.migrate(shards=4)
        assert await RetentionCleaner(store, SystemClock(), policy).purge({0: 0}) == 500
