"""Helpers for testing the autoscaler's drivers: real worker processes, and a script that imitates Docker Compose."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.support.waiting import wait_until
from warrener_plugins.autoscaler.config import ComposeDriverConfig
from warrener_plugins.autoscaler.drivers.compose import ComposeDriver
from warrener_plugins.autoscaler.drivers.processes import ProcessDriver

WORKER_SCRIPT = """
import os, signal, sys, time
open(os.environ["WARRENER_WORKER"] + ".env", "w").write(os.environ.get("COLOUR", ""))
def end(*_):
    sys.exit(0)
def slow(*_):
    with open(os.environ["WARRENER_WORKER"] + ".stops", "a") as stops:
        stops.write("stop\\n")
signal.signal(signal.SIGUSR1, signal.SIG_IGN if os.environ.get("STUBBORN") else end)
signal.signal(signal.SIGTERM, slow if os.environ.get("STUBBORN") == "very" else end)
open(os.environ["WARRENER_WORKER"] + ".up", "w").close()
while True:
    time.sleep(60)
"""


class ProcessDriverHarness:
    """Creates `ProcessDriver` instances for one group. Each new instance simulates a restart of the autoscaler."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.argv = [sys.executable, "-c", WORKER_SCRIPT]
        self.environment = {**os.environ, "COLOUR": "blue"}
        self.timeout_s = 3600.0

    def make_driver(self) -> ProcessDriver:
        return ProcessDriver(
            "group", self.argv, self.directory / "group", host="h", environment=self.environment,
            drain_timeout_s=self.timeout_s,
        )  # fmt: skip

    def pids(self) -> dict[int, int]:
        return {int(path.stem): int(path.read_text().split()[0]) for path in (self.directory / "group").glob("*.pid")}

    async def wait_until_up(self, *numbers: int) -> None:
        async def up() -> bool:
            return all((self.directory / f"group-h-{number}.up").exists() for number in numbers)

        await wait_until(up)


@asynccontextmanager
async def open_process_harness(directory: Path) -> AsyncIterator[ProcessDriverHarness]:
    """Yield a group of processes that write to the current directory. Kill the remaining processes on exit."""
    group = ProcessDriverHarness(directory)
    try:
        yield group
    finally:
        driver = group.make_driver()

        async def gone() -> bool:
            worker_group = await driver.list_members()
            for number, pid in group.pids().items():
                if f"group-h-{number}" in worker_group.active | worker_group.draining:
                    os.kill(pid, signal.SIGKILL)
            return not worker_group.active | worker_group.draining

        await wait_until(gone)
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG) != (0, 0):
                pass


FAKE_DOCKER_SCRIPT = """
import json, pathlib, sys
path = pathlib.Path(__file__).with_name("containers.json")
known = json.loads(path.read_text()) if path.exists() else {}
words = sys.argv[1:]
with path.with_name("calls").open("a") as calls:
    print(*words, file=calls)
match words:
    case ["compose", "ps", "-q", "-a", "job"]:
        print("\\n".join(known))
        for one in [one for one in known if known[one].get("goes")]:
            del known[one]
    case ["compose", "up", "-d", "--no-recreate", "--scale", scale, "job"]:
        total = int(scale.partition("=")[2])
        service = {one: box for one, box in known.items() if not box["one_off"]}
        for one in sorted(service, key=lambda one: service[one]["number"])[total:]:
            del known[one]
        for one in service.keys() & known.keys():
            if not known[one]["running"]:
                known[one] |= {"running": True, "started": known[one]["started"] + 1}
        for number in range(1, total + 1):
            taken = [box["number"] for box in known.values() if not box["one_off"]]
            if number not in taken and len(taken) < total:
                known[f"{number:x}" * 64] = {"running": True, "started": 1, "number": number, "one_off": False}
    case ["inspect", "--format", _, *ids]:
        for one in ids:
            if one not in known:
                sys.exit(f"Error: No such object: {one}")
            box = known[one]
            print(one, str(box["running"]).lower(), box["started"], box["number"], str(box["one_off"]).lower())
    case ["update", "--restart=no", _]:
        pass
    case ["kill", "--signal=USR1", _]:
        pass
    case ["stop", one]:
        known[one]["running"] = False
    case ["rm", one]:
        assert not known[one]["running"]
        del known[one]
    case _:
        sys.exit(f"unknown: {words}")
path.write_text(json.dumps(known))
"""


def make_compose_driver(docker: Path, timeout_s: float = 60) -> ComposeDriver:
    run = (sys.executable, str(docker / "docker.py"))
    compose_config = ComposeDriverConfig(service="job", directory=docker, compose=(*run, "compose"), docker=run)
    return ComposeDriver("jobs", compose_config, drain_timeout_s=timeout_s)
