"""A setting that cannot take effect is reported when its service starts."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.messages.signing import create_keys
from warrener_services.control_plane.db.store import open_store
from warrener_services.data_staging import __main__ as data_staging
from warrener_services.scheduler import __main__ as scheduler


@pytest.mark.parametrize("prefix", ["", "ro:"])
async def test_staging_root_must_exist(tmp_path: Path, prefix: str) -> None:
    settings = Settings.read(state=tmp_path / "state", stage_roots=f"{prefix}{tmp_path}/typo")
    with pytest.raises(InvalidSettingsError, match="typo, which is not a directory"):
        await data_staging.run(settings)


async def test_shard_count_mismatch_is_reported(tmp_path: Path) -> None:
    settings = Settings.read(state=tmp_path, broker=f"memory://{tmp_path.name}", shards=2)
    create_keys(settings.keys_dir)
    async with open_store(settings.store_url) as store:
        await store.migrate(shards=4)
    with capture_logs() as logs:
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(scheduler.run(settings))
            (line,) = await wait_until(lambda: [log for log in logs if "WARRENER_SHARDS" in log["event"]])
            running.cancel()
    assert (line["configured"], line["actual"]) == (2, 4)
