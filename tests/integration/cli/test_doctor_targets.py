"""The `warrener admin doctor` checks of the target on which jobs run."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from tests.support.servers.process import run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.ssh import make_ssh_settings
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener.core.doctor_findings import DoctorFinding
from warrener.ssh.connections import SshConnectionPool
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.host_checks import HostDiagnostics, evaluate_host
from warrener.worker.standby_takeover import WorkerFailoverCoordinator
from warrener_plugins.hpc.batch.slurm_limits import evaluate_slurm_config
from warrener_services.cli.doctor import targets as checks


def text(findings: Iterable[DoctorFinding]) -> str:
    return "\n".join(f"{finding.status} {finding.subject}: {finding.message}" for finding in findings)


async def check_host(settings: Settings) -> str:
    return text(await checks.check_target_host(settings))


async def check_target(settings: Settings, within_s: float = 60) -> str:
    return text([finding async for finding in checks.check_target(settings, job_timeout_s=within_s)])


@pytest.mark.usefixtures("sshd")
async def test_ssh_login_to_target_is_checked(tmp_path: Path) -> None:
    url = make_ssh_settings(tmp_path).target
    assert f"ok job host: {url} responds" in await check_host(make_ssh_settings(tmp_path))
    assert "Host key verification failed" in await check_host(make_ssh_settings(tmp_path, ssh=tmp_path))
    assert "cannot start Python 3.11 or newer" in await check_host(
        make_ssh_settings(tmp_path, target_python="no-python")
    )
    (tmp_path / "file").touch()
    assert "Not a directory" in await check_host(make_ssh_settings(tmp_path, target=f"{url}/../file/x"))


@pytest.mark.usefixtures("sshd")
async def test_missing_python_is_reported_even_if_command_exits_immediately(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = SshConnectionPool.start_process

    async def begun_and_over(*given: Any) -> Any:
        process = await begin(*given)
        process.write_eof()
        await process.wait()
        return process

    monkeypatch.setattr(SshConnectionPool, "start_process", begun_and_over)
    assert "cannot start Python 3.11 or newer" in await check_host(
        make_ssh_settings(tmp_path, target_python="no-python")
    )


async def test_slurm_version_and_limits_are_checked(
    slurm: SlurmServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SLURM_CONF", slurm.env["SLURM_CONF"])
    found = await check_host(Settings(state=tmp_path, target="slurm", slots=20_000))
    assert re.search(r"Slurm \d+\.\S+ responds; \d+ Warrener jobs are queued or running", found)
    assert "MessageTimeout 2," in found
    assert "warning Slurm limits: this worker's 20,000 jobs would exceed MaxJobCount" in found
    monkeypatch.setenv("PATH", "/nowhere")
    assert "squeue cannot be started" in await check_host(Settings(state=tmp_path, target="slurm"))


@pytest.mark.usefixtures("sshd")
async def test_active_worker_of_target_is_reported(
    slurm: SlurmServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SLURM_CONF", slurm.env["SLURM_CONF"])
    by_ssh = make_ssh_settings(tmp_path, worker="hpc")
    by_slurm = Settings(state=tmp_path, site_root=tmp_path / "there", target="slurm", worker="hpc")
    assert "no worker hpc has used this target yet" in await check_host(by_ssh)
    active_worker = WorkerFailoverCoordinator(
        FailoverLeaseDirectory(tmp_path / "there/failover/hpc"), SystemClock(), name="hpc", host="one", lease_s=30
    )
    async with active_worker.hold_active_role():
        await active_worker._renew()
        for given in (by_ssh, by_slurm):
            assert "worker hpc on one is monitoring the jobs" in await check_host(given)
    for given in (by_ssh, by_slurm):
        assert "no worker has monitored the jobs of hpc for" in await check_host(given)
    assert "active worker" not in await check_host(Settings(state=tmp_path))


@pytest.mark.usefixtures("sshd")
async def test_check_runs_job_with_one_login_on_noisy_single_session_host(slurm: SlurmServer, tmp_path: Path) -> None:
    server = SshServer(
        tmp_path / "sshd", SetEnv=f"SLURM_CONF={slurm.env['SLURM_CONF']}", MaxSessions="1",
        ForceCommand='echo Welcome; eval "$SSH_ORIGINAL_COMMAND"',
    )  # fmt: skip
    async with run_server(server):
        found = await check_target(
            make_ssh_settings(tmp_path, server, target=f"slurm+ssh://127.0.0.1:{server.port}{tmp_path}/there")
        )
    assert "warning login shell: its startup files print 8 bytes" in found
    assert "ok test job: it ran on " in found
    assert (server.directory / "sshd.log").read_text().count("Accepted publickey") == 1
    assert not [*tmp_path.glob("there/attempts/*"), *tmp_path.glob("there/batches/w*")]


async def test_check_leaves_no_job_in_slurm_queue(
    slurm: SlurmServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SLURM_CONF", slurm.env["SLURM_CONF"])
    found = await check_target(Settings(state=tmp_path, target="slurm", batch_options="--partition=none"))
    assert re.search(r"fault options: .*nvalid partition.*\nfault test job: Slurm rejected the job", found)
    found = await check_target(Settings(state=tmp_path, target="slurm", batch_options="--hold"), within_s=0.01)
    assert "warning test job: it did not finish" in found
    await wait_until(lambda: f"CANCELLED {tmp_path}" in slurm.run("squeue", "-t", "all", "-o", "%T %Z"))


@pytest.mark.parametrize(("facts", "description"), [
    ({"free_files": 12}, "warning job directory: /scratch has 50.0 GB free, with room for 12 more files"),
    ({"free_bytes": 12}, "warning job directory: /scratch has 12 B free"),
    ({"has_links": False}, "fault job directory: its file system does not support hard links"),
    ({"is_private": False}, "warning job directory: other users on that host can access it"),
    ({"now_s": 700.0}, "warning target clock: the target's clock is 300 s behind this host's"),
])  # fmt: skip
def test_each_host_problem_is_reported(facts: dict[str, Any], description: str) -> None:
    healthy = HostDiagnostics("ada", 1000, "3.12.1", 1000.0, 50 * 10**9, None, has_links=True, is_private=True)
    assert [finding.status for finding in evaluate_host(healthy, Path("/scratch"), 1000.0)] == ["ok"]
    assert description in text(evaluate_host(healthy._replace(**facts), Path("/scratch"), 1000.0))


def test_slurm_without_arrays_or_accounting_is_reported() -> None:
    found = text(evaluate_slurm_config({"MaxArraySize": "0", "MinJobAge": "2"}, 10, "it keeps no accounts"))
    assert "fault Slurm limits: job arrays are disabled" in found
    assert "warning accounting: it keeps no accounts, and Slurm forgets finished jobs quickly" in found


@pytest.mark.parametrize("is_configured", [False, True])
async def test_only_a_configured_gateway_is_reported_as_unreachable(tmp_path: Path, *, is_configured: bool) -> None:
    settings = Settings(state=tmp_path, gateway=f"unix:{tmp_path}/none") if is_configured else Settings(state=tmp_path)
    found = text([finding async for finding in checks.check_target(settings)])
    assert ("cannot reach the gateway" if is_configured else "no server is running here") in found
