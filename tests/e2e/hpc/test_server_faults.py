"""An ordinary user leaves a run on two Slurm nodes with `--on`, while its server and connections fail in turn."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import psutil
import pytest

from tests.support.cluster_project import Project, open_project
from tests.support.sampling import RUN_ALL, SEED
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync
from warrener.config.state_directory import hold_start_lock, read_record

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(1800)]

ON_SLURM = ("--on", "HPC", "--target", "slurm")
ROUNDS = 3 if RUN_ALL else 1
ITEMS_PER_FAULT = 2
FIRST_STEP = "cd; echo a{{ item }} >>started; until [ -e gate{{ item // 2 }} ]; do sleep 0.2; done; cd -; "


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    """A cluster that lists its finished jobs in the file `completed`, and the emails that it sends in `mail`."""
    with TemporaryDirectory(prefix="warrener-slurm-") as name:
        Path(name).chmod(0o755)
        mail_program = Path(name, "send-mail")
        mail_program.write_text(f'#!/bin/sh\necho "$@" >>{name}/mail\n')
        mail_program.chmod(0o755)
        config = {"JobCompType": "jobcomp/filetxt", "JobCompLoc": f"{name}/completed", "MailProg": mail_program}
        server = SlurmServer(Path(name), nodes=2, cpus=3, extra_config=config)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    with open_project(slurm) as opened:
        opened.link_installation()
        opened.env["WARRENER_IDLE_TIMEOUT"] = "1s"
        try:
            yield opened
        finally:
            slurm.run("scancel", "--partition=main")


class Faults:
    """The faults that a run on a cluster must survive. Each ends with whatever its user would do next."""

    def __init__(self, project: Project, slurm: SlurmServer) -> None:
        self._project = project
        self._slurm = slurm

    def lose_connection(self) -> None:
        with self._project.start("warrener", "status", "last", "--watch") as watcher:
            try:
                agents = wait_until_sync(lambda: list_processes(self._project, "launch.agent"), timeout_s=100)
                self._project.sshd.drop_connections()
                self._project.sshd.start()
            finally:
                watcher.kill()
        wait_until_sync(lambda: not agents & list_processes(self._project, "launch.agent"), timeout_s=100)

    def kill_server(self) -> None:
        self._project.kill_server(self._project.remote_directory)
        self._project.run("warrener", "why", "last")

    def use_two_login_nodes(self) -> None:
        self._project.kill_server(self._project.remote_directory)
        commands = [self._project.start_on_login_node(host, "why", "last") for host in ("login1", "login2")]
        outputs = [command.communicate(timeout=200)[0] for command in commands]
        assert [command.returncode for command in commands] == [0, 0], outputs

    def end_allocation(self) -> None:
        """Kill a server job that has submitted its successor, which it does within its first second."""
        jobs = wait_until_sync(self._list_jobs_with_successor, timeout_s=100)
        self._slurm.run("scancel", "--full", "--signal=KILL", *jobs)
        wait_until_sync(lambda: not set(jobs) & set(self._list_server_jobs("RUNNING")), timeout_s=100)

    def _list_jobs_with_successor(self) -> list[str]:
        dependencies = self._slurm.run("squeue", "-h", "-t", "PENDING", "-o", "%E")
        return [job for job in self._list_server_jobs("RUNNING") if f"afterany:{job}(" in dependencies]

    def _list_server_jobs(self, state: str) -> list[str]:
        return re.findall(r"(\d+) warrener-server", self._slurm.run("squeue", "-h", "-t", state, "-o", "%i %j"))


def list_processes(project: Project, text: str = "") -> set[int]:
    """Return the user's processes on the cluster that have a text in their command line."""
    found = set()
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if process.environ().get("HOME") == str(project.remote_home) and text in " ".join(process.cmdline()):
                found.add(process.pid)
    return found


def list_started(project: Project) -> list[str]:
    path = project.remote_home / "started"
    return path.read_text().split() if path.exists() else []


def write_workflow(project: Project, item_count: int) -> None:
    each = {"for_each": list(range(item_count)), "retries": 0}
    tasks = {
        "a": {**each, "outputs": "a/{{ item }}", "shell": FIRST_STEP + "echo {{ item }} >{{ outputs }}"},
        "b": {
            **each,
            "inputs": "a/{{ item }}",
            "outputs": "b/{{ item }}",
            "shell": "echo b{{ item }} >>~/started; cp {{ inputs }} {{ outputs }}",
        },
        "all": {"inputs": "b/*", "outputs": "all.txt", "shell": "echo all >>~/started; sort -n b/* >all.txt"},
    }
    project.write("w.yaml", tasks=tasks, publish="all.txt")


@pytest.mark.parametrize("has_server_job", [False, True], ids=["login-node-with-pilots", "server-job"])
def test_no_job_runs_twice_and_nothing_is_left(project: Project, slurm: SlurmServer, *, has_server_job: bool) -> None:
    faults = Faults(project, slurm)
    kinds = [faults.lose_connection, faults.kill_server, faults.use_two_login_nodes]
    order = (kinds + [faults.end_allocation] * has_server_job) * ROUNDS
    Random(SEED).shuffle(order)
    items = range(ITEMS_PER_FAULT * len(order))
    write_workflow(project, len(items))
    options = () if has_server_job else ("--pilots", "max=2,cpus=2")
    project.env["WARRENER_SERVER_JOB"] = "--mem=100M --time=30" if has_server_job else "false"
    project.run("warrener", "run", "w.yaml", *ON_SLURM, *options, "--jobs", "4", "--detach")

    for number, fault in enumerate(order):
        wait_until_sync(lambda n=number: f"a{ITEMS_PER_FAULT * n}" in list_started(project), timeout_s=200)
        print(number, fault.__name__, flush=True)  # noqa: T201
        (project.remote_home / f"gate{number}").touch()
        fault()

    project.run("warrener", "status", "last", "--watch")
    assert project.read_lines("results/all.txt") == [str(item) for item in items]
    expected = ["all", *(f"{step}{item}" for step in "ab" for item in items)]
    assert sorted(list_started(project)) == sorted(expected)
    wait_until_sync(lambda: not slurm.run("squeue", "-h") and not list_processes(project), timeout_s=100)
    records = (slurm.directory / "completed").read_text().splitlines()
    jobs = [line for line in records if str(project.remote_home) in line and "Name=warrener-" not in line]
    assert len(jobs) == len(expected) * has_server_job


def test_server_job_has_a_successor_before_its_server_has_started(project: Project, slurm: SlurmServer) -> None:
    project.env["WARRENER_SERVER_JOB"] = "--mem=100M --time=30"
    write_workflow(project, 1)
    project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
    faults = Faults(project, slurm)
    with hold_start_lock(project.remote_directory / ".warrener"):  # The next jobs cannot start a server.
        faults.end_allocation()
        faults.end_allocation()
    (project.remote_home / "gate0").touch()
    wait_until_sync(lambda: "all" in list_started(project), timeout_s=100)


def test_chain_of_server_jobs_ends_if_they_cannot_start_a_server(project: Project, slurm: SlurmServer) -> None:
    project.env["WARRENER_SERVER_JOB"] = "--mem=100M --time=30"
    write_workflow(project, 1)
    project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
    (project.remote_directory / ".warrener/start.lock").chmod(0)
    Faults(project, slurm).end_allocation()
    wait_until_sync(lambda: "warrener-server" not in slurm.run("squeue", "-h", "-o", "%j"), timeout_s=100)


@pytest.mark.parametrize(("command", "outcome"), [("true", "has succeeded Ended"), ("false", "tasks failed Failed")])
def test_slurm_sends_the_email_if_there_is_no_mail_server(
    project: Project, slurm: SlurmServer, command: str, outcome: str
) -> None:
    project.write("w.yaml", tasks={"a": {"shell": command}}, notify={"on": "ended", "to": "ada@example.org"})
    assert "warning" not in project.run("warrener", "run", "w.yaml", *ON_SLURM, "--detach")
    mail = slurm.directory / "mail"
    wait_until_sync(lambda: mail.exists() and outcome in mail.read_text(), timeout_s=100)
    wait_until_sync(lambda: read_record(project.remote_directory / ".warrener") is None, timeout_s=100)
    (line,) = [line for line in mail.read_text().splitlines() if outcome in line]
    assert line.endswith(" ada@example.org")
