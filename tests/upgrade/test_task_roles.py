"""The tasks of 0.2.0 get the roles and flags that used to follow from their names and specs, and maps count them."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL
from tests.upgrade.recording import RELEASES, Installation
from tests.upgrade.test_migrations import migrate, query
from warrener.model.task_states import TaskFlag

OLD_ROWS = """
UPDATE {schema}tasks SET name = 'warrener.pip-1', kind = 'env' WHERE name = 'ship';
UPDATE {schema}tasks SET name = 'count[a][recreate]', flags = 2048 WHERE name = 'count[b]';
UPDATE {schema}tasks
SET templated = TRUE, spec = '{"task":"flaky","kind":"job","task_numbers":{"a":1,"warrener.pip-1":2}}'
WHERE name = 'flaky';
UPDATE {schema}tasks SET state = 'skipped' WHERE name = 'count[a][recreate]';
UPDATE {schema}tasks SET flags = flags | {cache_hit} WHERE name = 'count[a]';
"""


@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
def test_roles_and_item_counts_are_derived(database: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    release = shutil.copytree(RELEASES / "0.2.0", tmp_path / "release")
    with (release / f"{database}.sql").open("a") as dump:
        dump.write(
            OLD_ROWS.replace("{schema}", "public." if url else "").replace("{cache_hit}", f"{TaskFlag.CACHE_HIT:d}")
        )
    installation = Installation(tmp_path / "p", url)
    asyncio.run(installation.load(release))
    url = url or f"sqlite:///{installation.database}"

    asyncio.run(migrate(url))

    rows = query(url, f"SELECT name, role, flags & {TaskFlag.MAP | TaskFlag.MAPPED:d} FROM tasks")
    assert {name: (role, flags) for name, role, flags in rows}.items() >= {
        "count": ("task", TaskFlag.MAP),
        "count[]": ("reader", 0),
        "count[a]": ("item", 0),
        "count[a][inputs][]": ("inputs", 0),
        "count[a][recreate]": ("recreate", TaskFlag.MAPPED),
        "total": ("task", 0),
        "warrener.publish": ("publish", 0),
        "workflow": ("task", 0),
        "square[0]": ("task", TaskFlag.MAPPED),
        "square[1]": ("task", TaskFlag.MAPPED),
        "approve": ("task", 0),
        "warrener.pip-1": ("builder", 0),
        "flaky": ("task", 0),
    }.items()
    assert query(url, "SELECT spec FROM tasks WHERE name = 'flaky'") == [
        ('{"task":"flaky","kind":"job","builder":"warrener.pip-1","task_numbers":{"a":1,"warrener.pip-1":2}}',)
    ]
    assert query(url, "SELECT created, succeeded, skipped, cached FROM maps") == [(2, 1, 1, 1)]
