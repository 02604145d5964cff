"""A database of 0.2.0 reports its backfills and event rules that can no longer work, and keeps bad data unused."""

from __future__ import annotations

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL
from tests.upgrade.recording import RELEASES, Installation
from tests.upgrade.test_migrations import migrate, query

pytestmark = pytest.mark.slow

OLD_ROWS = """
INSERT INTO {schema}backfills (id, begins_at, ends_at, parallel, newest_first, force, total, "by", at, cursor,
    desired_state, started, existing, rejected, only_failed, schedule, version) VALUES
    ('b1', 0, 864001000000, 4, FALSE, TRUE, 11, 'ada', 0, 86400000000, 'paused', 2, 0, 0, FALSE, 'lab/daily', 1),
    ('b2', 0, 864001000000, 4, FALSE, TRUE, 11, 'ada', 0, 86400000000, 'cancelled', 2, 0, 0, FALSE, 'lab/daily', 1);
INSERT INTO {schema}consumers (name, type, project, owner, rule, "offset", blocked, counts, recent, is_stalled) VALUES
    ('source:lab/calm', 'source', 'lab', 'ada', '{"debounce":{"wait":1,"max_wait":2}}', 0, '', '{}', '{}', FALSE),
    ('trigger:lab/plain', 'trigger', 'lab', 'ada', '{"quality":"announced"}', 0, '', '{}', '{}', FALSE);
INSERT INTO {schema}subscriptions (name, project, rule, "offset", dropped, holder, faults, message) VALUES
    ('subscription:lab/out', 'lab',
    '{"topics":["data"],"webhook":"https://h/x","secret":"secret://s"}', 0, 0, '', 0, '');
INSERT INTO {schema}datasets (topic, project, versions, fresh_s) VALUES ('data:lab/sst', 'lab', 5, 60);
INSERT INTO {schema}versions
    ("offset", topic, partition, version, state, checks, reached, digest, uri, "by", at, reason)
VALUES
    (101, 'data:lab/sst', 'a', 1, 'checked', '{}', 2, '', '', 'ada', 0, ''),
    (102, 'data:lab/sst', 'a', 2, 'blocked', '{}', 0, '', '', 'ada', 0, ''),
    (103, 'data:lab/sst', 'b', 1, 'retracted', '{}', 1, '', '', 'ada', 0, ''),
    (104, 'data:lab/sst', 'b', 2, 'announced', '{}', 1, '', '', 'ada', 0, '');
INSERT INTO {schema}entries ("offset", topic, key, body, at, due_at) VALUES
    (102, 'data:lab/sst', 'a', '{}', 0, 0), (104, 'data:lab/sst', 'b', '{}', 0, 0);
UPDATE {schema}tasks SET spec = '{"data":{"produces":[{"dataset":"a","checks":{"filled":"true"},"warn":{}}]}}'
WHERE name = 'ship';
"""


@pytest.fixture(params=["sqlite", POSTGRESQL])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Provide the recorded database with `OLD_ROWS`, after its migration."""
    postgresql_url = request.getfixturevalue("postgresql_url") if request.param == "postgresql" else ""
    release = shutil.copytree(RELEASES / "0.2.0", tmp_path / "release")
    with (release / f"{request.param}.sql").open("a") as dump:
        dump.write(OLD_ROWS.replace("{schema}", "public." if postgresql_url else ""))
    asyncio.run(Installation(tmp_path / "p", postgresql_url).load(release))
    url = postgresql_url or f"sqlite:///{tmp_path}/p/state/warrener.db"
    asyncio.run(migrate(url))
    return url


def test_alerts_name_what_has_stopped(url: str) -> None:
    assert dict(query(url, "SELECT subject, suggested_command FROM alerts WHERE kind = 'upgrade'")) == {
        "backfill b1": "warrener workflows backfills create daily --from 1970-01-02T00:00:01Z "
        "--to 1970-01-11T00:00:01Z --parallel 4 --force --project lab",
        "run_retention": "warrener admin delete setting/run_retention",
        "source:lab/calm": "warrener events history source/calm --project lab",
        "data:lab/sst": "warrener data show sst --project lab",
        "subscription:lab/out": "warrener events read out --project lab",
    }


def test_alert_for_a_rule_points_to_the_changelog(url: str) -> None:
    ((text,),) = query(url, "SELECT text FROM alerts WHERE subject = 'source:lab/calm'")
    assert text.endswith("dead letters, and can be replayed. The changelog says what to write instead.")


def test_subscription_keeps_its_filter_but_not_its_webhook(url: str) -> None:
    ((rule,),) = query(url, "SELECT rule FROM subscriptions")
    assert json.loads(rule) == {"topics": ["data"]}


def test_unusable_versions_leave_their_partitions_and_trigger_nothing(url: str) -> None:
    assert query(url, 'SELECT partition, version FROM versions ORDER BY "offset"') == [
        ("withdrawn/a", 1),
        ("withdrawn/a", 2),
        ("withdrawn/b", 1),
        ("b", 2),
    ]
    assert query(url, "SELECT key FROM entries WHERE topic = 'data:lab/sst'") == [("b",)]


def test_only_the_run_that_still_needs_a_check_fails(url: str) -> None:
    assert query(url, "SELECT workflow FROM runs WHERE state = 'failed' AND workflow != 'payment'") == [("approval",)]
