"""Tasks that were using the result cache of 0.2.0 during the upgrade finish."""

from __future__ import annotations

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL
from tests.support.waiting import wait_until_sync
from tests.upgrade.recording import RELEASES, Installation
from tests.upgrade.test_migrations import query

pytestmark = pytest.mark.slow

WORDS = "(SELECT id FROM @runs WHERE workflow = 'words')"
RETRY = "(SELECT id FROM @runs WHERE workflow = 'retry')"
APPROVAL = "(SELECT id FROM @runs WHERE workflow = 'approval')"
JOB = {"argv": ["touch", "out"], "outputs": ["out"], "directory": "@PROJECT@"}
CACHE = {"key": "auto", "scope": "project", "version": 1, "inputs": "digest"}
SPEC = {"template": JOB, "task": "t", "kind": "job", "task_numbers": {}, "known": {}, "data": {"cache": CACHE}}
REQUEST = {"files_request": {"queries": [{"n": 6, "job": JOB, "layers": [], "is_fast": False}]}}
CACHED = f"""spec = '{json.dumps(SPEC)}', templated = TRUE, policy = '{{"uses_events":true}}'"""
DEFERRED = "state = 'deferred', wait_type = 'cache', message = 'checking the cache', due_at = NULL"

# `total` is computing a result, for which `flaky` waits. The event processor has yet to see the lookup of `ship`.
# `count[b]` waits for a helper that examines its inputs.
OLD_ROWS = f"""
UPDATE @tasks SET {CACHED}, wait_state = '{{"input_digest":"00","cache_key":"k","leader_ticket":"t1"}}'
WHERE name = 'total';
INSERT INTO @results (key, workflow, task, run, n, root, ticket, at, is_invalidated, attempt, task_id, used_at, parts)
VALUES ('k', 'words', 'total', {WORDS}, 1, {WORDS}, 't1', 0, FALSE, 0, '', 0, '{{}}');
INSERT INTO @wakeups (id, shard, run, n, ticket, reason, message, value, followers)
VALUES (901, 0, {WORDS}, 1, 't1', 'hand_over', '', '[]', '');

UPDATE @tasks SET {CACHED}, {DEFERRED},
    wait_state = '{{"ticket":"t2","input_digest":"00","cache_key":"k","handovers":1}}'
WHERE name = 'flaky';
UPDATE @waits SET name = {RETRY} || '/0/cache', run = {RETRY}, n = 0, ticket = 't2', is_open = TRUE, due_at = 0
WHERE n = 5;
INSERT INTO @interests (topic, key, wait) VALUES ('cache', 'k', {RETRY} || '/0/cache');

UPDATE @tasks SET {CACHED}, {DEFERRED}, wait_state = '{{"ticket":"t3","input_digest":"00","cache_key":"k"}}'
WHERE name = 'ship';
INSERT INTO @inbox_items (id, type, subject, body, at) VALUES
    (901, 'wait', {APPROVAL} || '/0/cache', '{{"conditions":"[{{\\"type\\":\\"cache\\"}}]"}}', 0),
    (902, 'result_computed', {WORDS} || '/5', '{{"output":"null","attempt":1,"files":null}}', 0),
    (903, 'results_used', {WORDS}, '["default",[]]', 0),
    (904, 'runs', '', '[["cache","k"]]', 0);

UPDATE @tasks SET {DEFERRED}, wait_state = '{{"awaited_helper":7}}', finished_at = NULL, output = NULL, files = NULL
WHERE name = 'count[b]';
UPDATE @tasks SET spec = '{json.dumps(REQUEST)}', state = 'ready', finished_at = NULL, wait_state = '{{"waiters":[6]}}'
WHERE name = 'count[a][inputs][]';
UPDATE @tasks SET state = 'deferred', finished_at = NULL, fanout = 0 WHERE name = 'count';
UPDATE @maps SET ended = 1, is_open = TRUE;
UPDATE @runs SET unfinished = unfinished + 3 WHERE id = {WORDS};
"""


@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
def test_leader_follower_and_examined_job_finish(database: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    release = shutil.copytree(RELEASES / "0.2.0", tmp_path / "release")
    with (release / f"{database}.sql").open("a") as dump:
        dump.write(OLD_ROWS.replace(" @", " public." if url else " "))
    installation = Installation(tmp_path / "p", url)
    asyncio.run(installation.load(release))
    url = url or f"sqlite:///{installation.database}"

    with installation.serve() as client:
        runs = [run.id for run in client.list_runs().runs if run.workflow in ("words", "retry", "approval")]
        for run in runs:
            installation.terminal.check_output("resume", run)
        wait_until_sync(
            lambda: {task.name: task for run in runs for task in client.list_tasks(run).tasks},
            lambda tasks: all(tasks[name].state == "succeeded" for name in ("total", "flaky", "ship", "count")),
            timeout_s=120,
        )
    assert query(url, "SELECT key FROM results WHERE output IS NULL") == []
    assert query(url, "SELECT name FROM waits UNION SELECT wait FROM interests") == []
