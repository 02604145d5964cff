"""What starts and stops workers: real processes, a command, and compose as a program that says what compose says."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.support.waiting import wait_until
from tests.support.worker_pools import FAKE_DOCKER_SCRIPT, ProcessPoolHarness, make_compose_driver, open_process_pool
from warrener.messages.heartbeats import Heartbeat
from warrener_services.autoscaler.config import CommandDriverConfig
from warrener_services.autoscaler.drivers.base import PoolDriver, PoolDriverError
from warrener_services.autoscaler.drivers.command import CommandDriver


async def counts(driver: PoolDriver, working: int, leaving: int = 0) -> None:
    async def reached() -> bool:
        worker_group = await driver.list_members()
        return (len(worker_group.active), len(worker_group.draining)) == (working, leaving)

    await wait_until(reached)


async def failure(driver: PoolDriver) -> str:
    """Wait until a look fails; return why."""
    text: list[str] = []

    async def failed() -> bool:
        try:
            await driver.list_members()
        except PoolDriverError as error:
            text.append(str(error))
        return bool(text)

    await wait_until(failed)
    return text[0]


@pytest.fixture
async def pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ProcessPoolHarness]:
    monkeypatch.chdir(tmp_path)
    async with open_process_pool(tmp_path) as pool:
        yield pool


async def test_processes_come_and_go(pool: ProcessPoolHarness) -> None:
    driver = pool.make_driver()
    assert (await driver.list_members()).count == 0
    await driver.scale(3, {})
    assert (await driver.list_members()).active == {"pool-h-1", "pool-h-2", "pool-h-3"}
    await pool.wait_until_up(1, 2, 3)
    assert (pool.directory / "pool-h-2.env").read_text() == "blue"
    await driver.scale(1, {"pool-h-1": 0, "pool-h-2": 5, "pool-h-3": 1})
    await counts(driver, 1)
    assert (await driver.list_members()).active == {"pool-h-2"}  # it had most to do
    await driver.scale(2, {})
    assert (await driver.list_members()).active == {"pool-h-1", "pool-h-2"}


async def test_a_new_life_of_the_program_finds_them_and_doubles_none(pool: ProcessPoolHarness) -> None:
    await pool.make_driver().scale(3, {})
    await pool.wait_until_up(1, 2, 3)
    pids = pool.pids()
    later = pool.make_driver()
    await later.scale(3, {})
    assert (await later.list_members()).count == 3
    assert pool.pids() == pids
    await later.scale(0, {})
    await counts(later, 0)


async def test_a_process_that_is_killed_is_missed(pool: ProcessPoolHarness) -> None:
    driver = pool.make_driver()
    await driver.scale(2, {})
    await pool.wait_until_up(1, 2)
    os.kill(pool.pids()[1], signal.SIGKILL)
    assert (await failure(driver)).startswith("pool-h-1 ended with -9 ")
    await counts(driver, 1)
    await driver.scale(2, {})
    await counts(driver, 2)


@pytest.mark.parametrize(
    ("argv", "description"),
    [
        (
            ["sh", "-c", "echo starting; echo; echo 'no slots' >&2; exit 2"],
            r"ended with 2 .*see .*/pool/1\.log: no slots",
        ),
        (["pyhton", "x.py"], r"ended with 127 \d\.\d s after its start; see .*pyhton: not found"),
        (["sh", "-c", "exit 3"], "ended with 3 .*: it is empty"),
    ],
)
async def test_a_process_that_dies_at_its_start_is_told(
    pool: ProcessPoolHarness, argv: list[str], description: str
) -> None:
    pool.argv = argv
    driver = pool.make_driver()
    await driver.scale(1, {})
    assert re.search(description, await failure(driver))
    assert (await driver.list_members()).count == 0


async def test_a_process_that_lived_long_or_was_told_to_leave_may_end_as_it_likes(
    pool: ProcessPoolHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = pool.make_driver()
    await driver.scale(2, {})
    await pool.wait_until_up(1, 2)
    (pool.directory / "pool" / "1.leaving").touch()
    os.kill(pool.pids()[1], signal.SIGKILL)
    await counts(driver, 1)
    monkeypatch.setattr("warrener_services.autoscaler.drivers.processes._STARTUP_FAILURE_WINDOW_S", 0.0)
    os.kill(pool.pids()[2], signal.SIGKILL)
    await counts(driver, 0)


async def test_who_was_told_to_leave_is_not_blamed_when_another_has_its_number(pool: ProcessPoolHarness) -> None:
    pool.environment["STUBBORN"] = "yes"
    driver = pool.make_driver()
    await driver.scale(1, {})
    await pool.wait_until_up(1)
    await driver.scale(0, {})
    os.kill(pid := pool.pids()[1], signal.SIGKILL)
    await wait_until(lambda: Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z")
    driver._start(1)  # as `scale` does when the other one dies just after its look
    assert (await driver.list_members()).active == {"pool-h-1"}


async def test_an_id_that_another_process_has_by_now_is_not_signalled(pool: ProcessPoolHarness) -> None:
    driver = pool.make_driver()
    await driver.scale(1, {})
    await pool.wait_until_up(1)
    path = pool.directory / "pool" / "1.pid"
    pid, started = path.read_text().split()
    path.write_text(f"{pid} {int(started) - 1}\n")
    await driver.scale(0, {})
    worker_group = await driver.list_members()
    assert (worker_group.count, len(worker_group.draining)) == (1, 0)
    path.write_text(f"{pid} {started}\n")
    await driver.scale(0, {})
    await counts(driver, 0)


@pytest.mark.usefixtures("wrong_clock")
async def test_who_drains_counts_as_leaving_and_is_stopped_when_patience_ends(pool: ProcessPoolHarness) -> None:
    pool.environment["STUBBORN"] = "yes"
    driver = pool.make_driver()
    await driver.scale(1, {})
    await pool.wait_until_up(1)
    await driver.scale(0, {})
    await counts(driver, 0, leaving=1)
    await driver.scale(1, {})  # another one, under another name
    assert (await driver.list_members()).active == {"pool-h-2"}
    await pool.wait_until_up(2)
    pool.timeout_s = 0.0
    await counts(pool.make_driver(), 1)


async def test_who_drains_for_too_long_is_told_once_to_stop_and_in_the_end_killed(
    pool: ProcessPoolHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool.environment["STUBBORN"] = "very"
    pool.timeout_s = 0.0
    driver = pool.make_driver()
    await driver.scale(1, {})
    await pool.wait_until_up(1)
    await driver.scale(0, {})
    stops = pool.directory / "pool-h-1.stops"

    async def reported() -> bool:
        await driver.list_members()
        return stops.exists()

    await wait_until(reported)
    for _ in range(3):
        await driver.list_members()
        await pool.make_driver().list_members()  # a later life of the program knows as well
    os.kill(pool.pids()[1], signal.SIGTERM)  # behind any other signal: when this one is there, so are they

    async def received() -> bool:
        return stops.read_text().count("stop") >= 2

    await wait_until(received)
    assert stops.read_text().count("stop") == 2
    monkeypatch.setattr("warrener_services.autoscaler.drivers.processes._KILL_AFTER_S", 0.0)
    await counts(driver, 0)


async def test_a_program_that_cannot_be_started_is_named(pool: ProcessPoolHarness) -> None:
    (pool.directory / "pool").write_text("no folder")
    with pytest.raises(PoolDriverError, match="pool cannot be used"):
        await pool.make_driver().list_members()
    (pool.directory / "pool").unlink()


async def test_a_pipe_in_place_of_a_log_holds_up_nobody(pool: ProcessPoolHarness) -> None:
    (pool.directory / "pool").mkdir()
    os.mkfifo(pool.directory / "pool/1.log")
    with pytest.raises(PoolDriverError, match="cannot be started"):
        await pool.make_driver().scale(1, {})


def beat(worker: str, host: str = "x") -> Heartbeat:
    return Heartbeat(worker=worker, boot="b", seq=1, task_kind="job", site="s", host=host, slots=1, free=1)


async def test_a_heartbeat_of_one_of_several_kinds_is_known_by_its_process(pool: ProcessPoolHarness) -> None:
    driver = pool.make_driver()
    await driver.scale(1, {})
    worker_group = await driver.list_members()
    assert [worker_group.find_member(beat(name)) for name in ("pool-h-1", "job-pool-h-1", "job-h")] == [
        "pool-h-1"
    ] * 2 + [None]
    await pool.wait_until_up(1)


# ── a command ────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_a_command_is_told_the_number_and_another_one_says_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "jobs").write_text("0")
    reported = CommandDriverConfig(argv=("sh", "-c", 'echo "$1" > "$0"', "{pool}", "{count}"), count=("cat", "{pool}"))
    driver = CommandDriver("jobs", reported)
    assert (await driver.list_members()).count == 0
    await driver.scale(3, {})
    assert (await driver.list_members()).count == 3
    (tmp_path / "jobs").write_text("2\n")  # one has died
    assert (await CommandDriver("jobs", reported).list_members()).count == 2


@pytest.mark.parametrize("printed", ["many", "1 2", "", "²"])
async def test_a_command_that_prints_no_number_is_named(printed: str) -> None:
    driver = CommandDriver("jobs", CommandDriverConfig(argv=("true",), count=("echo", printed)))
    with pytest.raises(PoolDriverError, match=r"^`echo` printed .* and no number of workers$"):
        await driver.list_members()


@pytest.mark.parametrize(
    ("argv", "description"),
    [
        (("no-such-program",), "`no-such-program` cannot be run: No such file or directory"),
        (("sh", "-c", "echo no room >&2; exit 3"), "ended with 3: no room"),
        (("sleep", "60"), "`sleep 60` did not end within 0.2 s and was ended"),
    ],
)
async def test_a_command_that_fails_says_how(argv: tuple[str, ...], description: str) -> None:
    driver = CommandDriver("jobs", CommandDriverConfig(argv=argv, count=("true",), timeout=timedelta(seconds=0.2)))
    with pytest.raises(PoolDriverError) as caught:
        await driver.scale(1, {})
    assert description in str(caught.value)


@pytest.mark.parametrize(
    "waits", ["wait", "exit 0"], ids=["a command that waits for its child", "one that leaves it with its output"]
)
async def test_what_a_command_started_ends_with_it(tmp_path: Path, waits: str) -> None:
    text = tmp_path / "pid"
    argv = ("sh", "-c", f"sleep 60 & echo $! > {text}.new; mv {text}.new {text}; {waits}")
    driver = CommandDriver("jobs", CommandDriverConfig(argv=argv, count=("true",), timeout=timedelta(seconds=1)))
    with pytest.raises(PoolDriverError, match="did not end within 1 s and was ended"):
        await driver.scale(1, {})
    pid = int(text.read_text())

    async def gone() -> bool:
        try:
            return "\nState:\tZ" in Path(f"/proc/{pid}/status").read_text()
        except FileNotFoundError:
            return True

    await wait_until(gone)


# ── compose ──────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def docker(tmp_path: Path) -> Path:
    (tmp_path / "docker.py").write_text(FAKE_DOCKER_SCRIPT)
    return tmp_path


def change(docker: Path, number: int, **fields: Any) -> None:
    """Change what is true of a container; make it, if there is none of this number."""
    path = docker / "containers.json"
    known = json.loads(path.read_text()) if path.exists() else {}
    new = {"running": True, "started": 1, "number": number, "one_off": False}
    known[f"{number:x}" * 64] = {**known.get(f"{number:x}" * 64, new), **fields}
    path.write_text(json.dumps(known))


async def test_compose_grows_by_scale_and_shrinks_by_draining_the_highest(docker: Path) -> None:
    driver = make_compose_driver(docker)
    assert (await driver.list_members()).count == 0
    await driver.scale(3, {})
    worker_group = await driver.list_members()
    assert worker_group.active == {"1" * 12, "2" * 12, "3" * 12}
    assert worker_group.find_member(beat("job-a", host="2" * 12)) == "2" * 12
    assert worker_group.find_member(beat("job-a", host="9" * 12)) is None
    await driver.scale(2, {})
    assert f"kill --signal=USR1 {'3' * 64}\n" in (docker / "said").read_text()
    await counts(driver, 2, leaving=1)
    change(docker, 3, running=False)
    await counts(driver, 2)
    assert f"rm {'3' * 64}\n" in (docker / "said").read_text()


async def test_compose_keeps_who_drains_when_it_grows_again(docker: Path) -> None:
    driver = make_compose_driver(docker)
    await driver.scale(2, {})
    await driver.scale(1, {})
    await driver.scale(2, {})
    await counts(driver, 2, leaving=1)
    assert "--scale job=3" in (docker / "said").read_text()


async def test_compose_stops_who_drains_for_too_long(docker: Path) -> None:
    driver = make_compose_driver(docker, timeout_s=0)
    await driver.scale(2, {})
    await driver.scale(1, {})
    await counts(driver, 1)


async def test_compose_lets_containers_of_somebody_s_own_be(docker: Path) -> None:
    change(docker, 8, one_off=True)
    change(docker, 9, one_off=True, running=False)
    driver = make_compose_driver(docker)
    assert (await driver.list_members()).count == 0
    await driver.scale(2, {})
    assert (await driver.list_members()).active == {"1" * 12, "2" * 12}
    await driver.scale(0, {})
    text = (docker / "said").read_text()
    assert not any(f"{verb} {number * 64}" in text for verb in ("rm", "USR1") for number in ("8", "9"))


async def test_compose_believes_in_a_new_life_of_a_container_that_drained(docker: Path) -> None:
    driver = make_compose_driver(docker, timeout_s=0)
    await driver.scale(2, {})
    await driver.scale(1, {})
    change(docker, 2, started=2)
    await counts(driver, 2)
    assert f"stop {'2' * 64}" not in (docker / "said").read_text()


async def test_compose_clears_away_who_ended_before_it_grows(docker: Path) -> None:
    """Otherwise compose starts one that ended, and removes one that drains and still works."""
    driver = make_compose_driver(docker)
    await driver.scale(4, {})
    await driver.scale(3, {})
    for number in (1, 2):
        change(docker, number, running=False)
    await counts(driver, 1, leaving=1)
    await driver.scale(2, {})
    worker_group = await driver.list_members()
    assert (len(worker_group.active), worker_group.draining) == (2, {"4" * 12})
    assert f"rm {'1' * 64}\n" in (docker / "said").read_text()


async def test_compose_does_not_mind_a_container_that_goes_while_it_looks(docker: Path) -> None:
    driver = make_compose_driver(docker)
    await driver.scale(2, {})
    change(docker, 2, goes=True)
    assert (await driver.list_members()).active == {"1" * 12}
