"""The autoscaler service with a real RabbitMQ, a real scheduler and real worker processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until_sync
from warrener.api.admin import ScalingGroupView
from warrener.client.sync_client import Client

pytestmark = [pytest.mark.rabbitmq, pytest.mark.slow]

RULES = """\
every: 500ms
groups:
  burst:
    serves: job
    maximum: 3
    slots: 2
    clear_backlog_within: 5s
    up_after: 1s
    down_after: 4s
    processes:
"""


class AutoscalerTestbed:
    """An installation that can run autoscalers, and a client for it."""

    def __init__(self, fleet: LocalInstallation, client: Client) -> None:
        self.fleet, self.client = fleet, client

    def serve(self, name: str = "autoscaler") -> None:
        self.fleet.run(
            name, [sys.executable, "-m", "warrener_services.cli", "serve", "autoscaler"], WARRENER_WORKER=name
        )

    def wait_for_group(self, condition: Callable[[ScalingGroupView], bool], within_s: float = 60) -> ScalingGroupView:
        """Wait until the group's status satisfies the condition, and return the status."""
        return wait_until_sync(
            lambda: self.client.get("scaling-groups"),
            lambda groups: groups and condition(groups[0]),
            timeout_s=within_s,
        )[0]

    def submit(self, number: int, seconds: str, key: str = "a") -> str:
        tasks = {f"t{n}": {"argv": ["sleep", seconds]} for n in range(number)}
        return self.client.submit({"workflow": "w", "tasks": tasks}, key=key).id

    def pids(self) -> dict[str, int]:
        """Return the IDs of the running worker processes by worker name, as found in /proc."""
        found: dict[str, int] = {}
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit():
                continue
            try:
                text = (entry / "environ").read_bytes().split(b"\0")
                command = (entry / "cmdline").read_bytes().split(b"\0")
            except OSError:
                continue
            names = [token[16:].decode() for token in text if token.startswith(b"WARRENER_WORKER=burst-")]
            if names and b"job_submission" in command and f"WARRENER_STATE={self.fleet.state}".encode() in text:
                assert names[0] not in found, f"two processes are {names[0]}"
                found[names[0]] = int(entry.name)
        return found


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[AutoscalerTestbed]:
    rules = tmp_path / "autoscaler.yaml"
    rules.write_text(RULES)
    settings = {"WARRENER_AUTOSCALER": str(rules), "WARRENER_HOST": "here"}
    with LocalInstallation(tmp_path / "fleet", database="sqlite", settings=settings) as fleet:
        fleet.start("scheduler", "gateway")
        fleet.wait_until("gateway", lambda: '"listening"' in fleet.read_log("gateway"))
        with Client(f"unix:{fleet.state}/gateway.sock") as client:
            place = AutoscalerTestbed(fleet, client)
            try:
                yield place
            finally:
                for name in ("autoscaler", "autoscaler2"):
                    if name in fleet._processes:
                        fleet.stop(name)
                for pid in place.pids().values():
                    os.kill(pid, signal.SIGKILL)


def test_group_grows_under_burst_and_shrinks_when_idle(testbed: AutoscalerTestbed) -> None:
    testbed.serve()
    testbed.wait_for_group(lambda group: group.running == 0)
    run = testbed.submit(40, "0.5")
    grown = testbed.wait_for_group(lambda group: group.running == 3)
    assert "40 queued and 0 in flight, of unknown duration; finishing within 5.0 s needs 40 slots" in grown.action
    ended = testbed.client.get_run(run).wait(timeout=90)
    assert ended.state == "succeeded"
    assert {task.attempt for task in ended.tasks} == {1}
    calm = testbed.wait_for_group(lambda group: group.running == group.draining == 0)
    assert calm.action.startswith(("3 → ", "2 → ", "1 → "))
    assert testbed.pids() == {}


def test_scaling_down_does_not_interrupt_long_running_task(testbed: AutoscalerTestbed, tmp_path: Path) -> None:
    testbed.serve()
    run = testbed.submit(5, "2")  # Long enough to observe a second worker on a busy machine.
    waits = {"argv": ["sh", "-c", 'until [ -e "$0" ]; do sleep 0.2; done', str(tmp_path / "shrunk")]}
    long = testbed.client.submit({"workflow": "w", "tasks": {"t0": {**waits, "timeout": "3m"}}}, key="b").id
    testbed.wait_for_group(lambda group: group.running >= 2)
    # A stale heartbeat may have made the busy worker look idle, so it may be draining.
    testbed.wait_for_group(lambda group: group.running + group.draining == 1)
    (tmp_path / "shrunk").touch()
    assert testbed.client.get_run(run).wait(timeout=60).state == "succeeded"
    ended = testbed.client.get_run(long).wait(timeout=60)
    assert (ended.state, ended.tasks[0].attempt) == ("succeeded", 1)
    testbed.wait_for_group(lambda group: group.running == group.draining == 0)


def test_restarted_autoscaler_adopts_existing_workers(testbed: AutoscalerTestbed) -> None:
    testbed.serve()
    run = testbed.submit(6, "8")
    testbed.wait_for_group(lambda group: group.running == 3)
    before = testbed.pids()
    testbed.fleet.kill("autoscaler")
    testbed.fleet.restart("autoscaler")
    testbed.wait_for_group(lambda group: group.running == 3 and not group.action)
    assert testbed.pids() == before
    assert testbed.client.get_run(run).wait(timeout=60).state == "succeeded"
    testbed.wait_for_group(lambda group: group.running == group.draining == 0)


def test_standby_autoscaler_takes_over_when_leader_dies(testbed: AutoscalerTestbed) -> None:
    testbed.serve()
    testbed.wait_for_group(lambda _: True)
    testbed.serve("autoscaler2")
    testbed.fleet.wait_until(
        "autoscaler2", lambda: "another autoscaler is the leader" in testbed.fleet.read_log("autoscaler2")
    )
    testbed.submit(60, "1")
    testbed.wait_for_group(lambda group: group.running == 3)
    assert "started a worker" not in testbed.fleet.read_log("autoscaler2")
    testbed.fleet.kill("autoscaler")
    testbed.fleet.wait_until(
        "autoscaler2", lambda: "this autoscaler is the leader" in testbed.fleet.read_log("autoscaler2")
    )
    for pid in testbed.pids().values():
        os.kill(pid, signal.SIGKILL)  # The new leader must replace them.
    testbed.fleet.wait_until(
        "autoscaler2", lambda: testbed.fleet.read_log("autoscaler2").count('"started a worker"') >= 3
    )
    # /proc shows the command of a process only after its exec.
    wait_until_sync(testbed.pids, lambda pids: len(pids) == 3, timeout_s=5)


def test_invalid_config_file_is_rejected_with_clear_error(testbed: AutoscalerTestbed) -> None:
    path = Path(testbed.fleet.settings["WARRENER_AUTOSCALER"])
    path.write_text(RULES.replace("maximum", "maximun"))
    for args in (["workers", "autoscaler", "check", str(path)], ["serve", "autoscaler"]):
        done = subprocess.run(
            [sys.executable, "-m", "warrener_services.cli", *args], env={**os.environ, **testbed.fleet.settings},
            capture_output=True, text=True, timeout=30, check=False,
        )  # fmt: skip
        assert done.returncode == 2
        assert "unknown field 'maximun'; did you mean 'maximum'?" in done.stderr
