"""Runs the real Snakemake with `--executor warrener`. The servers use Snakemake's versions of shared dependencies."""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import dedent

import psutil
import pytest

from tests.support import terminal as terminal_module
from tests.support.servers.slurm import SlurmServer
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener.client.sync_client import Client

pytestmark = [pytest.mark.snakemake, pytest.mark.slow]

BIN = Path(__file__).parents[3] / ".warrener/snakemake/bin"
TIMEOUT_S = 280
BLOCKING = """
    rule slow:
        output: "out"
        shell:
            "exec 9>lock; flock -n 9 || touch overlap; echo begun > out; "
            "if [ ! -e pid ]; then echo $$ > new; mv new pid; "
            "until [ -e go ] || ((SECONDS > 300)); do sleep 0.2; done; fi; "
            "echo complete > out"
"""


class Project:
    """A directory with a Snakefile."""

    def __init__(self, directory: Path, snakefile: str, **env: str) -> None:
        directory.mkdir(exist_ok=True)
        (directory / "Snakefile").write_text(dedent(snakefile))
        self.directory, self._env = directory, Terminal.create(directory, **env).environment
        del self._env["WARRENER_STATE"]

    @property
    def output(self) -> str:
        return (self.directory / "output").read_text()

    @property
    def run_id(self) -> str:
        (run,) = re.findall(r"Started Warrener run (\w+)", self.output)
        return run

    @contextmanager
    def start(self, *args: str) -> Iterator[subprocess.Popen]:
        command = [BIN / "snakemake", "--executor=warrener", "--jobs=4", *args]
        with (
            (self.directory / "output").open("w") as output,
            subprocess.Popen(command, cwd=self.directory, env=self._env, stdout=output, stderr=output) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    def run(self, *args: str, exit_code: int = 0) -> None:
        with self.start(*args) as process:
            assert process.wait(TIMEOUT_S) == exit_code, self.output

    def explain(self) -> str:
        command = [BIN / "warrener", "why", self.run_id]
        return subprocess.check_output(command, cwd=self.directory, env=self._env, text=True)

    def wait_for_job(self, snakemake: subprocess.Popen) -> psutil.Process:
        file = self.directory / "pid"
        wait_until_sync(lambda: file.exists() or snakemake.poll() is not None, timeout_s=TIMEOUT_S)
        assert file.exists(), self.output
        return psutil.Process(int(file.read_text()))


@pytest.fixture(scope="module")
def state(tmp_path_factory) -> Iterator[Path]:
    """Provide the state directory of a shared server, whose jobs do not inherit Snakemake's environment."""
    terminal = Terminal.create(tmp_path_factory.mktemp("up"), WARRENER_CPUS="4")
    (terminal.directory / "targets.yaml").write_text("targets: {local: {max: {cpus: 2}}}")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(terminal_module, "WARRENER", str(BIN / "warrener"))
        with terminal.run_up():
            terminal.check_output("admin", "apply", "targets.yaml")
            yield terminal.directory / "state"


@pytest.fixture
def gateway(state) -> str:
    return f"unix:{(state / 'gateway.sock').resolve()}"


@pytest.fixture
def client(gateway) -> Iterator[Client]:
    with Client(gateway) as client:
        yield client


def get_states(client: Client, project: Project) -> tuple[str, dict[str, str]]:
    run = client.get_status(project.run_id)
    return run.state, {task.name: task.state for task in run.tasks}


def test_checkpoint_groups_and_retries_share_one_run(tmp_path, gateway, client) -> None:
    snakefile = """
        def list_parts(_):
            parts = glob_wildcards(checkpoints.split.get().output[0] + "/{part,[^.]+}").part
            os.system("touch updating; timeout 300 sh -c 'until [ -e resume ]; do sleep 0.2; done'")
            return expand("{part}.second", part=parts)
        rule all:
            input: list_parts, "flaky"
        checkpoint split:
            output: directory("parts")
            shell: "mkdir parts; echo '{{{{ run.id }}}}' | tee 'parts/a b'"
        rule first:
            input: "parts/{part}"
            output: temp("{part}.first")
            group: "pair"
            shell: "cp {input:q} {output:q}"
        rule second:
            input: "{part}.first"
            output: "{part}.second"
            group: "pair"
            shell: "cp {input:q} {output:q}"
        rule flaky:
            output: touch("flaky")
            resources: number=lambda _, attempt: attempt, mem_mb=50
            shell:
                "echo $$ > new; mv new pid; until [ -e go ] || ((SECONDS > 300)); do sleep 0.2; done; "
                "test {resources.number} = 2"
    """
    project = Project(tmp_path / "my project", snakefile, WARRENER_GATEWAY=gateway)
    with project.start("--retries=1", "--warrener-lease=20") as snakemake:
        project.wait_for_job(snakemake)
        assert {group.name for group in client.get_graph(project.run_id).groups} >= {"snakemake", "split", "flaky"}
        # A job ends while Snakemake is busy with its DAG, and the lease must still be renewed.
        wait_until_sync((project.directory / "updating").exists, timeout_s=TIMEOUT_S)
        (project.directory / "go").touch()
        wait_until_sync(lambda: client.get_task(project.run_id, "flaky").finished_at, timeout_s=TIMEOUT_S)
        leases = set()
        wait_until_sync(lambda: leases.add(client.get_task(project.run_id, "snakemake").due_at) or len(leases) > 2)
        (project.directory / "resume").touch()
        assert snakemake.wait(TIMEOUT_S) == 0, project.output
    succeeded = dict.fromkeys(["snakemake", "split", "pair.part-a_b", "flaky.attempt-2"], "succeeded")
    assert get_states(client, project) == ("succeeded", succeeded | {"flaky": "failed"})
    assert sum(group.size for group in client.get_graph(project.run_id).groups) == 5
    assert (project.directory / "a b.second").read_text() == "{{ run.id }}\n"
    assert "{{ run.id }}" in client.get_logs(project.run_id, "split")


def test_failed_and_rejected_jobs_neither_stop_others_nor_leak_secrets(tmp_path, state, gateway, client) -> None:
    snakefile = """
        envvars: "TOKEN"
        rule all:
            input: "bad", "greedy", "good"
        rule bad:
            output: "bad"
            params: token=os.environ["TOKEN"]
            shell: "echo denied: {params.token} >&2; exit 3"
        rule greedy:
            output: "greedy"
            threads: 3
            shell: "touch greedy"
        rule good:
            output: "good"
            shell: "echo $TOKEN | tee good"
    """
    project = Project(tmp_path, snakefile, WARRENER_GATEWAY=gateway, TOKEN="correct-horse")
    project.run("--keep-going", exit_code=1)
    assert get_states(client, project) == ("failed", {"snakemake": "failed", "bad": "failed", "good": "succeeded"})
    assert "| denied: ***" in project.output
    assert re.search("rejected the job: .*greedy.*cpus", project.output)
    assert (tmp_path / "good").read_text() == "correct-horse\n"
    files = [path for root in (state, tmp_path / ".snakemake/warrener") for path in root.rglob("*") if path.is_file()]
    assert [path for path in files if b"correct-horse" in path.read_bytes()] == []


def test_jobs_option_can_exceed_the_cores_of_this_machine(tmp_path) -> None:
    snakefile = """
        import os
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        rule all:
            input: "a.done", "b.done"
        rule meet:
            output: "{name}.done"
            shell: "touch {wildcards.name}; until [ -e a ] && [ -e b ]; do sleep 0.1; done; touch {output}"
    """
    Project(tmp_path, snakefile, WARRENER_CPUS="1").run()


@pytest.mark.parametrize("how", ["ctrl-c", "warrener cancel"])
def test_cancellation_stops_both_sides(tmp_path, gateway, client, how) -> None:
    project = Project(tmp_path, BLOCKING, WARRENER_GATEWAY=gateway)
    with project.start("--retries=1") as snakemake:
        job = project.wait_for_job(snakemake)
        if how == "ctrl-c":
            snakemake.send_signal(signal.SIGINT)
        else:
            client.cancel(project.run_id)
        assert snakemake.wait(TIMEOUT_S) == 1
    assert not job.is_running()
    assert get_states(client, project) == ("cancelled", {"snakemake": "cancelled", "slow": "cancelled"})


def test_run_ends_after_snakemake_is_killed(tmp_path, gateway, client) -> None:
    project = Project(tmp_path, BLOCKING, WARRENER_GATEWAY=gateway)
    with project.start("--warrener-lease=8") as snakemake:
        project.wait_for_job(snakemake)
    (tmp_path / "go").touch()
    client.get_run(project.run_id).wait(TIMEOUT_S)
    assert get_states(client, project) == ("failed", {"snakemake": "failed", "slow": "succeeded"})


def test_restart_on_the_embedded_server_first_stops_the_old_job(tmp_path) -> None:
    project = Project(tmp_path, BLOCKING, WARRENER_CPUS="4")
    with project.start() as snakemake:
        job = project.wait_for_job(snakemake)
    old_run = project.run_id
    project.run("--unlock")
    assert job.is_running()
    project.run("--rerun-incomplete")
    assert f"Stopping run {old_run}" in project.output
    assert not (tmp_path / "overlap").exists()
    assert (tmp_path / "out").read_text() == "complete\n"


def test_ctrl_c_during_an_outage_cancels_once_the_server_is_back(tmp_path) -> None:
    terminal = Terminal.create(tmp_path)
    with ExitStack() as stack:
        up = stack.enter_context(terminal.start("up"))
        stack.callback(up.kill)
        terminal_module.wait_until_ready(up)
        gateway = f"unix:{(tmp_path / 'state/gateway.sock').resolve()}"
        project = Project(tmp_path / "project", BLOCKING, WARRENER_GATEWAY=gateway, TOKEN="correct-horse")
        snakemake = stack.enter_context(project.start("--envvars", "TOKEN"))
        job = project.wait_for_job(snakemake)
        (script,) = project.directory.glob(".snakemake/warrener/*/*.sh")
        assert script.parent.stat().st_mode & 0o077 == 0
        up.kill()
        up.wait()
        snakemake.send_signal(signal.SIGINT)
        wait_until_sync(lambda: "server to end run" in project.output, timeout_s=TIMEOUT_S)
        with terminal.run_up():
            assert snakemake.wait(TIMEOUT_S) == 1
            assert f"{project.run_id}: cancelled" in project.output
            wait_until_sync(lambda: not job.is_running(), timeout_s=TIMEOUT_S)


@pytest.mark.slurm
def test_resources_reach_slurm(tmp_path) -> None:
    snakefile = """
        rule show:
            output: "job"
            threads: 3
            resources: mem_mb=700, runtime="2h", gpu=1, slurm_partition="long", slurm_extra="--nice=5"
            shell: "scontrol show job $SLURM_JOB_ID > job"
    """
    with TemporaryDirectory(prefix="warrener-slurm-") as directory:
        server = SlurmServer(Path(directory), gpus=1)
        try:
            server.start()
            server.run("scontrol", "create", "PartitionName=long", "Nodes=ALL")
            Project(tmp_path, snakefile, **server.env).run("--warrener-target", "slurm")
        finally:
            server.stop()
    job = (tmp_path / "job").read_text()
    assert {"CPUs/Task=3", "MinMemoryNode=700M", "Partition=long", "Nice=5"} <= set(job.split()), job
    assert re.search(r"TimeLimit=02:0\d:.*gpu:1", job, re.DOTALL), job


@pytest.mark.slurm
def test_jobs_share_one_pilot(tmp_path) -> None:
    snakefile = """
        rule second:
            input: "first"
            output: "second"
            shell: "(cat first; echo $SLURM_JOB_ID) > second"
        rule first:
            output: "first"
            shell: "echo $SLURM_JOB_ID > first"
    """
    with TemporaryDirectory(prefix="warrener-slurm-") as directory:
        server = SlurmServer(Path(directory))
        try:
            server.start()
            project = Project(tmp_path, snakefile, **server.env)
            project.run("--warrener-target", "slurm", "--warrener-pilots", "max=1,cpus=2")
            (job,) = server.run("squeue", "-h", "-t", "all", "-o", "%A").split()
            explanation = project.explain()
        finally:
            server.stop()
    assert (tmp_path / "second").read_text().split() == [job, job]
    assert f"job {job}_0 on n1: 2 cores, 2 tasks in " in explanation
