"""Whole runs on Grid Engine and HTCondor, directly and over SSH. Jobs are counted in the systems' own records."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.servers.gridengine import GridEngineServer
from tests.support.servers.htcondor import HtCondorServer
from tests.support.servers.sshd import SshServer
from tests.support.waiting import wait_until_sync
from warrener.config.state_directory import read_record

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(1500)]

SUBMIT_PROGRAMS = {"sge": "qsub", "htcondor": "condor_submit"}
CHAIN = """
workflow: chain
publish: "*.txt"
tasks:
  first:
    for_each: "{{ range(3) }}"
    outputs: "a{{ item }}.txt"
    shell: echo first {{ item }} >> ~/started; echo {{ item }} > {{ outputs }}
  second:
    inputs: "a*.txt"
    outputs: sum.txt
    shell: echo second >> ~/started; until [ -e ~/go ]; do sleep 0.2; done; cat a*.txt > sum.txt
"""


@dataclass
class Site:
    """A project whose user has the batch system's commands, both here and on the SSH host `HPC`."""

    name: str
    directory: Path
    server: GridEngineServer | HtCondorServer
    sshd: SshServer
    env: dict[str, str]

    def run(self, *arguments, exit_code=0, **env):
        argv = [sys.executable, "-m", "warrener_services.cli", *arguments]
        result = subprocess.run(
            argv, cwd=self.directory, env=self.env | env, text=True, capture_output=True, check=False
        )
        assert result.returncode == exit_code, result.stdout + result.stderr
        return " ".join((result.stdout + result.stderr).split())

    def list_started(self):
        path = self.directory / "started"
        return sorted(path.read_text().splitlines()) if path.exists() else []

    def count_jobs(self):
        if self.name == "sge":
            return self.server.run("qacct", "-j").count("jobnumber")
        return len(self.server.run("condor_history", "-af", "ClusterId").split())

    def kill_server(self):
        if record := read_record(self.directory / ".warrener"):
            with suppress(ProcessLookupError):
                os.kill(record.pid, signal.SIGKILL)


@pytest.fixture(
    params=[pytest.param("sge", marks=pytest.mark.gridengine), pytest.param("htcondor", marks=pytest.mark.htcondor)]
)
def site(request, tmp_path):
    for name in ("server", "project", "wrappers"):
        (tmp_path / name).mkdir()
    server = (GridEngineServer if request.param == "sge" else HtCondorServer)(tmp_path / "server")
    env = server.env | {"HOME": str(tmp_path / "project"), "PATH": f"{tmp_path / 'wrappers'}:{server.env['PATH']}"}
    sshd = SshServer(tmp_path / "sshd", SetEnv="SHELL=/bin/true " + " ".join(f"{k}={v}" for k, v in env.items()))
    env |= {"WARRENER_SSH": str(sshd.client), "WARRENER_IDLE_TIMEOUT": "0", "WARRENER_LOAD_THROTTLE": "false"}
    opened = Site(request.param, tmp_path / "project", server, sshd, env)
    (opened.directory / "w.yaml").write_text(CHAIN)
    try:
        server.start()
        sshd.start()
        config = sshd.client / "config"
        config.write_text(f"Host HPC\n  HostName 127.0.0.1\n  Port {sshd.port}\n{config.read_text()}")
        yield opened
    finally:
        opened.kill_server()
        (opened.directory / "submitted").unlink(missing_ok=True)  # This ends a wrapper that withholds a reply.
        sshd.stop()
        server.stop()


def test_mistakes_stop_the_run_before_anything_is_submitted(site):
    assert "cannot be started" in site.run("run", "w.yaml", "--target", site.name, exit_code=2, PATH="/usr/bin:/bin")
    if site.name == "sge":
        assert "unknown queue" in site.run(
            "run", "w.yaml", "--target=sge+ssh://HPC", "--batch-options=-q x", exit_code=2
        )
    else:
        output = site.run("run", "w.yaml", "--target=htcondor", exit_code=2, _CONDOR_FILESYSTEM_DOMAIN="elsewhere")
        assert "no machine of this pool shares the file system" in output
    assert site.list_started() == []


def test_check_tries_the_templates_and_a_job(site):
    config = '{"memory": "-l no_such={memory_mib}"}' if site.name == "sge" else '{"memory": "request_memory=+"}'
    output = site.run("admin", "targets", "check", f"{site.name}+ssh://HPC", "--job", WARRENER_TARGET_CONFIG=config)
    assert re.search(r"responds; 0 Warrener jobs .* accepts `cpus` .* set `target_config.memory`", output)


def test_job_that_no_node_can_run_is_explained(site):
    (site.directory / "w.yaml").write_text("{workflow: w, tasks: {t: {shell: 'true', resources: {cpus: 500}}}}")
    site.run("run", "w.yaml", "--target", site.name, "--detach")
    wait_until_sync(lambda: "no node can run it" in site.run("why", "last"), timeout_s=300)
    site.run("cancel", "last")


def test_pilot_runs_all_tasks_over_ssh(site):
    (site.directory / "go").touch()
    options = {"sge": "-A chemistry", "htcondor": "accounting_group=chemistry"}[site.name]
    target = ("--target", f"{site.name}+ssh://HPC", f"--batch-options={options}")
    output = site.run("run", "w.yaml", *target, "--pilots", "max=1,cpus=2")
    assert "Pilots: 1 batch job, 4 tasks" in output
    assert (site.directory / "results/sum.txt").read_text() == "0\n1\n2\n"


@pytest.mark.parametrize("over_ssh", [False, True])
def test_no_job_is_lost_or_repeated_by_faults(site, over_ssh):
    program = SUBMIT_PROGRAMS[site.name]
    wrapper = site.directory.with_name("wrappers") / program
    # Each submission arrives, but its reply is withheld until the test has struck.
    wrapper.write_text(
        f'#!/bin/sh\n{shutil.which(program, path=site.server.env["PATH"])} "$@" || exit\n'
        'case "$*" in *-terse*) touch ~/submitted; while [ -e ~/submitted ]; do sleep 0.1; done; exit 0 ;; esac >&2\n'
    )
    wrapper.chmod(0o755)
    submitted = site.directory / "submitted"

    def strike():
        site.kill_server()
        if over_ssh:
            site.sshd.drop_connections()
            site.sshd.start()

    command = ("run", "w.yaml", "--target", f"{site.name}+ssh://HPC" if over_ssh else site.name)
    site.run(*command, "--detach")
    while "second" not in site.list_started():
        wait_until_sync(lambda: submitted.exists() or "second" in site.list_started(), timeout_s=400)
        strike()
        submitted.unlink(missing_ok=True)
        site.run(*command, "--detach")
    for _ in range(4):
        strike()
        site.run(*command, "--detach")
    site.server.kill_controller()
    for _ in range(3):
        strike()
        site.run(*command, "--detach")
    site.server.start()
    (site.directory / "go").touch()
    site.run("status", "last", "--watch")
    assert (site.directory / "results/sum.txt").read_text() == "0\n1\n2\n"
    assert site.list_started() == ["first 0", "first 1", "first 2", "second"]
    wait_until_sync(lambda: site.count_jobs() >= 4, timeout_s=120)
    assert site.count_jobs() == 4
