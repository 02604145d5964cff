"""An ordinary user leaves a Snakefile on Slurm behind SSH, while each process that serves the run is killed in turn.

The Snakefile has two chains of jobs, with one stage for each fault. A job ends only when the test opens its gate, so a
fault strikes while the job of one chain runs, and, by the seed, just as that of the other chain ends.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import psutil
import pytest

from tests.e2e.hpc.test_server_faults import list_processes
from tests.e2e.hpc.test_snakefile_on_cluster import create_environment
from tests.support.cluster_project import Project, open_project
from tests.support.sampling import SEED
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync

pytestmark = [pytest.mark.ssh, pytest.mark.slurm, pytest.mark.snakemake, pytest.mark.slow, pytest.mark.timeout(1200)]

STAGES = 5
JOBS = [f"{chain}{stage}" for chain in "ab" for stage in range(STAGES)]
TIMEOUT_S = 240
# The kernel's lock shows whether any process of an earlier attempt is left. A job writes its output in two parts.
SNAKEFILE = f"""
rule all:
    input: "result.txt"
rule step:
    input: lambda w: f"work/{{w.chain}}{{int(w.stage) - 1}}" if int(w.stage) else []
    output: protected("work/{{chain,[ab]}}{{stage}}")
    params: job="{{chain}}{{stage}}"
    shell:
        '''
        exec 9>~/lock-{{params.job}}; flock -n 9 || echo overlap {{params.job}} $SLURM_JOB_ID >>~/marks
        cat /dev/null {{input}} >>{{output}}
        echo start {{params.job}} $SLURM_JOB_ID >>~/marks
        until [ -e ~/gate-{{params.job}} ]; do sleep 0.1; done
        echo {{params.job}} >>{{output}}
        echo end {{params.job}} $SLURM_JOB_ID >>~/marks
        '''
rule merge:
    input: "work/a{STAGES - 1}", "work/b{STAGES - 1}"
    output: "result.txt"
    localrule: True
    shell: "cat {{input}} >{{output}}"
"""


@pytest.fixture
def slurm() -> Iterator[SlurmServer]:
    """A cluster that lists its finished jobs in the file `completed`."""
    with TemporaryDirectory(prefix="warrener-slurm-") as name:
        Path(name).chmod(0o755)
        config = {"JobCompType": "jobcomp/filetxt", "JobCompLoc": f"{name}/completed"}
        server = SlurmServer(Path(name), nodes=2, cpus=2, extra_config=config)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    with open_project(slurm) as opened:
        opened.link_installation()
        remote = opened.remote_home / "warrener-projects/lab"
        create_environment(opened, remote)
        opened.env |= {"WARRENER_IDLE_TIMEOUT": "1s", "WARRENER_ON": f"HPC:{remote}"}
        (opened.directory / ".warrenerignore").write_text(".cache\n.local\n")  # The project is also the home directory.
        (opened.directory / "Snakefile").write_text(SNAKEFILE)
        try:
            yield opened
        finally:
            for log in (opened.remote_home / "marks", remote / ".warrener/server.log", slurm.directory / "completed"):
                print(log.read_text() if log.exists() else f"{log} does not exist")  # noqa: T201
            slurm.run("scancel", "--partition=main")


class Faults:
    """The faults that a Snakefile's run must survive. Each ends with whatever its user would do next.

    Attributes:
        interrupted: The jobs that were running in a pilot when it was cancelled.
    """

    def __init__(self, project: Project, slurm: SlurmServer) -> None:
        self._project = project
        self._slurm = slurm
        self.interrupted: list[str] = []

    def inject(self, name: str, stage: int, *, as_job_ends: bool) -> None:
        """Inject a fault while both jobs of a stage run, or just as the first has ended. Then let them end."""
        self._wait_for_mark("start", f"a{stage}")
        self._wait_for_mark("start", f"b{stage}")
        # A job that loses its pilot right after its last command has not finished, though its marks would say so.
        if as_job_ends and name != "cancel_pilot":
            (self._project.remote_home / f"gate-a{stage}").touch()
            self._wait_for_mark("end", f"a{stage}")
        print(stage, name, f"{as_job_ends=}", flush=True)  # noqa: T201
        getattr(self, name)()
        for chain in "ab":
            (self._project.remote_home / f"gate-{chain}{stage}").touch()

    def kill_snakemake(self) -> None:
        self._find_snakemake().kill()

    def kill_function(self) -> None:
        self._find_snakemake().parent().kill()

    def kill_server(self) -> None:
        self._project.kill_server(self._project.remote_directory)
        self._project.run("warrener", "why", "last")

    def lose_connection(self) -> None:
        """Cut the connection of a command that follows the run, and wait until it has connected again."""
        with self._project.start("warrener", "status", "last", "--watch") as watcher:
            try:
                assert watcher.stdout.readline()
                agents = list_processes(self._project, "launch.agent")
                self._project.sshd.drop_connections()
                self._project.sshd.start()
                wait_until_sync(lambda: list_processes(self._project, "launch.agent") - agents or watcher.poll())
                assert watcher.poll() is None, watcher.stdout.read()
            finally:
                watcher.kill()

    def cancel_pilot(self) -> None:
        starts = dict(list_marks(self._project, "start"))
        ended = dict(list_marks(self._project, "end"))
        running = {job: pilot for job, pilot in starts.items() if job not in ended}
        pilot = running[max(running)]
        victims = [job for job in running if running[job] == pilot]
        array_ids = dict(map(str.split, self._slurm.run("squeue", "-hr", "-o", "%A %i").splitlines()))
        self._slurm.run("scancel", array_ids[pilot])
        self.interrupted += victims
        for job in victims:
            self._wait_for_mark("start", job, count=2)

    def _find_snakemake(self) -> psutil.Process:
        (pid,) = wait_until_sync(
            lambda: list_processes(self._project, "--executor=warrener-run"), lambda found: len(found) == 1
        )
        return psutil.Process(pid)

    def _wait_for_mark(self, kind: str, job: str, count: int = 1) -> None:
        try:
            wait_until_sync(lambda: count_marks(self._project, kind)[job] >= count, timeout_s=TIMEOUT_S)
        except TimeoutError:
            for command in ("why", "logs"):
                print(self._project.start("warrener", command, "last").communicate(timeout=TIMEOUT_S)[0])  # noqa: T201
            raise


def list_marks(project: Project, kind: str) -> list[tuple[str, str]]:
    """Return the name and the Slurm job of each job that has written a mark."""
    path = project.remote_home / "marks"
    lines = path.read_text().splitlines() if path.exists() else []
    return [(job, slurm_job) for found, job, slurm_job in map(str.split, lines) if found == kind]


def count_marks(project: Project, kind: str) -> Counter[str]:
    return Counter(job for job, _ in list_marks(project, kind))


def run_with_faults(project: Project, slurm: SlurmServer, names: list[str], *options: str) -> list[dict[str, str]]:
    """Run the Snakefile with some faults in a random order, check the outcome, and return Slurm's records."""
    random = Random(f"{SEED}/{options}")
    faults = Faults(project, slurm)
    project.run("warrener", "run", "Snakefile", "--target", "slurm", *options, "--detach")
    for stage, name in enumerate(random.sample(names, STAGES)):
        faults.inject(name, stage, as_job_ends=random.random() < 0.5)
    project.run("warrener", "status", "last", "--watch")

    assert project.read_lines("result.txt") == JOBS
    assert list_marks(project, "overlap") == []
    assert count_marks(project, "end") == Counter(JOBS)
    assert count_marks(project, "start") == Counter(JOBS + faults.interrupted)
    wait_until_sync(lambda: [slurm.run("squeue", "-h"), *list_processes(project)], lambda left: left == [""])
    patterns = ("locks/*", "incomplete/*", "warrener/sessions/*", "warrener/finished/*", "warrener/interrupted")
    assert [path for pattern in patterns for path in project.remote_directory.glob(f".snakemake/{pattern}")] == []
    lines = (slurm.directory / "completed").read_text().splitlines()
    return [dict(field.split("=", 1) for field in line.split() if "=" in field) for line in lines]


def test_slurm_runs_each_job_once(project: Project, slurm: SlurmServer) -> None:
    names = ["kill_snakemake", "kill_snakemake", "kill_function", "kill_server", "lose_connection"]
    records = run_with_faults(project, slurm, names)
    expected = [(slurm_job, "COMPLETED") for _, slurm_job in list_marks(project, "end")]
    assert sorted((record["JobId"], record["JobState"]) for record in records) == sorted(expected)


@pytest.mark.parametrize("pilots", ["max=1,cpus=2", "max=2,cpus=1"])
def test_only_the_jobs_of_a_cancelled_pilot_start_again(project: Project, slurm: SlurmServer, pilots: str) -> None:
    names = ["kill_snakemake", "kill_function", "kill_server", "lose_connection", "cancel_pilot"]
    records = run_with_faults(project, slurm, names, "--pilots", pilots)
    assert {slurm_job for _, slurm_job in list_marks(project, "start")} <= {record["JobId"] for record in records}
    assert [record["Name"] for record in records if not record["Name"].startswith("warrener-pilot")] == []
