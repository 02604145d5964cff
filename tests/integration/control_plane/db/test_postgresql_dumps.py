"""A backup restores on any supported server, however that is set up, and is verified by what a restore reads."""

from __future__ import annotations

import asyncio
import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import asyncpg
import pytest

from tests.support.servers.postgresql import POSTGRESQL_18, PostgreSQLServer
from tests.upgrade.recording import RELEASES, Installation
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, InvalidSettingsError
from warrener_services.cli.backup import create_backup, restore_backup
from warrener_services.control_plane.db import migrations, postgresql_dumps
from warrener_services.control_plane.db.backup import restore_store, verify_store_backup
from warrener_services.control_plane.db.store import open_store, parse_database_url

REVISION = migrations.get_newest_revision()
CHANGED_BY_RESTORE = {"restore_points", "sessions", "login_codes", "api_tokens"}
AWKWARD_TEXT = "a\ttab, \\.\n\\.\nCOPY public.runs (id) FROM stdin;\n\N{MICRO SIGN} \N{RABBIT}"


def create_hosted_database(server: PostgreSQLServer, schema: str) -> str:
    """Return the URL for an ordinary user, who owns only one schema in a database that others use too."""
    name = f"lab_{secrets.token_hex(4)}"
    server.create_database(name)
    server.sql(
        f"""CREATE USER {name} PASSWORD 'secret'; CREATE SCHEMA "{schema}" AUTHORIZATION {name};
        ALTER USER {name} SET search_path = "{schema}", public; CREATE EXTENSION pg_trgm;
        CREATE TABLE public.portal (id SERIAL); INSERT INTO public.portal DEFAULT VALUES""",
        name,
    )
    return f"postgresql://{name}:secret@127.0.0.1:{server.port}/{name}"


async def fill(url: str, source_url: str, directory: Path) -> None:
    """Give a database the rows of the newest recorded release, through a dump like those of that release."""
    await Installation(directory, source_url).load(max(RELEASES.iterdir()))
    await asyncio.to_thread(subprocess.check_call, ["pg_dump", "-Fc", f"--file={directory}/store.dump", source_url])
    async with open_store(source_url) as source:
        await restore_store(url, directory, await source.read_raw(migrations.read_revision))
    async with open_store(url) as store:
        await store.migrate(shards=1)
    connection = await asyncpg.connect(url)
    await connection.execute("UPDATE tasks SET message = $1", AWKWARD_TEXT)
    await connection.execute("INSERT INTO upload_chunks VALUES ('a', 'b', 0, 0, $1)", bytes(range(256)) * 9000)
    await connection.close()


async def read_everything(url: str) -> dict[str, Any]:
    connection = await asyncpg.connect(url)
    found = {
        name: sorted(row[0] for row in await connection.fetch(f'SELECT whole::text FROM "{name}" AS whole'))
        for name in migrations.list_table_names(REVISION) - CHANGED_BY_RESTORE
    }
    query = "SELECT sequencename, last_value FROM pg_sequences WHERE schemaname = current_schema()"
    found |= dict(await connection.fetch(query))
    await connection.close()
    return found


async def copy_through_backup(source: str, target: str, directory: Path) -> None:
    backup = await create_backup(Settings(state=directory / "state", store=source), directory / "backup")
    await restore_backup(Settings(state=directory / "state", store=target), backup)


async def test_ordinary_user_restores_into_another_schema(
    postgresql: PostgreSQLServer, postgresql_url: str, tmp_path: Path
) -> None:
    source, target = create_hosted_database(postgresql, "Our Lab"), create_hosted_database(postgresql, "other")
    await fill(source, postgresql_url, tmp_path / "recording")
    await copy_through_backup(source, target, tmp_path)
    expected = await read_everything(source)
    assert expected["changes"] > 1
    assert await read_everything(target) == expected
    assert postgresql.sql("SELECT count(*) FROM portal", target.rpartition("/")[2]).strip() == "1"


@pytest.fixture(scope="module")
def postgresql_18() -> Iterator[PostgreSQLServer]:
    with TemporaryDirectory(prefix="warrener-postgresql-") as directory:
        server = PostgreSQLServer(Path(directory), programs=POSTGRESQL_18)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.mark.postgresql18
@pytest.mark.parametrize("target", ["postgresql", "postgresql_18"])
@pytest.mark.parametrize(("source", "tools"), [("postgresql", "old"), ("postgresql", "18"), ("postgresql_18", "18")])
async def test_every_table_is_equal_across_versions(
    source: str, target: str, tools: str, *, postgresql_url: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    urls = [create_hosted_database(request.getfixturevalue(name), "lab") for name in (source, target)]
    await fill(urls[0], postgresql_url, tmp_path / "recording")
    with pytest.MonkeyPatch.context() as patch:
        if tools == "18":
            patch.setenv("PATH", f"{POSTGRESQL_18}:{os.environ['PATH']}")
            patch.setattr(postgresql_dumps, "_PROGRAM_DIRS", ())
        await copy_through_backup(*urls, tmp_path)
    assert await read_everything(urls[1]) == await read_everything(urls[0])


@pytest.mark.slow
async def test_dump_that_is_cut_short_or_lacks_a_table_is_not_verified_and_replaces_nothing(
    postgresql_url: str, tmp_path: Path
) -> None:
    await Installation(tmp_path / "p", postgresql_url).load(RELEASES / "0.3.0")
    dump = tmp_path / "store.dump"
    await asyncio.to_thread(subprocess.check_call, ["pg_dump", "-Fc", "-Tlogs", f"--file={dump}", postgresql_url])
    async with open_store(postgresql_url) as store:
        await store.migrate(shards=1)
    before = await read_everything(postgresql_url)
    for content, message in ((dump.read_bytes(), "lacks the table logs"), (dump.read_bytes()[:-2000], "failed")):
        dump.write_bytes(content)
        with pytest.raises(InvalidRequestError, match=message):
            verify_store_backup(tmp_path, 2)
        with pytest.raises(InvalidRequestError, match=message):
            await restore_store(postgresql_url, tmp_path, 2)
    assert await read_everything(postgresql_url) == before


def test_system_certificates_are_those_of_openssl(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", __file__)
    (url,) = parse_database_url("postgresql://db/warrener?sslrootcert=system")
    assert url.query == {"sslrootcert": __file__, "sslmode": "verify-full"}
    with pytest.raises(InvalidSettingsError, match="needs sslmode=verify-full"):
        parse_database_url("postgresql://db/warrener?sslrootcert=system&sslmode=require")
