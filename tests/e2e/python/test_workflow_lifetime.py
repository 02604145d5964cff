"""A workflow function runs once, unless it releases its process or loses it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.attempts import read_text_or_empty
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

FLOWS = """
import os, time
from pathlib import Path
from warrener import current_run, now, sleep, task, workflow

@task
def wait_until_exists(path):
    while not os.path.exists(path):
        time.sleep(0.01)

@task
def create(path):
    Path(path).touch()

@workflow
def nap():
    sleep(0.01)

@workflow
def stages():
    os.symlink("nowhere", f"started-{os.getpid()}")  # Writing a file would keep the process.
    now()
    current_run().state
    active = wait_until_exists.submit("go")
    sleep(0.01)  # A call is active.
    create("go")
    active.result()
    os.symlink("nowhere", f"released-{os.getpid()}")
    sleep(0.01)
    nap.submit().result()
    Path("own").write_text("")
    sleep(0.01)  # The function has written a file.

@task
def hang(name, pid):
    Path(name).write_text(str(pid))
    time.sleep(300)

@workflow
def hangs():
    try:
        hang("work", os.getpid())
    finally:
        hang("cleanup", os.getpid())

@workflow
def crashes():
    wait_until_exists("flows.py")
    if os.system("mkdir killed 2>/dev/null") == 0:
        os.kill(os.getpid(), 9)

@workflow(driver={"timeout": "2s"})
def outlasts_its_timeout():
    pause(2.5)
    print("reached")
    time.sleep(300)

@task
def pause(seconds):
    time.sleep(seconds)
"""


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    (tmp_path / "flows.py").write_text(FLOWS)
    return Terminal.create(tmp_path)


def list_notes(output: str) -> list[str]:
    return [line.partition("from its start ")[2] for line in output.splitlines() if "is executed again" in line]


def test_only_waits_without_active_calls_or_written_files_release_the_process(terminal: Terminal) -> None:
    done = terminal.run("run", "flows.py:stages")
    assert done.returncode == 0, done.stderr
    assert [len([*terminal.directory.glob(f"{stage}-*")]) for stage in ("started", "released")] == [3, 3]
    assert list_notes(done.stdout + done.stderr) == [
        "after each sleep, approve or wait_for; finished calls are not repeated"
    ]


@pytest.mark.slow
def test_replay_after_a_crash_is_announced(terminal: Terminal) -> None:
    done = terminal.run("run", "flows.py:crashes")
    assert done.returncode == 0, done.stderr
    assert list_notes(done.stdout + done.stderr) == ["because its process was lost; finished calls are not repeated"]


@pytest.mark.slow
def test_timeout_limits_a_turn_and_not_the_life_of_the_process(terminal: Terminal) -> None:
    done = terminal.run("run", "flows.py:outlasts_its_timeout")
    output = done.stdout + done.stderr
    assert ("reached" in output, "timeout of 2 s" in output, list_notes(output)) == (True, True, [])


@pytest.mark.slow
def test_waiting_process_has_no_lease_and_ends_with_its_run(terminal: Terminal) -> None:
    with terminal.run_up():
        run = terminal.submit("flows.py:hangs")
        pid = wait_until_sync(lambda: read_text_or_empty(terminal.directory / "work"))
        leases = [lease.read_text().split()[0] for lease in terminal.directory.glob(f"state/**/{run}*/lease")]
        assert leases.count("inf") == 1
        terminal.check_output("cancel", run)
        assert wait_until_sync(lambda: read_text_or_empty(terminal.directory / "cleanup")) == pid
        terminal.check_output("cancel", run)
        wait_until_sync(lambda: not Path(f"/proc/{pid}").exists())
