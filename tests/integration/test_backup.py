"""Backups: whole, private, and brought back as a new incarnation."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import Refused, StoreUnavailable
from warrener.core.ids import RunId, new_run_id
from warrener.db.backup import bring_store_back
from warrener.db.base import Changes, Deployment
from warrener.db.rows.retention import PastRow
from warrener.db.rows.runs import RunFilter, RunRow
from warrener.db.store import open_store
from warrener.maintenance.archive import Archive, Archived
from warrener.maintenance.backup import back_up, bring_back, read_backup
from warrener.messages.signing import make_keys

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
RNG = Random(1)


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.postgresql)])
def settings(request: pytest.FixtureRequest, tmp_path: Path) -> Settings:
    store = request.getfixturevalue("postgresql_url") if request.param == "postgresql" else ""
    settings = Settings(state=tmp_path / "a state?", store=store)
    make_keys(settings.keys_folder)
    Archive(settings.archive_folder, "one").append([PastRow("runs", RunId("x"), NOW, {"id": "x"})])
    return settings


async def accept(settings: Settings, key: str) -> RunId:
    """Add a run, as a program of the deployment would."""
    store = open_store(settings.store_url)
    await store.migrate(shards=4)
    run = RunRow(new_run_id(NOW, 1, RNG), 1, "me", key, "w", "d", "{}", None, None, "accepted", NOW)
    await store.apply(lambda _: (None, Changes(new_runs=[run])))
    await store.close()
    return run.id


async def found(settings: Settings) -> tuple[list[str], Deployment]:
    store = open_store(settings.store_url)
    deployment = await store.migrate(shards=4)
    runs = await store.read(lambda tx: tx.runs.list(RunFilter()))
    await store.close()
    return sorted(run.key for run in runs), deployment


async def test_a_deployment_comes_back_as_it_was(settings: Settings, tmp_path: Path) -> None:
    last = await accept(settings, "before")
    open_elsewhere = open_store(settings.store_url)  # a backup needs nobody to stop
    await open_elsewhere.read(lambda tx: tx.shards.all())
    backup = await back_up(settings, tmp_path / "backup")
    await accept(settings, "after")
    assert {path.name for path in tmp_path.iterdir()} >= {"backup"}
    assert not list(tmp_path.glob(".*"))
    assert (tmp_path / "backup").stat().st_mode & 0o777 == 0o700
    assert all(path.stat().st_mode & 0o777 == 0o600 for path in (tmp_path / "backup/keys").iterdir())

    with pytest.raises(Refused, match=r"stop .* first"):
        await bring_back(settings, backup)
    await open_elsewhere.close()
    (settings.keys_folder / "claims.key").unlink()
    numbers = [await bring_back(settings, read_backup(tmp_path / "backup")) for _ in range(2)]
    assert numbers[1] > numbers[0]
    keys, deployment = await found(settings)
    assert keys == ["before"]
    assert [(one.number, one.last_run) for one in deployment.incarnations] == [(numbers[1], last)]
    assert (settings.keys_folder / "claims.key").stat().st_mode & 0o777 == 0o600
    assert [run for run, _ in Archived(settings.archive_folder).runs()] == ["x"]


async def test_a_damaged_backup_changes_nothing(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    make_keys(settings.keys_folder)
    await accept(settings, "one")
    await back_up(settings, tmp_path / "backup")
    with pytest.raises(Refused, match="is there already"):
        await back_up(settings, tmp_path / "backup")
    with (tmp_path / "backup/store.db").open("r+b") as file:
        file.seek(5000)
        file.write(b"?")
    with pytest.raises(Refused, match=r"store\.db is missing, or is not as it was written"):
        read_backup(tmp_path / "backup")
    (tmp_path / "backup/manifest.json").write_text("[]")
    with pytest.raises(Refused, match="is no backup"):
        read_backup(tmp_path / "backup")
    assert (await found(settings))[0] == ["one"]


async def test_nothing_changes_while_programs_run(settings: Settings, tmp_path: Path) -> None:
    await accept(settings, "one")
    backup = await back_up(settings, tmp_path / "backup")
    key = settings.keys_folder / "claims.key"
    key.write_text("ab" * 32)
    store = open_store(settings.store_url)
    await store.now()
    with pytest.raises(Refused, match="stop"):
        await bring_back(settings, backup)
    await store.close()
    assert key.read_text() == "ab" * 32


async def test_a_copy_of_another_product_is_refused_with_what_to_set(settings: Settings, tmp_path: Path) -> None:
    with pytest.raises(Refused, match=r"has a copy of .*; set (it|WARRENER_STORE) to"):
        await bring_store_back(settings.store_url, tmp_path)


async def test_a_replaced_database_keeps_what_a_killed_program_had_written(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    make_keys(settings.keys_folder)
    await accept(settings, "one")
    backup = await back_up(settings, tmp_path / "backup")
    path = settings.state / "warrener.db"
    with closing(sqlite3.connect(path)) as program:
        program.execute("UPDATE runs SET key = 'last'")
        program.commit()
        left = {Path(f"{path}{end}"): Path(f"{path}{end}").read_bytes() for end in ("", "-wal")}
    for file, content in left.items():
        file.write_bytes(content)
    await bring_back(settings, backup)
    assert (await found(settings))[0] == ["one"]
    with closing(sqlite3.connect(path.with_name("warrener.db.replaced"))) as replaced:
        assert replaced.execute("SELECT key FROM runs").fetchall() == [("last",)]


async def test_a_damaged_database_is_no_reason_to_keep_it(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    make_keys(settings.keys_folder)
    await accept(settings, "one")
    backup = await back_up(settings, tmp_path / "backup")
    path = settings.state / "warrener.db"
    path.write_bytes(b"SQLite format 3\0" + b"?" * 9000)
    with pytest.raises(StoreUnavailable, match="not a database"):
        await back_up(settings, tmp_path / "other")
    assert not (tmp_path / "other").exists()
    await bring_back(settings, backup)
    assert (await found(settings))[0] == ["one"]
    assert sqlite3.connect(path).execute("PRAGMA integrity_check").fetchone() == ("ok",)
