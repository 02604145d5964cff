"""A named SSH target whose workers are separate processes, with RabbitMQ and PostgreSQL."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.sshd import SshServer
from tests.support.waiting import wait_until_sync
from warrener import Client

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.slow]


def test_environment_and_remote_file_survive_a_killed_worker_and_a_purge(sshd: SshServer, tmp_path: Path) -> None:
    wait = f"echo ran >> {tmp_path}/ran; until [ -e {tmp_path}/go ]; do sleep 0.2; done"
    tasks = {
        "make": {"shell": f'{wait}; head -c 1000000 /dev/zero > a; rm -r "$VIRTUAL_ENV"', "outputs": ["a"]},
        "double": {"shell": "cat a a > b", "inputs": ["a"], "outputs": ["b"], "resources": {"memory": "auto"}},
        "count": {"shell": 'wc -c < b > "$WARRENER_OUTPUT"', "inputs": ["b"], "target": "local", "pip": False},
    }
    hpc = {
        "WARRENER_TARGET_NAME": "hpc",
        "WARRENER_TARGET": f"ssh://127.0.0.1:{sshd.port}{tmp_path}/there",
        "WARRENER_TARGET_PYTHON": sys.executable,
        "WARRENER_SSH": str(sshd.client),
    }
    with tempfile.TemporaryDirectory() as directory, LocalInstallation(Path(directory)) as fleet:
        fleet.start("scheduler", "gateway", "job_submission")
        for name, service in ("jobs", "job_submission"), ("builds", "env_setup"):
            fleet.run(name, [sys.executable, "-m", f"warrener_services.{service}"], **hpc)
        wait_until_sync((fleet.state / "gateway.sock").exists, timeout_s=200)
        with Client(f"unix:{fleet.state}/gateway.sock") as client:
            client.apply({"targets": {"hpc": {}}})
            run = client.submit({"workflow": "w", "defaults": {"pip": []}, "tasks": tasks}, target="hpc")
            try:
                wait_until_sync((tmp_path / "ran").exists, timeout_s=200)
                fleet.kill("jobs")
            finally:
                (tmp_path / "go").touch()
            fleet.run("jobs", fleet.command("jobs"), **hpc)
            run.result(timeout=200)
            assert client.get_task(run.id, "count").output == 2_000_000
        assert (tmp_path / "ran").read_text() == "ran\n"
        assert [path.stat().st_size for path in fleet.state.glob("site/store/*/??/*")].count(1_000_000) == 0
        assert any(tmp_path.glob("there/envs/*/bin/python"))
