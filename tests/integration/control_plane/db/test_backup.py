"""Backups are complete and private, and restoring one records a restore point."""

from __future__ import annotations

import hashlib
import os
import shutil
import sqlite3
import tempfile
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest

from tests.support.users import create_user
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, StoreUnavailableError
from warrener.files.digests import DigestCache
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry, Manifest
from warrener.messages.signing import create_keys
from warrener.model.ids import RunId, new_run_id
from warrener_services.cli.backup import create_backup, restore_backup, verify_backup
from warrener_services.cli.backup_archives import BackupArchives
from warrener_services.control_plane.db.backup import restore_store
from warrener_services.control_plane.db.base import InstallationInfo, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow, UploadRow
from warrener_services.control_plane.db.rows.sessions import LoginCodeRow, SessionRow
from warrener_services.control_plane.db.store import open_store

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
RNG = Random(1)


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.postgresql)])
def settings(request: pytest.FixtureRequest, tmp_path: Path) -> Settings:
    store = request.getfixturevalue("postgresql_url") if request.param == "postgresql" else ""
    settings = Settings(state=tmp_path / "a state?", store=store)
    create_keys(settings.keys_dir)
    return settings


async def accept(settings: Settings, key: str) -> RunId:
    """Add an accepted run to the database, as a service would."""
    store = open_store(settings.store_url)
    await store.migrate(shards=4)
    run = RunRow(new_run_id(NOW, 1, RNG), 1, "me", key, "w", "d", "{}", None, None, "accepted", NOW)
    await store.apply(lambda _: (None, ChangeSet(runs=RunChanges(new=[run]))))
    await store.close()
    return run.id


async def read_database(settings: Settings) -> tuple[list[str], InstallationInfo]:
    store = open_store(settings.store_url)
    installation = await store.migrate(shards=4)
    runs = await store.read(lambda tx: tx.runs.list(RunFilter()))
    await store.close()
    return sorted(run.key for run in runs), installation


async def test_restore_returns_installation_to_backed_up_state(settings: Settings, tmp_path: Path) -> None:
    last = await accept(settings, "before")
    other_connection = open_store(settings.store_url)  # A backup works while services are connected.
    await other_connection.read(lambda tx: tx.shards.list_all())
    backup = await create_backup(settings, tmp_path / "backup")
    await accept(settings, "after")
    assert {path.name for path in tmp_path.iterdir()} >= {"backup"}
    assert not list(tmp_path.glob(".*"))
    assert (tmp_path / "backup").stat().st_mode & 0o777 == 0o700
    assert all(path.stat().st_mode & 0o777 == 0o600 for path in (tmp_path / "backup/keys").iterdir())

    with pytest.raises(InvalidRequestError, match=r"stop .* first"):
        await restore_backup(settings, backup)
    await other_connection.close()
    (settings.keys_dir / "claims.key").unlink()
    numbers = [await restore_backup(settings, verify_backup(tmp_path / "backup")) for _ in range(2)]
    assert numbers[1] > numbers[0]
    keys, installation = await read_database(settings)
    assert keys == ["before"]
    assert [(item.number, item.last_run) for item in installation.restore_points] == [(numbers[1], last)]
    assert (settings.keys_dir / "claims.key").stat().st_mode & 0o777 == 0o600


@pytest.mark.sampled
async def test_restore_brings_back_no_credentials(settings: Settings, tmp_path: Path) -> None:
    def find(tx: Transaction) -> list[object]:
        return [tx.sessions.find(["session"]), tx.sessions.find_code(["code"]), tx.tokens.list_for_user("ada")]

    await accept(settings, "one")
    async with open_store(settings.store_url) as store:
        await store.transact(lambda tx: tx.sessions.set(SessionRow("session", NOW, NOW, "ada")))
        await store.transact(lambda tx: tx.sessions.add_code(LoginCodeRow("code", NOW, "ada")))
        await create_user(store, "ada")
        assert all(await store.read(find))
    await restore_backup(settings, await create_backup(settings, tmp_path / "backup"))
    async with open_store(settings.store_url) as store:
        assert await store.read(find) == [None, None, []]


async def test_damaged_backup_is_rejected_and_changes_nothing(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    create_keys(settings.keys_dir)
    await accept(settings, "one")
    await create_backup(settings, tmp_path / "backup")
    with pytest.raises(InvalidRequestError, match="already exists"):
        await create_backup(settings, tmp_path / "backup")
    with (tmp_path / "backup/store.db").open("r+b") as file:
        file.seek(5000)
        file.write(b"?")
    with pytest.raises(InvalidRequestError, match=r"store\.db is missing or has been modified"):
        verify_backup(tmp_path / "backup")
    (tmp_path / "backup/manifest.json").write_text("[]")
    with pytest.raises(InvalidRequestError, match="is not a Warrener backup"):
        verify_backup(tmp_path / "backup")
    assert (await read_database(settings))[0] == ["one"]


@pytest.mark.slow
async def test_restore_is_rejected_while_services_are_running(settings: Settings, tmp_path: Path) -> None:
    await accept(settings, "one")
    backup = await create_backup(settings, tmp_path / "backup")
    key = settings.keys_dir / "claims.key"
    key.write_text("ab" * 32)
    store = open_store(settings.store_url)
    await store.now()
    with pytest.raises(InvalidRequestError, match="stop"):
        await restore_backup(settings, backup)
    await store.close()
    assert key.read_text() == "ab" * 32


async def test_backup_of_other_database_type_is_rejected_with_setting_hint(settings: Settings, tmp_path: Path) -> None:
    with pytest.raises(InvalidRequestError, match=r"contains an? .* backup.*; set (it|WARRENER_STORE) to"):
        await restore_store(settings.store_url, tmp_path, 1)


async def test_replaced_database_file_keeps_uncheckpointed_writes(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    create_keys(settings.keys_dir)
    await accept(settings, "one")
    backup = await create_backup(settings, tmp_path / "backup")
    path = settings.state / "warrener.db"
    with closing(sqlite3.connect(path)) as program:
        program.execute("UPDATE runs SET key = 'last'")
        program.commit()
        left = {Path(f"{path}{end}"): Path(f"{path}{end}").read_bytes() for end in ("", "-wal")}
    for file, content in left.items():
        file.write_bytes(content)
    await restore_backup(settings, backup)
    assert (await read_database(settings))[0] == ["one"]
    with closing(sqlite3.connect(path.with_name("warrener.db.replaced"))) as replaced:
        assert replaced.execute("SELECT key FROM runs").fetchall() == [("last",)]


async def test_damaged_database_can_be_restored_but_not_backed_up(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    create_keys(settings.keys_dir)
    await accept(settings, "one")
    backup = await create_backup(settings, tmp_path / "backup")
    path = settings.state / "warrener.db"
    path.write_bytes(b"SQLite format 3\0" + b"?" * 9000)
    with pytest.raises(StoreUnavailableError, match="not a database"):
        await create_backup(settings, tmp_path / "other")
    assert not (tmp_path / "other").exists()
    await restore_backup(settings, backup)
    assert (await read_database(settings))[0] == ["one"]
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)


CONTENT = Random(2).randbytes(3_000_000)
DIGEST = hashlib.sha256(CONTENT).hexdigest()


def store_content(root: Path, project: str, content: bytes = CONTENT) -> Path:
    path = root / f"store/{project}/{DIGEST[:2]}/{DIGEST}"
    path.parent.mkdir(parents=True)
    path.write_bytes(content)
    return path


async def test_seven_backups_have_one_copy_and_each_restores_alone(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state", content_dir=tmp_path / "contents")
    await accept(settings, "before")
    stored = [store_content(settings.gateway_store_dir, project) for project in ("a", "b")]
    for day in range(7):
        await create_backup(settings, tmp_path / f"backups/{day}")
    large = [path.stat() for path in tmp_path.glob("backups/**/*") if path.stat().st_size >= len(CONTENT)]
    assert (len(large), len({stats.st_ino for stats in large})) == (7, 1)

    shutil.copytree(tmp_path / "backups/3", tmp_path / "copy")
    shutil.rmtree(tmp_path / "backups")
    shutil.rmtree(settings.gateway_store_dir)
    await restore_backup(settings, verify_backup(tmp_path / "copy"))
    assert [path.read_bytes() for path in stored] == [CONTENT, CONTENT]


def store_list(root: Path, content: bytes) -> str:
    return DirectoryStore(root / "store/a", DigestCache(root / "digests")).add_bytes(content)


async def test_backup_needs_every_uploaded_file(settings: Settings, tmp_path: Path) -> None:
    await accept(settings, "before")
    manifest = Manifest([Entry("data.bin", "file", 0o644, 0, len(CONTENT), DIGEST)]).to_bytes()
    row = UploadRow("a", hashlib.sha256(manifest).hexdigest(), "key", NOW)
    async with open_store(settings.store_url) as store:
        await store.transact(lambda tx: tx.uploads.register(row))
    with pytest.raises(InvalidRequestError, match=f"lacks the upload {row.digest[:12]} of the project a"):
        await create_backup(settings, tmp_path / "backup")
    store_list(settings.gateway_store_dir, manifest)
    store_content(settings.gateway_store_dir, "another")
    damaged = store_content(settings.gateway_store_dir, "a", b"damaged")
    with pytest.raises(InvalidRequestError, match=r"lacks the uploaded file data\.bin"):
        await create_backup(settings, tmp_path / "backup")
    assert not list(tmp_path.glob("*backup*"))
    await create_backup(settings, tmp_path / "partial", allows_missing=True)
    assert verify_backup(tmp_path / "partial").missing == "the uploaded file data.bin of the project a"

    damaged.write_bytes(CONTENT)
    assert (await create_backup(settings, tmp_path / "backup")).missing == ""
    assert [path.read_bytes() for path in (tmp_path / "backup").rglob(DIGEST)] == [CONTENT]


async def test_damaged_content_is_noticed_and_not_passed_on(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path / "state")
    await accept(settings, "before")
    store_content(settings.site_dir, "a")
    await create_backup(settings, tmp_path / "first")
    (copy,) = (tmp_path / "first").rglob(DIGEST)
    copy.write_bytes(CONTENT[::-1])
    await create_backup(settings, tmp_path / "second")
    assert [path.read_bytes() for path in (tmp_path / "second").rglob(DIGEST)] == [CONTENT]
    with pytest.raises(InvalidRequestError, match=f"{DIGEST} is missing or has been modified"):
        verify_backup(tmp_path / "first")


def test_naming_a_file_after_a_digest_does_not_restore_the_content_of_another_pool(tmp_path: Path) -> None:
    store_content(tmp_path / "honest", "a")
    store_content(tmp_path / "thief", "b", b"a guess")
    (tmp_path / "thief/store/b/link").symlink_to(tmp_path / "honest/store")
    archives = BackupArchives(tmp_path)
    for pool in ("honest", "thief"):
        archives.create(tmp_path / f"{pool}.tar", tmp_path / pool, ["store"])
    archives.extract(tmp_path / "thief.tar", tmp_path / "restored")
    assert [name for _, _, names in os.walk(tmp_path / "restored") for name in names] == []
    assert (tmp_path / "restored/store/b/link").is_symlink()


@pytest.mark.root
def test_root_archives_a_directory_as_its_owner(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        store_content(Path(name), "a").chmod(0o600)
        os.chown(name, 12345, 12345)
        with pytest.raises(OSError, match="Permission denied"):
            BackupArchives(tmp_path).create(tmp_path / "pool.tar", Path(name), ["store"])
