"""An upgrade keeps uploads and old runs, and says what an earlier upgrade has lost."""

from __future__ import annotations

import asyncio
import hashlib
import json
import shutil
import zlib
from pathlib import Path
from random import Random

import pytest

from tests.support.databases import POSTGRESQL
from tests.support.gateway import make_settings, run_gateway
from tests.support.waiting import wait_until
from tests.upgrade.recording import RELEASES, Installation
from tests.upgrade.test_migrations import migrate, query
from warrener_services.control_plane.db.store import open_store

pytestmark = pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])


@pytest.fixture
def upgrade(database: str, tmp_path: Path, request: pytest.FixtureRequest):
    """Provide a function that migrates a release's database after some statements, and returns its URL."""
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""

    def run(release: str, sql: str = "") -> str:
        copy = shutil.copytree(RELEASES / release, tmp_path / "release")
        with (copy / f"{database}.sql").open("a") as dump:
            dump.write(f"SET search_path = public; {sql}" if url else sql)
        installation = Installation(tmp_path / "p", url)
        asyncio.run(installation.load(copy))
        asyncio.run(migrate(found := url or f"sqlite:///{installation.database}"))
        return found

    return run


@pytest.mark.parametrize(
    ("settings", "retention", "commands"),
    [
        ({}, "forever", ["warrener admin delete setting/run_retention"]),
        ({"run_retention": "30d"}, "forever", ["warrener admin set setting/run_retention 30d"]),
        ({"old_runs": "purge", "run_retention": "30d"}, "30d", []),
    ],
)
def test_no_run_is_deleted_that_would_have_been_archived(
    upgrade, settings: dict[str, str], retention: str, commands: list[str]
) -> None:
    rows = [(name, value, version, 0) for version, (name, value) in enumerate(settings.items(), start=1)]
    url = upgrade("0.2.0", "".join(f"INSERT INTO configuration VALUES {row};" for row in rows))
    assert query(url, "SELECT name, value FROM configuration WHERE value IS NOT NULL") == [("run_retention", retention)]
    assert [*map(tuple, query(url, "SELECT suggested_command FROM alerts WHERE kind = 'upgrade'"))] == [*zip(commands)]


@pytest.mark.parametrize(
    ("sql", "earlier", "command"),
    [
        ("", "the scheduler's value", "delete setting/run_retention"),
        ("INSERT INTO configuration VALUES ('run_retention', '30d', 1, 0);", "30d", "set setting/run_retention 30d"),
    ],
)
def test_alert_states_the_earlier_retention_and_the_deletion(upgrade, sql: str, earlier: str, command: str) -> None:
    ((text,),) = query(upgrade("0.2.0", sql), "SELECT text FROM alerts WHERE kind = 'upgrade'")
    assert text == (
        f"Runs are no longer archived, so run_retention was changed from {earlier} to forever. "
        f"Going back deletes older runs without a copy: `warrener admin {command}`"
    )


def test_damage_of_the_upgrade_to_0_3_0_is_repaired_or_named(upgrade) -> None:
    url = upgrade(
        "0.3.0",
        """DELETE FROM uploads WHERE digest IN (SELECT package FROM workflows WHERE definition LIKE '%prices:prices%');
        UPDATE runs SET workflow = 'upload', digest = 'in no row' WHERE workflow = 'spooled';""",
    )
    assert query(url, "SELECT subject FROM alerts WHERE kind = 'upgrade'") == [("workflow default/prices",)]
    assert query(url, "SELECT workflow FROM runs JOIN deployed USING (digest)") == [("upload",)]
    assert query(url, "SELECT name FROM configuration") == []


def test_two_gateways_move_whole_uploads_and_keep_a_damaged_one(upgrade, database: str, tmp_path: Path) -> None:
    content = Random(1).randbytes(3000)
    digest = hashlib.sha256(content).hexdigest()
    sql = ""
    for project, received in (("whole", content), ("damaged", content[::-1]), ("unfinished", content[:1000])):
        sql += f"INSERT INTO uploads VALUES ('{project}', '{digest}', 'key', 3000, 0, {len(received)}, TRUE, FALSE);"
        for start in range(0, len(received), 1000):
            chunk = received[start : start + 1000]
            value = f"X'{chunk.hex()}'" if database == "sqlite" else f"decode('{chunk.hex()}', 'hex')"
            sql += f"INSERT INTO upload_chunks VALUES ('{project}', '{digest}', {start}, {zlib.crc32(chunk)}, {value});"
    url = upgrade("0.2.0", sql)

    async def serve() -> None:
        first, second = (make_settings(tmp_path / name, store=url, content_dir=tmp_path / "contents") for name in "ab")
        async with run_gateway(first), run_gateway(second), open_store(url) as store:
            await wait_until(
                lambda: store.read(lambda tx: tx.uploads.list_chunked()), lambda left: left == [("damaged", digest)]
            )

    asyncio.run(serve())
    stored = {path.parts[-3]: path.read_bytes() for path in tmp_path.glob(f"contents/store/*/*/{digest}")}
    assert stored == {"whole": content}
    assert [*tmp_path.glob("contents/store/*/incoming/*")] == []


def test_deployed_commands_in_the_project_keep_their_old_outputs(upgrade) -> None:
    tasks = {
        "z": {"shell": 'echo "é" >> db', "outputs": "db"},
        "private": {"shell": "true", "workdir": "private"},
        "files": {"script": "a.py", "outputs": ["table"]},
        "directory": {"script": "a.py", "outputs": "days/"},
        "short": "true",
    }
    definition = {"workflow": "daily", "defaults": {"workdir": "project"}, "tasks": tasks}
    text = json.dumps(definition, separators=(",", ":"))
    url = upgrade(
        "0.3.0",
        f"""INSERT INTO workflows (digest, definition, is_selection) VALUES ('{"a" * 64}', '{text}', FALSE);
        INSERT INTO deployed VALUES ('default/daily', 1, '{"a" * 64}', NULL, 0, 'ann', 'ann', 0);""",
    )
    [(stored,)] = query(url, "SELECT definition FROM workflows JOIN deployed USING (digest) WHERE owner = 'ann'")
    assert query(url, f"SELECT definition FROM workflows WHERE digest = '{'a' * 64}'") == [(text,)]
    tasks["z"]["old_outputs"] = "keep"
    for name in ("files", "directory"):
        tasks[name]["old_outputs"] = "keep_directories"
    assert json.dumps(json.loads(stored)) == json.dumps(definition)
