"""Tests for what one more job costs a real server, in counts that do not depend on the machine's speed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.counted_server import CountedServer, start_counted_server
from tests.support.terminal import Terminal

_PERIODIC_MESSAGES = ("message heartbeat/1", "message demand/1", "message wake/1")
"""These are sent as time passes, so their number does depend on the machine's speed."""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("costs")
    (directory / "f0").write_text("1")
    return directory


@pytest.fixture(scope="module")
def server(directory: Path) -> Iterator[CountedServer]:
    with start_counted_server(Terminal.create(directory)) as server:
        yield server


def write_chain(directory: Path, length: int) -> str:
    tasks = {
        f"t{n}": {"inputs": [f"f{n}"], "outputs": [f"f{n + 1}"], "shell": f"cat f{n} > f{n + 1}"} for n in range(length)
    }
    (directory / f"chain{length}.yaml").write_text(yaml.safe_dump({"workflow": f"chain{length}", "tasks": tasks}))
    return f"chain{length}.yaml"


def count_messages(counts: Counter[str]) -> int:
    """Return the number of messages, without the periodic ones and the replies to heartbeats."""
    sent = sum(n for name, n in counts.items() if name.startswith("message") and name not in _PERIODIC_MESSAGES)
    return sent - counts["message heartbeat/1"]


def count_commits(counts: Counter[str]) -> int:
    """Return the number of commits that have changed a task, a cached result, or the work of the event processor."""
    tables = {"tasks", "results", "inbox_items", "waits"}
    return sum(n for name, n in counts.items() if name.startswith("commit") and tables & {*name[7:].split("+")})


@pytest.mark.parametrize("length", [10, 30])
def test_job_in_a_chain_takes_one_dispatch_seven_messages_and_two_commits(
    server: CountedServer, directory: Path, length: int
) -> None:
    for_each_run = 9
    chain = write_chain(directory, length)
    first = server.count("run", chain)
    assert first["message dispatches/1"] == length
    assert count_messages(first) <= 7 * length + for_each_run
    assert count_commits(first) <= 2 * length + for_each_run
    unchanged = server.count("run", chain)
    assert unchanged["message dispatches/1"] <= 2
    assert count_commits(unchanged) <= 2 * for_each_run
