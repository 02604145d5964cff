"""Logs count for their project's storage quota, and a cleanup frees them when the project is over it."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest
from sqlalchemy import insert, update

from tests.support.databases import POSTGRESQL
from tests.support.gateway import make_settings, run_gateway
from warrener.core.errors import WarrenerError
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db.tables import logs, runs

WORKFLOW = {"workflow": "w", "tasks": {"a": {"argv": ["true"]}}}
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
async def test_logs_fill_the_quota_until_a_cleanup(
    database: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    settings = make_settings(tmp_path, store=url)
    async with run_gateway(settings) as client, open_store(settings.store_url) as store:
        await client.apply({"projects": {"default": {"quotas": {"storage": "1MB"}}}})
        finished, running = await client.submit(WORKFLOW), await client.submit(WORKFLOW)
        chunk = {"n": 0, "attempt": 1, "stream": "stdout", "text": "\N{MICRO SIGN}" * 50_000}
        rows = [chunk | {"run": finished.id, "start": 50_000 * n} for n in range(11)]
        rows.append(chunk | {"run": running.id, "start": 0})
        end = update(runs).filter_by(id=finished.id).values(state="succeeded", finished_at=LONG_AGO)
        await store._run(
            lambda connection: (connection.execute(insert(logs), rows), connection.execute(end)), "transact"
        )

        for _ in range(2):  # The second time, the size of the finished run's logs is known.
            assert sum(row.stored_bytes for row in (await client.get_usage(LONG_AGO)).rows) == 1_200_000
        with pytest.raises(WarrenerError, match="its quota is"):
            await client.submit(WORKFLOW)

        (freed,) = (await client.clean(older_than_s=86_400)).items
        assert (freed.kind, freed.count, freed.size_bytes) == ("logs of runs", 1, 1_100_000)
        texts = await store.read_raw(lambda connection: connection.execute(logs.select()).all())
        assert {row.run: row.text[:15] for row in texts} == {finished.id: "[warrener clean", running.id: "\xb5" * 15}
        assert sum(row.stored_bytes for row in (await client.get_usage(LONG_AGO)).rows) == 100_000
