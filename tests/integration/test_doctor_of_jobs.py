"""What `warrener doctor` says of the place where jobs run."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Any

import pytest

from batch_systems import shared_slurm
from ssh_servers import shared_sshd
from warrener.clock import SystemClock
from warrener.settings import Settings
from warrener.ssh.hosts import SshHosts
from warrener.targets.keepers import KeeperFolder
from warrener.worker.keeper import Keeper
from warrener_services.cli.doctor import jobs


async def test_it_logs_in_at_the_host_of_the_jobs(tmp_path: Path) -> None:
    url = f"ssh://127.0.0.1:{shared_sshd().port}{tmp_path}/there"
    given = Settings(state=tmp_path, ssh=shared_sshd().client, jobs_at=url, jobs_python=sys.executable)
    (finding,) = await jobs.look_at_the_host(given)
    assert finding.says == f"{url} answers"
    (finding,) = await jobs.look_at_the_host(given.model_copy(update={"ssh": tmp_path}))
    assert "known_hosts is missing" in finding.says
    (finding,) = await jobs.look_at_the_host(given.model_copy(update={"jobs_python": "no-such-python"}))
    assert "Python 3.11 or newer does not answer there" in finding.says
    (tmp_path / "file").touch()
    (finding,) = await jobs.look_at_the_host(given.model_copy(update={"jobs_at": f"{url}/../file/x"}))
    assert "Not a directory" in finding.says


async def test_a_missing_python_is_named_though_its_command_has_ended_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = SshHosts.begin

    async def begun_and_over(*given: Any) -> Any:
        process = await begin(*given)
        await process.wait_closed()
        return process

    monkeypatch.setattr(SshHosts, "begin", begun_and_over)
    url = f"ssh://127.0.0.1:{shared_sshd().port}{tmp_path}/there"
    given = Settings(state=tmp_path, ssh=shared_sshd().client, jobs_at=url, jobs_python="no-such-python")
    (finding,) = await jobs.look_at_the_host(given)
    assert "Python 3.11 or newer does not answer there" in finding.says


async def test_it_asks_slurm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SLURM_CONF", shared_slurm().env["SLURM_CONF"])
    (finding,) = await jobs.look_at_batch_system(Settings(state=tmp_path, batch_system="slurm"))
    assert re.match(r"slurm answers; \d+ of our jobs are there", finding.says)
    monkeypatch.setenv("PATH", "/nowhere")
    (finding,) = await jobs.look_at_batch_system(Settings(state=tmp_path, batch_system="slurm"))
    assert "Slurm does not answer: squeue cannot be started" in finding.says
    elsewhere = Settings(state=tmp_path, batch_system="slurm", jobs_at="ssh://hpc/scratch")
    (finding,) = await jobs.look_at_batch_system(elsewhere)
    assert "the host of the jobs asks it" in finding.says


async def test_it_says_who_looks_after_the_jobs(tmp_path: Path) -> None:
    url = f"ssh://127.0.0.1:{shared_sshd().port}{tmp_path}/there"
    by_ssh = Settings(state=tmp_path, ssh=shared_sshd().client, jobs_at=url, jobs_python=sys.executable, worker="hpc")
    by_slurm = Settings(state=tmp_path, site_root=tmp_path / "there", batch_system="slurm", worker="hpc")
    (finding,) = await jobs.look_at_the_keeper(by_ssh)
    assert finding.says == "no worker hpc has been at work there yet"
    keeper = Keeper(KeeperFolder(tmp_path / "there/keepers/hpc"), SystemClock(), name="hpc", host="one", lease_s=30)
    async with keeper.held():
        await keeper._tell()
        for given in (by_ssh, by_slurm):
            (finding,) = await jobs.look_at_the_keeper(given)
            assert finding.says == "worker hpc on one looks after them"
    for given in (by_ssh, by_slurm):
        (finding,) = await jobs.look_at_the_keeper(given)
        assert "nobody has looked after the jobs of hpc for" in finding.says
    assert await jobs.look_at_the_keeper(Settings(state=tmp_path)) == []
