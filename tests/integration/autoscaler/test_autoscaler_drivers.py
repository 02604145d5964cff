"""The autoscaler's drivers: real processes, a custom command, and Docker Compose (with a fake `docker` script)."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.support.scaling_groups import (
    FAKE_DOCKER_SCRIPT,
    ProcessDriverHarness,
    make_compose_driver,
    open_process_harness,
)
from tests.support.waiting import wait_until
from warrener.api.admin import WorkerView
from warrener.core.system.base import list_numbered_entries
from warrener_plugins.autoscaler.config import ScriptDriverConfig
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupDriver, run_command
from warrener_plugins.autoscaler.drivers.scaling_script import ScriptDriver


async def wait_for_counts(driver: ScalingGroupDriver, working: int, leaving: int = 0) -> None:
    async def reached() -> bool:
        worker_group = await driver.list_members()
        return (len(worker_group.active), len(worker_group.draining)) == (working, leaving)

    await wait_until(reached)


async def wait_for_error(driver: ScalingGroupDriver) -> str:
    """Wait until `list_members` raises an error, and return the error message."""
    text: list[str] = []

    async def failed() -> bool:
        try:
            await driver.list_members()
        except ScalingDriverError as error:
            text.append(str(error))
        return bool(text)

    await wait_until(failed)
    return text[0]


@pytest.fixture
async def group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ProcessDriverHarness]:
    monkeypatch.chdir(tmp_path)
    async with open_process_harness(tmp_path) as group:
        yield group


@pytest.mark.slow
async def test_process_group_scales_up_and_down(group: ProcessDriverHarness) -> None:
    driver = group.make_driver()
    assert (await driver.list_members()).count == 0
    await driver.scale(3, {})
    assert (await driver.list_members()).active == {"group-h-1", "group-h-2", "group-h-3"}
    await group.wait_until_up(1, 2, 3)
    assert (group.directory / "group-h-2.env").read_text() == "blue"
    await driver.scale(1, {"group-h-1": 0, "group-h-2": 5, "group-h-3": 1})
    await wait_for_counts(driver, 1)
    assert (await driver.list_members()).active == {"group-h-2"}  # This worker had the highest load.
    await driver.scale(2, {})
    assert (await driver.list_members()).active == {"group-h-1", "group-h-2"}


async def test_new_driver_instance_adopts_existing_processes(group: ProcessDriverHarness) -> None:
    await group.make_driver().scale(3, {})
    await group.wait_until_up(1, 2, 3)
    pids = group.pids()
    later = group.make_driver()
    await later.scale(3, {})
    assert (await later.list_members()).count == 3
    assert group.pids() == pids
    await later.scale(0, {})
    await wait_for_counts(later, 0)


async def test_killed_process_is_reported_and_replaced(group: ProcessDriverHarness) -> None:
    driver = group.make_driver()
    await driver.scale(2, {})
    await group.wait_until_up(1, 2)
    os.kill(group.pids()[1], signal.SIGKILL)
    assert (await wait_for_error(driver)).startswith("group-h-1 exited with code -9 ")
    await wait_for_counts(driver, 1)
    await driver.scale(2, {})
    await wait_for_counts(driver, 2)


@pytest.mark.parametrize(
    ("argv", "description"),
    [
        (
            ["sh", "-c", "echo starting; echo; echo 'no slots' >&2; exit 2"],
            r"exited with code 2 .*see .*/group/1\.log: no slots",
        ),
        (["pyhton", "x.py"], r"exited with code 127 after only \d\.\d s; see .*pyhton: not found"),
        (["sh", "-c", "exit 3"], "exited with code 3 .*: the log is empty"),
    ],
)
async def test_process_that_dies_at_startup_is_reported(
    group: ProcessDriverHarness, argv: list[str], description: str
) -> None:
    group.argv = argv
    driver = group.make_driver()
    await driver.scale(1, {})
    assert re.search(description, await wait_for_error(driver))
    assert (await driver.list_members()).count == 0


async def test_exit_of_draining_or_long_lived_process_is_not_error(
    group: ProcessDriverHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = group.make_driver()
    await driver.scale(2, {})
    await group.wait_until_up(1, 2)
    (group.directory / "group" / "1.leaving").touch()
    os.kill(group.pids()[1], signal.SIGKILL)
    await wait_for_counts(driver, 1)
    monkeypatch.setattr("warrener_plugins.autoscaler.drivers.processes._STARTUP_FAILURE_WINDOW_S", 0.0)
    os.kill(group.pids()[2], signal.SIGKILL)
    await wait_for_counts(driver, 0)


async def test_exit_of_draining_process_is_not_error_after_its_number_is_reused(group: ProcessDriverHarness) -> None:
    group.environment["STUBBORN"] = "yes"
    driver = group.make_driver()
    await driver.scale(1, {})
    await group.wait_until_up(1)
    await driver.scale(0, {})
    os.kill(pid := group.pids()[1], signal.SIGKILL)
    await wait_until(lambda: Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z")
    driver._start(1)  # `scale` does this if the old process dies just after it lists the members.
    assert (await driver.list_members()).active == {"group-h-1"}


async def test_reused_pid_is_not_signalled(group: ProcessDriverHarness) -> None:
    driver = group.make_driver()
    await driver.scale(1, {})
    await group.wait_until_up(1)
    path = group.directory / "group" / "1.pid"
    pid, started = path.read_text().split()
    path.write_text(f"{pid} {int(started) - 1}\n")
    await driver.scale(0, {})
    worker_group = await driver.list_members()
    assert (worker_group.count, len(worker_group.draining)) == (1, 0)
    path.write_text(f"{pid} {started}\n")
    await driver.scale(0, {})
    await wait_for_counts(driver, 0)


@pytest.mark.usefixtures("wrong_clock")
async def test_draining_process_is_counted_separately_and_stopped_after_timeout(group: ProcessDriverHarness) -> None:
    group.environment["STUBBORN"] = "yes"
    driver = group.make_driver()
    await driver.scale(1, {})
    await group.wait_until_up(1)
    await driver.scale(0, {})
    await wait_for_counts(driver, 0, leaving=1)
    await driver.scale(1, {})  # This starts a new worker with a different name.
    assert (await driver.list_members()).active == {"group-h-2"}
    await group.wait_until_up(2)
    group.timeout_s = 0.0
    await wait_for_counts(group.make_driver(), 1)


async def test_overdue_draining_process_gets_one_stop_signal_and_is_then_killed(
    group: ProcessDriverHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    group.environment["STUBBORN"] = "very"
    group.timeout_s = 0.0
    driver = group.make_driver()
    await driver.scale(1, {})
    await group.wait_until_up(1)
    await driver.scale(0, {})
    stops = group.directory / "group-h-1.stops"

    async def reported() -> bool:
        await driver.list_members()
        return stops.exists()

    await wait_until(reported)
    for _ in range(3):
        await driver.list_members()
        await group.make_driver().list_members()  # A restarted autoscaler must not repeat the signal either.
    os.kill(group.pids()[1], signal.SIGTERM)  # Once this last signal has arrived, all earlier ones have too.

    async def received() -> bool:
        return stops.read_text().count("stop") >= 2

    await wait_until(received)
    assert stops.read_text().count("stop") == 2
    monkeypatch.setattr("warrener_plugins.autoscaler.drivers.processes._KILL_AFTER_S", 0.0)
    await wait_for_counts(driver, 0)


async def test_unusable_group_directory_is_reported(group: ProcessDriverHarness) -> None:
    (group.directory / "group").write_text("no directory")
    with pytest.raises(ScalingDriverError, match="group cannot be used"):
        await group.make_driver().list_members()
    (group.directory / "group").unlink()


async def test_fifo_in_place_of_log_does_not_block_driver(group: ProcessDriverHarness) -> None:
    (group.directory / "group").mkdir()
    os.mkfifo(group.directory / "group/1.log")
    with pytest.raises(ScalingDriverError, match="cannot be started"):
        await group.make_driver().scale(1, {})


def make_worker(worker: str, host: str = "x") -> WorkerView:
    return WorkerView(
        name=worker, kind="job", site="s", host=host, slots=1, free=1, last_heartbeat_at=datetime.now(UTC)
    )


async def test_multi_kind_worker_is_matched_to_its_process(group: ProcessDriverHarness) -> None:
    driver = group.make_driver()
    await driver.scale(1, {})
    worker_group = await driver.list_members()
    assert [worker_group.find_member(make_worker(name)) for name in ("group-h-1", "job-group-h-1", "job-h")] == [
        "group-h-1"
    ] * 2 + [None]
    await group.wait_until_up(1)


# ── command driver ───────────────────────────────────────────────────────────────────────────────────────────────


async def test_command_driver_sets_and_reads_worker_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "jobs").write_text("0")
    reported = ScriptDriverConfig(argv=("sh", "-c", 'echo "$1" > "$0"', "{group}", "{count}"), count=("cat", "{group}"))
    driver = ScriptDriver("jobs", reported)
    assert (await driver.list_members()).count == 0
    await driver.scale(3, {})
    assert (await driver.list_members()).count == 3
    (tmp_path / "jobs").write_text("2\n")  # Simulate the death of one worker.
    assert (await ScriptDriver("jobs", reported).list_members()).count == 2


@pytest.mark.parametrize("printed", ["many", "1 2", "", "²"])
async def test_non_numeric_count_output_is_reported(printed: str) -> None:
    driver = ScriptDriver("jobs", ScriptDriverConfig(argv=("true",), count=("echo", printed)))
    with pytest.raises(ScalingDriverError, match=r"^`echo` printed .* instead of the number of workers$"):
        await driver.list_members()


@pytest.mark.parametrize(
    ("argv", "description"),
    [
        (("no-such-program",), "`no-such-program` cannot be run: No such file or directory"),
        (("sh", "-c", "echo no room >&2; exit 3"), "exited with code 3: no room"),
        (("sleep", "60"), "`sleep 60` did not finish within 0.2 s and was killed"),
    ],
)
async def test_failing_command_is_reported_with_reason(argv: tuple[str, ...], description: str) -> None:
    driver = ScriptDriver("jobs", ScriptDriverConfig(argv=argv, count=("true",), timeout=timedelta(seconds=0.2)))
    with pytest.raises(ScalingDriverError) as caught:
        await driver.scale(1, {})
    assert description in str(caught.value)


@pytest.mark.parametrize(
    "waits", ["wait", "exit 0"], ids=["a command that waits for its child", "one that leaves it with its output"]
)
async def test_children_of_timed_out_command_are_killed(tmp_path: Path, waits: str) -> None:
    text = tmp_path / "pid"
    argv = ("sh", "-c", f"sleep 60 & echo $! > {text}.new; mv {text}.new {text}; {waits}")
    driver = ScriptDriver("jobs", ScriptDriverConfig(argv=argv, count=("true",), timeout=timedelta(seconds=1)))
    with pytest.raises(ScalingDriverError, match="did not finish within 1 s and was killed"):
        await driver.scale(1, {})
    pid = int(text.read_text())

    async def gone() -> bool:
        try:
            return "\nState:\tZ" in Path(f"/proc/{pid}/status").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return True

    await wait_until(gone)


async def test_pipes_of_timed_out_command_are_closed_before_its_error_is_raised() -> None:
    holds_pipes = "setsid tail --pid=$$ --sleep-interval=0.05 --follow /dev/null & wait"
    before = {*list_numbered_entries("/proc/self/fd")}
    with pytest.raises(ScalingDriverError, match="did not finish"):
        await run_command(("sh", "-c", holds_pipes), timeout_s=0.1)
    assert {*list_numbered_entries("/proc/self/fd")} <= before


# ── Compose driver ───────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def docker(tmp_path: Path) -> Path:
    (tmp_path / "docker.py").write_text(FAKE_DOCKER_SCRIPT)
    return tmp_path


def update_container(docker: Path, number: int, **fields: Any) -> None:
    """Update the fields of a fake container, creating the container if it does not exist."""
    path = docker / "containers.json"
    known = json.loads(path.read_text()) if path.exists() else {}
    new = {"running": True, "started": 1, "number": number, "one_off": False}
    known[f"{number:x}" * 64] = {**known.get(f"{number:x}" * 64, new), **fields}
    path.write_text(json.dumps(known))


@pytest.mark.slow
async def test_compose_scales_up_and_drains_highest_numbered_container(docker: Path) -> None:
    driver = make_compose_driver(docker)
    assert (await driver.list_members()).count == 0
    await driver.scale(3, {})
    worker_group = await driver.list_members()
    assert worker_group.active == {"1" * 12, "2" * 12, "3" * 12}
    assert worker_group.find_member(make_worker("job-a", host="2" * 12)) == "2" * 12
    assert worker_group.find_member(make_worker("job-a", host="9" * 12)) is None
    await driver.scale(2, {})
    assert f"kill --signal=USR1 {'3' * 64}\n" in (docker / "calls").read_text()
    await wait_for_counts(driver, 2, leaving=1)
    update_container(docker, 3, running=False)
    await wait_for_counts(driver, 2)
    assert f"rm {'3' * 64}\n" in (docker / "calls").read_text()


@pytest.mark.slow
async def test_compose_keeps_draining_container_when_scaling_up(docker: Path) -> None:
    driver = make_compose_driver(docker)
    await driver.scale(2, {})
    await driver.scale(1, {})
    await driver.scale(2, {})
    await wait_for_counts(driver, 2, leaving=1)
    assert "--scale job=3" in (docker / "calls").read_text()


@pytest.mark.slow
async def test_compose_stops_container_after_drain_timeout(docker: Path) -> None:
    driver = make_compose_driver(docker, timeout_s=0)
    await driver.scale(2, {})
    await driver.scale(1, {})
    await wait_for_counts(driver, 1)


@pytest.mark.slow
async def test_compose_ignores_one_off_containers(docker: Path) -> None:
    update_container(docker, 8, one_off=True)
    update_container(docker, 9, one_off=True, running=False)
    driver = make_compose_driver(docker)
    assert (await driver.list_members()).count == 0
    await driver.scale(2, {})
    assert (await driver.list_members()).active == {"1" * 12, "2" * 12}
    await driver.scale(0, {})
    text = (docker / "calls").read_text()
    assert not any(f"{verb} {number * 64}" in text for verb in ("rm", "USR1") for number in ("8", "9"))


@pytest.mark.slow
async def test_compose_treats_restarted_draining_container_as_active(docker: Path) -> None:
    driver = make_compose_driver(docker, timeout_s=0)
    await driver.scale(2, {})
    await driver.scale(1, {})
    update_container(docker, 2, started=2)
    await wait_for_counts(driver, 2)
    assert f"stop {'2' * 64}" not in (docker / "calls").read_text()


@pytest.mark.slow
async def test_compose_removes_exited_containers_before_scaling_up(docker: Path) -> None:
    """Otherwise Compose would restart an exited container and remove a draining one that is still working."""
    driver = make_compose_driver(docker)
    await driver.scale(4, {})
    await driver.scale(3, {})
    for number in (1, 2):
        update_container(docker, number, running=False)
    await wait_for_counts(driver, 1, leaving=1)
    await driver.scale(2, {})
    worker_group = await driver.list_members()
    assert (len(worker_group.active), worker_group.draining) == (2, {"4" * 12})
    assert f"rm {'1' * 64}\n" in (docker / "calls").read_text()


@pytest.mark.slow
async def test_compose_tolerates_container_removed_during_listing(docker: Path) -> None:
    driver = make_compose_driver(docker)
    await driver.scale(2, {})
    update_container(docker, 2, goes=True)
    assert (await driver.list_members()).active == {"1" * 12}
