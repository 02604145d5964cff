"""Starting linked runs and deleting chains, through real gateways."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL
from tests.support.gateway import WORKFLOW, make_settings, run_gateway, set_run_state
from warrener.client.async_client import AsyncClient
from warrener.core.errors import ConflictError
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store


async def submit_failed_run(client: AsyncClient, store: Store, key: str = "k") -> str:
    run = (await client.submit(WORKFLOW, key=key)).id
    await set_run_state(store, run, "failed")
    return run


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
async def test_simultaneous_reruns_start_one_linked_run(
    database: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else f"sqlite:///{tmp_path}/shared.db"
    async with (
        run_gateway(make_settings(tmp_path / "a", store=url)) as client,
        run_gateway(make_settings(tmp_path / "b", store=url)) as other,
        open_store(url) as store,
    ):
        for key in "abcde":
            run = await submit_failed_run(client, store, key)
            requests = [sender.rerun(run) for sender in (client, other, client, other)]
            results = await asyncio.gather(*requests, return_exceptions=True)
            (linked,) = [result for result in results if not isinstance(result, ConflictError)]
            first = await client.get_status(run)
            assert [member.id for member in first.chain] == [run, linked.id]
            assert first.latest_run == linked.id
        assert len((await client.list_runs(continued=True)).runs) == 10


async def test_rerun_with_a_key_can_be_repeated(client: AsyncClient, store: Store) -> None:
    run = await submit_failed_run(client, store)
    linked = await client.rerun(run, key="again")
    assert (await client.rerun(run, key="again")).id == linked.id


async def test_key_leads_to_the_latest_run_with_the_same_parameters(client: AsyncClient, store: Store) -> None:
    run = await submit_failed_run(client, store)
    linked = await client.rerun(run)
    await set_run_state(store, linked.id, "failed")
    await client.rerun(run, params={"day": "friday"})
    repeated = await client.submit(WORKFLOW, key="k")
    assert (repeated.id, repeated.new) == (linked.id, False)


async def test_chain_is_deleted_as_a_whole(client: AsyncClient, store: Store) -> None:
    other = await submit_failed_run(client, store, "other")
    run = await submit_failed_run(client, store)
    linked = await client.rerun(run)
    with pytest.raises(ConflictError, match=f"run {linked.id} has not finished"):
        await client.delete_run(run)
    await set_run_state(store, linked.id, "succeeded")
    await client.delete_run(run)
    assert [run.id for run in (await client.list_runs(continued=True)).runs] == [other]
