"""Migrations produce the schema that the queries expect, and lose nothing when they cannot finish."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Connection, inspect

from tests.support.databases import POSTGRESQL, make_run_row
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, InvalidSettingsError, StoreUnavailableError
from warrener_services.cli.backup import create_backup, restore_backup, verify_backup
from warrener_services.control_plane.db import migrations
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.sqlite import _PAGE_CACHE_KIB
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db.tables import metadata

REVISION = migrations.get_newest_revision()
NEXT_MIGRATION = """
ALTER TABLE runs ADD COLUMN added_by_test TEXT;  -- Neither this; nor the next string ends a statement.
UPDATE runs SET key = key || '; 100% :migrated';
"""
UNCHANGED, MIGRATED = [(REVISION, "kept")], [(REVISION + 1, "kept; 100% :migrated")]
sqlite_only = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


def transact(url: str, work: Callable[[Connection], Any]) -> Any:
    async def run() -> Any:
        async with open_store(url) as store:
            return await store._run(work, "transact")

    return asyncio.run(run())


def query(url: str, sql: str = "SELECT revision, key FROM schema_version, runs") -> list[Any]:
    return transact(url, lambda connection: connection.exec_driver_sql(sql).all())


async def migrate(url: str) -> str:
    async with open_store(url) as store:
        return (await store.migrate(shards=1)).migration_notice


async def create_database(url: str) -> str:
    async with open_store(url) as store:
        await store.migrate(shards=1)
        run = make_run_row("kept", shard=0)
        await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[run]))))
    return url


@pytest.fixture(params=["sqlite", POSTGRESQL])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Provide a database of this version with one run."""
    if request.param == "sqlite":
        return asyncio.run(create_database(f"sqlite:///{tmp_path}/state/warrener.db"))
    return asyncio.run(create_database(request.getfixturevalue("postgresql_url")))


@pytest.fixture
def install_next_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Terminal]:
    """Provide a function that adds a migration, for this process and for the commands of the returned terminal."""
    directory = shutil.copytree(migrations._MIGRATIONS_DIR, tmp_path / "next")
    (directory / "sitecustomize.py").write_text(
        "from warrener_services.control_plane.db import migrations\n"
        "migrations._MIGRATIONS_DIR = migrations.Path(__file__).parent"
    )

    def install(more_sql: str = "") -> Terminal:
        for dialect in ("sqlite", "postgresql"):
            (directory / dialect / f"{REVISION + 1:04}_next.sql").write_text(NEXT_MIGRATION + more_sql)
        monkeypatch.setattr(migrations, "_MIGRATIONS_DIR", directory)
        return Terminal.create(tmp_path, PYTHONPATH=str(directory))

    return install


def describe_schema(connection: Connection) -> set[str]:
    """Return one line for each column, constraint and index. The order of columns does not matter."""
    inspector = inspect(connection)
    lines = {f"{table}: {key}" for (_, table), key in inspector.get_multi_pk_constraint().items()}
    for kind in ("columns", "unique_constraints", "check_constraints", "foreign_keys"):
        found = getattr(inspector, f"get_multi_{kind}")()
        lines |= {f"{table}: {item}" for (_, table), items in found.items() for item in items}
    indexes = {
        "sqlite": "SELECT sql FROM sqlite_master WHERE type = 'index' AND sql IS NOT NULL",
        "postgresql": "SELECT indexdef FROM pg_indexes WHERE schemaname = current_schema",
    }
    return lines | {" ".join(sql.split()) for (sql,) in connection.exec_driver_sql(indexes[connection.dialect.name])}


@pytest.mark.filterwarnings("ignore:Skipped unsupported reflection")  # `describe_schema` reads the indexes itself.
def test_migrations_produce_the_declared_tables(url: str) -> None:
    def recreate(connection: Connection) -> None:
        for name in inspect(connection).get_table_names():
            connection.exec_driver_sql(f'DROP TABLE "{name}"')
        metadata.create_all(connection, checkfirst=False)

    migrated = transact(url, describe_schema)
    transact(url, recreate)
    assert transact(url, describe_schema) == migrated, "tables.py (left) needs a migration; see CONTRIBUTING.md"


def test_both_databases_have_the_same_consecutive_migrations() -> None:
    names = [path.name for path in migrations.list_scripts("sqlite")]
    assert [path.name for path in migrations.list_scripts("postgresql")] == names
    assert [name[:5] for name in names] == [f"{n + 1:04}_" for n in range(len(names))]


def test_services_that_start_together_migrate_once(url: str, install_next_version) -> None:
    async def start() -> list[str]:
        return await asyncio.gather(*(migrate(url) for _ in range(3)))

    install_next_version()
    assert sorted(map(bool, asyncio.run(start()))) == [False, False, True]
    assert query(url) == MIGRATED


def test_failed_migration_changes_nothing(url: str, install_next_version) -> None:
    install_next_version("DROP TABLE missing;")
    with pytest.raises(StoreUnavailableError, match=r"did not finish, and nothing was lost: .*missing"):
        asyncio.run(migrate(url))
    assert query(url) == UNCHANGED
    install_next_version()
    asyncio.run(migrate(url))
    assert query(url) == MIGRATED


async def test_migration_waits_until_older_services_have_left(postgresql_url: str, install_next_version) -> None:
    async with open_store(postgresql_url) as older:
        await older.migrate(shards=1)
        install_next_version()
        with pytest.raises(StoreUnavailableError, match="still connected; stop its schedulers"):
            await migrate(postgresql_url)
    assert "Migrated" in await migrate(postgresql_url)


def test_newer_database_is_rejected(url: str) -> None:
    query(url, "UPDATE schema_version SET revision = 999, warrener = '9.0' RETURNING 1")
    with pytest.raises(InvalidSettingsError, match=r"It was not changed. Install Warrener 9\.0 or later"):
        asyncio.run(migrate(url))
    assert query(url) == [(999, "kept")]


def test_development_database_is_rejected(url: str) -> None:
    transact(url, lambda connection: connection.exec_driver_sql("DROP TABLE schema_version"))
    with pytest.raises(InvalidSettingsError, match=r"development version of Warrener before 0\.2\.0"):
        asyncio.run(migrate(url))
    assert query(url, "SELECT key FROM runs") == [("kept",)]


@pytest.mark.expensive
def test_older_backup_is_restored_but_newer_one_is_rejected(
    url: str, tmp_path: Path, install_next_version, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = Settings(state=tmp_path / "state", store=url)
    install_next_version()
    asyncio.run(create_backup(settings, tmp_path / "older"))
    asyncio.run(migrate(url))
    query(url, "DELETE FROM runs RETURNING 1")
    asyncio.run(restore_backup(settings, verify_backup(tmp_path / "older")))
    assert query(url) == MIGRATED

    asyncio.run(create_backup(settings, tmp_path / "newer"))
    monkeypatch.undo()
    with pytest.raises(InvalidRequestError, match="whose backups this version cannot read"):
        verify_backup(tmp_path / "newer")


@pytest.mark.slow
@sqlite_only
def test_two_commands_back_up_and_migrate_the_embedded_database_once(
    url: str, tmp_path: Path, install_next_version
) -> None:
    terminal, backup = install_next_version(), tmp_path / f"state/warrener.db.backup-{REVISION}"
    query(url, "UPDATE runs SET state = 'succeeded', finished_at = 4e15 RETURNING 1")
    for name in "ab":
        (tmp_path / f"{name}.yaml").write_text(f"{{workflow: {name}, tasks: {{t: {{shell: echo}}}}}}")
    with terminal.start("run", "a.yaml") as first, terminal.start("run", "b.yaml") as second:
        output = first.communicate()[0] + second.communicate()[0]
    assert (first.returncode, second.returncode, output.count(f"is kept as {backup}")) == (0, 0, 1), output
    assert MIGRATED[0] in query(url)
    assert query(f"sqlite:///{backup}") == UNCHANGED

    older = terminal.run("run", "a.yaml", PYTHONPATH="")
    assert (older.returncode, "belongs to the newer Warrener" in older.stderr) == (2, True)


@pytest.mark.slow
@sqlite_only
def test_killed_sqlite_migration_is_repeated(url: str, tmp_path: Path, install_next_version) -> None:
    terminal = install_next_version(f"""
        -- This forces the changes out of the cache.
        CREATE TABLE large AS SELECT randomblob({_PAGE_CACHE_KIB * 1024 + 20_000_000});
        WITH RECURSIVE endless AS (SELECT 1 UNION ALL SELECT 1 FROM endless) SELECT count(*) FROM endless;
    """)
    with terminal.start_until("if this is interrupted, nothing is lost", "admin", "migrate"):
        wait_until_sync(lambda: (tmp_path / "state/warrener.db-wal").stat().st_size > 10_000_000)
    assert query(url) == UNCHANGED
    assert "An earlier migration was interrupted" in install_next_version().check_output("admin", "migrate")
    assert query(url) == MIGRATED


@pytest.mark.slow
@pytest.mark.parametrize("url", [POSTGRESQL], indirect=True)
def test_killed_postgresql_migration_is_repeated(url: str, install_next_version) -> None:
    terminal = install_next_version("SELECT pg_sleep(600);")
    terminal.environment["WARRENER_STORE"] = url
    with terminal.start_until("if this is interrupted, nothing is lost", "admin", "migrate"):
        wait_until_sync(lambda: query(url, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
    assert query(url) == UNCHANGED
    install_next_version()
    assert "Migrated" in terminal.check_output("admin", "migrate")
    assert query(url) == MIGRATED


@pytest.mark.parametrize(("size", "backups"), [("1m", []), ("3m", [f"db.backup-{REVISION}"])])
def test_full_disk_loses_nothing(small_disk: Path, size: str, backups: list[str], install_next_version) -> None:
    def resize(size: str) -> None:
        subprocess.run(["mount", "-o", f"remount,size={size}", small_disk], check=True)

    resize("20m")
    url = asyncio.run(create_database(f"sqlite:///{small_disk}/db"))
    resize(size)
    install_next_version("CREATE TABLE large AS SELECT randomblob(4000000);")
    with pytest.raises(StoreUnavailableError, match=r"nothing was lost: .*disk is full"):
        asyncio.run(migrate(url))
    assert query(url) == UNCHANGED
    assert sorted(path.name for path in small_disk.iterdir()) == ["db", *backups]
    resize("20m")
    asyncio.run(migrate(url))
    assert query(url) == MIGRATED
