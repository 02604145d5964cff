"""A deployed workflow whose uploaded files are gone, as after the upgrade from version 0.2.0 to 0.3.0."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from tests.support.gateway import NOW, set_run_state
from warrener.client.async_client import AsyncClient
from warrener.core.errors import InvalidRequestError
from warrener.model.alerts import Alert, AlertKind
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.alerts import ProcessedAlerts

WORKFLOW = {"workflow": "sums", "schedule": "0 5 * * *", "tasks": {"sum": {"shell": "cat data"}}}
ALERT = Alert(AlertKind.UPGRADE, "workflow default/sums", "Deploy it again.", project="default")


@pytest.fixture
async def workflow(client: AsyncClient, store: Store, tmp_path: Path) -> Any:
    """Deploy a workflow, let a run of it fail, and drop its upload."""
    (directory := tmp_path / "sums").mkdir()
    (directory / "data").write_text("1")
    prepared = await client.prepare(WORKFLOW, code=directory)
    await client.deploy(prepared)
    await set_run_state(store, (await client.trigger("sums")).id, "failed")
    await store.transact(
        lambda tx: tx.uploads.delete_unused("default", (), datetime(9000, 1, 1, tzinfo=UTC), is_dry_run=False)
    )
    await store.transact(lambda tx: tx.write(ChangeSet(alerts=[(ALERT, NOW)])))
    return prepared


@pytest.mark.usefixtures("workflow")
async def test_errors_say_how_to_upload_the_files_again(client: AsyncClient) -> None:
    with pytest.raises(InvalidRequestError, match="deploy the workflow again"):
        await client.trigger("sums")
    with pytest.raises(InvalidRequestError, match="deploy the workflow again"):
        await client.create_backfill("sums", "2020-01-01", "2020-01-02")
    (run,) = (await client.list_runs()).runs
    with pytest.raises(InvalidRequestError, match=f"warrener rerun {run.id} --with FILE"):
        await client.rerun(run.id)


@pytest.mark.parametrize("edit", [{}, {"schedule": "0 6 * * *"}])
async def test_deploying_again_is_a_change_and_resolves_the_alert(
    client: AsyncClient, workflow: Any, tmp_path: Path, edit: dict[str, str]
) -> None:
    assert (await client.deploy(workflow, dry_run=True)).changes == ["+ the uploaded files, which were missing"]
    assert len(await client.get("alerts", open_only=True)) == 1
    prepared = await client.prepare(WORKFLOW | edit, code=tmp_path / "sums")
    assert (await client.deploy(prepared)).changes != []
    assert [*await client.get("alerts", open_only=True)] == []
    assert (await client.deploy(prepared)).changes == []


@pytest.mark.usefixtures("workflow")
async def test_alert_that_has_been_sent_gets_a_resolution(client: AsyncClient, store: Store) -> None:
    ids = await store.read(lambda tx: tx.alerts.list_unprocessed_ids(10))
    await store.transact(lambda tx: tx.alerts.save_processed(ProcessedAlerts(opened=[*ids]), NOW))
    await client.undeploy("sums")
    (row,) = await store.read(lambda tx: tx.alerts.list_unprocessed(10))
    assert (row.incident, row.alert.resolved) == ("upgrade:workflow default/sums", True)
