"""PgBouncer works in session mode, and its other modes are refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.servers.postgresql import run_pgbouncer
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.cli.backup import create_backup, restore_backup
from warrener_services.control_plane.db.store import open_store

pytestmark = pytest.mark.pgbouncer


async def test_session_mode_has_the_settings_of_a_direct_connection_and_restores_backups(
    postgresql_url: str, tmp_path: Path
) -> None:
    with run_pgbouncer(postgresql_url, pool_mode="session") as url:
        async with open_store(url) as store:
            await store.migrate(shards=2)
            query = "SHOW idle_in_transaction_session_timeout"
            assert await store.read_raw(lambda connection: connection.exec_driver_sql(query).scalar()) == "4s"
        settings = Settings(state=tmp_path / "state", store=url)
        await restore_backup(settings, await create_backup(settings, tmp_path / "backup"))
        async with open_store(url) as store:
            installation = await store.migrate(shards=1)
        assert (installation.shards, len(installation.restore_points)) == (2, 1)


@pytest.mark.parametrize(
    "settings",
    [
        {"pool_mode": "transaction"},
        {"pool_mode": "statement"},
        {"pool_mode": "transaction", "default_pool_size": 1},
        {"pool_mode": "transaction", "server_round_robin": 1, "min_pool_size": 3},
    ],
    ids=str,
)
async def test_other_modes_are_refused(postgresql_url: str, settings: dict[str, object]) -> None:
    with run_pgbouncer(postgresql_url, **settings) as url:
        for _ in range(3):
            async with open_store(url) as store:
                with pytest.raises(InvalidSettingsError, match="set pool_mode = session"):
                    await store.migrate(shards=1)
