"""Tests for what a job, a call or a cache hit costs a real server, in counts that do not depend on its speed."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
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
    with start_counted_server(Terminal.create(directory), "--slots", "40") as server:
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
def test_job_in_a_chain_takes_one_dispatch_five_messages_and_one_commit(
    server: CountedServer, directory: Path, length: int
) -> None:
    for_each_run = 9
    chain = write_chain(directory, length)
    first = server.count("run", chain)
    assert first["message dispatches/1"] == length
    assert count_messages(first) <= 5 * length + for_each_run
    # A busy machine adds commits as time passes, which these periodic messages measure.
    timed = first["message heartbeat/1"] + 2 * first["message demand/1"]
    assert count_commits(first) - timed <= length + for_each_run
    unchanged = server.count("run", chain)
    assert unchanged["message dispatches/1"] <= 2
    assert count_commits(unchanged) <= 2 * for_each_run


def write_map(directory: Path, size: int) -> str:
    name = f"map{size}"
    (directory / name).mkdir()
    for n in range(size):
        (directory / name / f"{n}.txt").write_text(f"{name} {n}")
    task = {
        "for_each": f"{name}/{{n}}.txt",
        "inputs": f"{name}/{{{{ n }}}}.txt",
        "outputs": "copies/{{ n }}.txt",
        "shell": "cat {{ inputs }} > {{ outputs }}",
        "expected_duration": "10ms",
    }
    (directory / f"{name}.yaml").write_text(yaml.safe_dump({"workflow": name, "tasks": {"copy": task}}))
    return f"{name}.yaml"


def count_rows(counts: Counter[str]) -> int:
    """Return the number of written rows that belong to one task. The others are written once for each tick."""
    return sum(counts[f"row {table}"] for table in ("tasks", "results", "usage", "needs", "history"))


def count_thread_calls(counts: Counter[str]) -> int:
    """Return the number of calls to threads that belong to one task. The others depend on the time that passes."""
    shared = ("SqliteBackend", "RecordFile", "Follower", "write_lease")
    names = (name for name in counts if name.startswith("thread") and not any(part in name for part in shared))
    return sum(counts[name] for name in names)


@pytest.mark.parametrize("size", [12, 36])
def test_short_jobs_of_a_map_share_their_messages_and_hits_need_none(
    server: CountedServer, directory: Path, size: int
) -> None:
    for_each_run = 40
    workflow = write_map(directory, size)
    first = server.count("run", workflow)
    assert first["message dispatches/1"] <= 6 + size // 6  # Jobs that become ready in different ticks cannot share.
    assert first["message claims/1"] <= 6 + size // 6
    # A job that is running at a heartbeat reports its usage, and narrows its lease in the cache once.
    outlasting = size if first["message heartbeat/1"] else 0
    assert count_rows(first) <= 8 * size + 4 * outlasting + for_each_run
    assert count_thread_calls(first) <= 2 * size + 2 * outlasting + for_each_run
    unchanged = server.count("run", workflow)
    assert unchanged["message dispatches/1"] <= 4
    assert count_commits(unchanged) - unchanged["message heartbeat/1"] <= 15
    assert count_rows(unchanged) <= 2 * size + for_each_run
    assert count_thread_calls(unchanged) <= for_each_run


_PYTHON_CHAIN = """
from warrener import task, workflow

@task
def step(x: int) -> int:
    return x + 1

@workflow
def chain(length: int) -> int:
    x = 0
    for _ in range(length):
        x = step(x)
    return x
"""


@pytest.mark.parametrize("length", [4, 12])
def test_call_in_a_chain_costs_a_job_and_a_turn(server: CountedServer, directory: Path, length: int) -> None:
    for_each_run = 30
    (directory / "flow.py").write_text(_PYTHON_CHAIN)
    server.count("run", "flow.py", "-p", "length=1")  # Only a server's first run uploads the code and preloads modules.
    counts = server.count("run", "flow.py", "-p", f"length={length}")
    assert counts["message dispatches/1"] <= 2 * length + 2
    for_each_run += 4 * counts["message heartbeat/1"]  # Each one may find a job running, and report on it.
    assert count_commits(counts) <= 2 * length + for_each_run
    assert count_messages(counts) <= 10 * length + for_each_run
    assert count_rows(counts) <= 10 * length + for_each_run
    assert count_thread_calls(counts) <= 7 * length + for_each_run


_FILE_CALLS = "trace=/^(exec|link|mkdir|rename|rmdir|symlink|unlink)"
"""The system calls that start a program or change a directory. Most others depend on the C library, or on the time."""


def count_file_calls(directory: Path, size: int) -> int:
    """Return how many of the `_FILE_CALLS` a command, its server and its jobs make for a new map."""
    directory.mkdir()
    terminal = Terminal.create(directory)
    summary = directory.with_suffix(".strace")
    strace = [shutil.which("strace"), "-f", "--seccomp-bpf", "-c", "-U", "calls", "-e", _FILE_CALLS, "-o", summary]
    command = [sys.executable, "-m", "warrener_services.cli", "run", write_map(directory, size)]
    environment = terminal.environment | {"PATH": os.defpath, "WARRENER_IDLE_TIMEOUT": "0s", "WARRENER_SLOTS": "2"}
    subprocess.run([*strace, *command], cwd=directory, env=environment, check=True, capture_output=True, timeout=120)
    return int(summary.read_text().splitlines()[-1].split()[0])


@pytest.mark.strace
@pytest.mark.usefixtures("server")  # Its start has written the bytecode, which the first command would otherwise do.
def test_job_of_a_map_makes_few_costly_system_calls(tmp_path: Path) -> None:
    small = count_file_calls(tmp_path / "small", 4)
    large = count_file_calls(tmp_path / "large", 44)
    assert (large - small) / 40 <= 46
