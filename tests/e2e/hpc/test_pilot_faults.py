"""An ordinary user's run in pilots, on two Slurm nodes behind SSH, while everything around it fails in turn."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import psutil
import pytest

from tests.support.cluster_project import CLUSTER, Project, open_project
from tests.support.sampling import RUN_ALL, SEED
from tests.support.servers.process import ServerError
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync

pytestmark = [pytest.mark.ssh, pytest.mark.timeout(2400)]

ROUNDS = 4 if RUN_ALL else 1
TASK_COUNT = 50 * ROUNDS
# The kernel's lock shows whether any process of an earlier attempt is left. Each fault lets some more tasks finish.
SCRIPT = """\
cd; exec 9>lock{{ item }}; flock -n 9 || echo {{ item }} >>twice
trap 'exit 0' TERM
echo $$ $SLURM_JOB_ID $SLURMD_NODENAME >>started
until [ -e gate{{ item // 10 }} ]; do sleep 0.5; done
sleep 1; touch done{{ item }}
"""


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    with TemporaryDirectory(prefix="warrener-slurm-") as name:
        Path(name).chmod(0o755)
        server = SlurmServer(Path(name), nodes=2, cpus=2)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    with open_project(slurm) as project:
        yield project


def test_no_task_is_lost_or_runs_twice_at_once_and_no_pilot_is_left(project: Project, slurm: SlurmServer) -> None:
    home, argv = project.remote_home, ("warrener", "run", "w.yaml", "--target", CLUSTER, "--pilots", "2", "--quiet")
    project.write("w.yaml", tasks={"t": {"for_each": list(range(TASK_COUNT)), "shell": SCRIPT, "retries": 0}})
    commands = [project.start(*argv)]

    def find_running() -> list[str]:
        assert commands[-1].poll() is None, commands[-1].communicate()[0]
        lines = (home / "started").read_text().splitlines() if (home / "started").exists() else []
        return next((line.split() for line in reversed(lines) if psutil.pid_exists(int(line.split()[0]))), [])

    def cancel() -> None:
        slurm.run("scancel", get_array_id())

    def get_array_id() -> str:
        return dict(map(str.split, slurm.run("squeue", "-hr", "-t", "all", "-o", "%A %i").splitlines()))[job]

    def reach_time_limit() -> None:
        slurm.run("scontrol", "update", f"JobId={get_array_id()}", "TimeLimit=1")
        wait_until_sync(lambda: job not in slurm.run("squeue", "-h", "-o", "%A").split(), timeout_s=200)

    def kill_node() -> None:
        kill_all(lambda process: process.environ().items() >= {**slurm.env, "SLURM_JOB_ID": job}.items())
        slurm.run("scontrol", "update", f"NodeName={node}", "State=DOWN", "Reason=dead")
        with suppress(ServerError):  # The node returns to service by itself if its daemon happens to register.
            slurm.run("scontrol", "update", f"NodeName={node}", "State=RESUME")
        assert "down" not in slurm.run("sinfo", "-h", "-n", node, "-o", "%T")

    def cut_connection() -> None:
        def is_session(process: psutil.Process) -> bool:
            return "sshd" in process.name() and any(
                f"{home}/sshd" in " ".join(it.cmdline()) for it in process.parents()
            )

        kill_all(is_session)

    def kill_laptop() -> None:
        commands[-1].kill()
        project.kill_server()
        commands[-1].communicate()
        (record,) = project.directory.glob(".warrener/targets/*.json")
        checked_ns = record.stat().st_mtime_ns
        commands.append(project.start(*argv))
        # A command refuses a target that fails its check, so the next fault waits until the check has been recorded.
        wait_until_sync(lambda: record.stat().st_mtime_ns != checked_ns, timeout_s=200)

    faults = [cancel, reach_time_limit, kill_node, cut_connection, kill_laptop] * ROUNDS
    Random(SEED).shuffle(faults)
    try:
        for number, fault in enumerate(faults):
            wait_until_sync(lambda n=number: len([*home.glob("done*")]) >= 6 * n, timeout_s=400)
            _, job, node = wait_until_sync(find_running, timeout_s=400)
            print(number, fault.__name__, job, flush=True)  # noqa: T201
            fault()
            (home / f"gate{number}").touch()
        output, _ = commands[-1].communicate(timeout=400)
        print(output, slurm.run("squeue", "-r", "-t", "all"))  # noqa: T201
        assert commands[-1].returncode == 0
        assert (len([*home.glob("done*")]), (home / "twice").exists()) == (TASK_COUNT, False)
        wait_until_sync(lambda: not slurm.run("squeue", "-h"), timeout_s=30)
    finally:
        commands[-1].kill()
        slurm.run("scancel", "--partition=main")


def kill_all(matches: Callable[[psutil.Process], bool]) -> None:
    victims = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            victims += [process] if matches(process) else []
    assert victims
    for process in reversed(victims):
        with suppress(psutil.Error):
            process.kill()
