"""One project tries to use up each resource of a server, and another project's runs finish all the same.

The server has a small disk, and a cgroup with the limits that systemd or Docker give a pool. Both projects share its
worker, as they do in the Compose stack.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from secrets import token_hex
from typing import Any

import pytest

from tests.support.gateway import TOKEN
from tests.support.terminal import WARRENER, Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.core.errors import WarrenerError
from warrener.core.system.memory import find_memory_cgroup

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(300)]

MIB = 1024**2
ATTACKS: dict[str, tuple[dict[str, Any], str]] = {
    "disk": ({"shell": "cat /dev/zero > big; sleep 600"}, "the job was filling its worker's disk"),
    "memory": (
        {"shell": f"{sys.executable} -c 'data = [b\"x\" * 2**24 for _ in range(256)]'"},
        "the jobs of its pool had used up their 1,073.7 MB of memory",
    ),
    "processes": ({"shell": "for i in $(seq 200); do sleep 600 & done; wait"}, "more than 100 processes and threads"),
    "cores": (
        {"shell": "for i in $(seq 50); do while :; do :; done & done; wait", "timeout": "5s"},
        "it ran longer than its timeout",
    ),
    "log space": ({"shell": "yes", "timeout": "3s"}, "it ran longer than its timeout"),
}


@dataclass
class Server:
    """A running server, with a client for each project."""

    process: subprocess.Popen[bytes]
    disk: Path
    greedy: Client
    modest: Client


@contextmanager
def create_memory_cgroup(limit_bytes: int) -> Iterator[Path]:
    is_unified = Path("/sys/fs/cgroup/cgroup.controllers").exists()
    parent = "/sys/fs/cgroup" if is_unified else find_memory_cgroup(os.getpid())
    group = Path(parent, f"warrener-test-{token_hex(4)}")
    try:
        group.mkdir()
    except OSError as error:
        pytest.skip(f"no memory cgroup can be created: {error}")
    try:
        (group / ("memory.max" if is_unified else "memory.limit_in_bytes")).write_text(str(limit_bytes))
        for name, value in (("memory.swap.max", 0), ("memory.memsw.limit_in_bytes", limit_bytes)):
            if (group / name).exists():
                (group / name).write_text(str(value))
        yield group
    finally:
        wait_until_sync(lambda: remove_cgroup(group), ignore=OSError, timeout_s=60)


def remove_cgroup(group: Path) -> bool:
    for pid in (group / "cgroup.procs").read_text().split():
        os.kill(int(pid), signal.SIGKILL)
    group.rmdir()
    return True


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    disk = tmp_path_factory.mktemp("disk")
    with socket.create_server(("127.0.0.1", 0)) as free:
        url = f"http://127.0.0.1:{free.getsockname()[1]}"
    with ExitStack() as stack:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tmpfs", disk], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
        group = stack.enter_context(create_memory_cgroup(1024 * MIB))
        settings = {
            "LISTEN": url,
            "TOKEN": TOKEN,
            "TRUST_WORKFLOW_DIRECTORIES": "false",
            "MAX_PROCESSES": "400",
            "LOAD_THROTTLE": "false",
        }
        terminal = Terminal.create(disk, **{f"WARRENER_{name}": value for name, value in settings.items()})
        command = ["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "-", WARRENER, "up", "--slots", "4"]
        process = stack.enter_context(subprocess.Popen(command, cwd=disk, env=terminal.environment))
        stack.callback(process.terminate)
        admin = stack.enter_context(Client(url, token=TOKEN))
        file = {"projects": {"greedy": {}, "modest": {}}}
        wait_until_sync(lambda: admin.apply(file), ignore=WarrenerError, timeout_s=120)
        clients = [stack.enter_context(Client(url, token=TOKEN, project=name)) for name in file["projects"]]
        yield Server(process, disk, *clients)


def submit(client: Client, task: dict[str, Any]) -> Any:
    return client.submit({"workflow": "w", "tasks": {"t": {"cache": False, **task}}})


@pytest.mark.parametrize("resource", ATTACKS)
def test_greedy_job_fails_with_the_reason_and_other_runs_finish(resource: str, server: Server, tmp_path: Path) -> None:
    task, reason = ATTACKS[resource]
    script = f"echo 1 > a; touch {tmp_path}/started; until [ -e {tmp_path}/end ]; do sleep 0.1; done"
    bystander = submit(server.modest, {"shell": script, "outputs": ["a"]})
    wait_until_sync((tmp_path / "started").exists, timeout_s=120)

    greedy = submit(server.greedy, task)
    assert submit(server.modest, {"shell": "true"}).wait(120).state == "succeeded"
    assert greedy.wait(120).state == "failed"
    assert reason in server.greedy.get_task(greedy.id, "t").message

    (tmp_path / "end").touch()
    assert bystander.wait(120).state == "succeeded"
    assert server.modest.get_task(bystander.id, "t").attempt == 1
    assert server.process.poll() is None
    assert shutil.disk_usage(server.disk).free > 200 * MIB


def test_many_failed_jobs_stop_at_the_default_quota_until_they_are_cleaned(server: Server) -> None:
    tasks = {f"t{n}": {"shell": f"head -c 40M /dev/zero > part{n}; exit 1"} for n in range(3)}
    tasks["later"] = {"shell": f"until [ -e {server.disk}/end ]; do sleep 0.1; done"}
    workflow = {"workflow": "w", "tasks": {**tasks, "last": {"shell": "true", "needs": ["later"]}}}
    run = server.greedy.submit(workflow)

    def get_stored_bytes() -> int:
        return next(project.stored_bytes for project in server.greedy.get("projects") if project.name == "greedy")

    wait_until_sync(get_stored_bytes, lambda size_bytes: size_bytes >= 120 * MIB)
    assert submit(server.modest, {"shell": "sleep 2"}).wait(120).state == "succeeded"  # Schedulers poll each second.
    with pytest.raises(WarrenerError, match=r"its quota is 104\.9 MB"):
        submit(server.greedy, {"shell": "true"})
    (server.disk / "end").touch()
    assert run.wait(120).state == "failed"
    assert "not started, because the project greedy stores" in server.greedy.get_task(run.id, "last").message

    server.greedy.clean()
    assert submit(server.greedy, {"shell": "true"}).wait(120).state == "succeeded"
