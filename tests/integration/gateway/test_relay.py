"""The transactional relay: runs are submitted inside transactions of an application's own database."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import asyncpg
import pytest
from sqlalchemy import NullPool, create_engine

from tests.support.gateway import WORKFLOW
from warrener import AsyncClient, InvalidRequestError, UnavailableError
from warrener.messages.signing import create_keys, read_submit_key
from warrener_plugins.relay.outbox_delivery import RelayedSubmissionResult, SubmissionOutboxTable, deliver_pending
from warrener_plugins.relay.transactional_submitter import TransactionalSubmitter


@pytest.fixture
def submissions(tmp_path: Path) -> TransactionalSubmitter:
    create_keys(tmp_path)
    return TransactionalSubmitter(tmp_path, owner="shop")


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[sqlite3.Connection]:
    await SubmissionOutboxTable(f"sqlite:///{tmp_path}/shop").create()
    with closing(sqlite3.connect(tmp_path / "shop")) as connection:
        yield connection


async def run_relay(client: AsyncClient, directory: Path, url: str = "") -> list[RelayedSubmissionResult]:
    async with SubmissionOutboxTable(url or f"sqlite:///{directory}/shop") as table:
        return [item async for item in deliver_pending(table, client, read_submit_key(directory))]


async def list_run_keys(client: AsyncClient) -> list[str]:
    return sorted(run.key for run in (await client.list_runs()).runs)


async def test_committed_submission_creates_one_run_despite_relay_failure(
    client: AsyncClient, submissions: TransactionalSubmitter, shop: sqlite3.Connection, tmp_path: Path
) -> None:
    submissions.submit(shop, WORKFLOW, key="undone")
    shop.rollback()
    with create_engine(f"sqlite:///{tmp_path}/shop", poolclass=NullPool).begin() as connection:
        submissions.submit(connection, WORKFLOW, {"day": "'; --ü"}, key="done", not_before="2030-01-01T00:00:00Z")
    shop.execute("CREATE TRIGGER t BEFORE DELETE ON warrener_submissions BEGIN SELECT RAISE(FAIL, 'no'); END")
    async with AsyncClient("http://127.0.0.1:1") as nobody:
        for gateway in (nobody, client):
            with pytest.raises(UnavailableError):
                await run_relay(gateway, tmp_path)
    assert await list_run_keys(client) == ["done"]
    shop.execute("DROP TRIGGER t")
    assert [len(await run_relay(client, tmp_path)) for _ in range(2)] == [1, 0]
    assert await list_run_keys(client) == ["done"]


async def test_forged_and_rejected_rows_are_marked_failed_and_block_no_others(
    client: AsyncClient, submissions: TransactionalSubmitter, shop: sqlite3.Connection, tmp_path: Path
) -> None:
    with shop:
        submissions.submit(shop, WORKFLOW, key="forged")
        shop.execute("UPDATE warrener_submissions SET body = replace(body, 'plot', 'evil')")
        shop.execute("INSERT INTO warrener_submissions (body, signature) VALUES (x'ff', CAST(x'ff' AS TEXT))")
        submissions.submit(shop, WORKFLOW, key="refused", task_class="none-such")
        submissions.submit(shop, WORKFLOW, key="good")
        for wrong in ({"key": "k", "params": {"night": 1}}, {"key": None}, {"key": "k", "strict": True}):
            with pytest.raises(InvalidRequestError):
                submissions.submit(shop, WORKFLOW, **wrong)
    assert [bool(item.error) for item in await run_relay(client, tmp_path)] == [True, True, True, False]
    assert await run_relay(client, tmp_path) == []
    await SubmissionOutboxTable(f"sqlite:///{tmp_path}/shop").retry_failed()
    assert len(await run_relay(client, tmp_path)) == 3
    assert await list_run_keys(client) == ["good"]


@pytest.mark.postgresql
async def test_late_commit_is_relayed_and_two_relays_create_no_duplicates(
    client: AsyncClient, submissions: TransactionalSubmitter, postgresql_url: str, tmp_path: Path
) -> None:
    async with SubmissionOutboxTable(postgresql_url) as table:
        with pytest.raises(InvalidRequestError, match="--init"):
            await table.list_pending(0)
        await table.create()
    async with asyncpg.create_pool(postgresql_url, min_size=2) as pool, pool.acquire() as slow, slow.transaction():
        with pytest.raises(InvalidRequestError, match="submit_async"):
            submissions.submit(slow, WORKFLOW, key="unawaited")
        await submissions.submit_async(slow, WORKFLOW, key="slow")
        await submissions.submit_async(pool, WORKFLOW, key="quick")
        await run_relay(client, tmp_path, postgresql_url)
        assert await list_run_keys(client) == ["quick"]
    await asyncio.gather(*(run_relay(client, tmp_path, postgresql_url) for _ in range(2)))
    assert await list_run_keys(client) == ["quick", "slow"]
