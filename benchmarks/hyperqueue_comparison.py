"""Compares a pilot with HyperQueue: trivial shell tasks in one allocation of the same Slurm node.

Both times include the start of the allocation. Warrener is a whole `warrener run` over SSH, with a running server.
HyperQueue is one `sbatch`, whose job runs the server, the worker and the client, because its wheel cannot start them
separately.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.account import get_ordinary_account
from tests.support.cluster_project import CLUSTER, Project, open_project
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync

_CPUS = 4
_ROUNDS = 3
_MAX_RATIO = 2
_SCHEDULING_DELAY_S = 3
"""Slurm's default for the time between two rounds of scheduling. A job must not wait because of an earlier one."""
_HYPERQUEUE_PROGRAM = """
import sys
from pathlib import Path
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

cpus, tasks = map(int, sys.argv[1:])
with LocalCluster(worker_config=WorkerConfig(cores=cpus)) as cluster:
    job = Job()
    for n in range(tasks):
        job.program(["bash", "-c", f"echo {n} >>$HOME/done"])
    client = cluster.client()
    client.wait_for_jobs([client.submit(job)])
    Path("finished").touch()
"""


def compare_with_hyperqueue(directory: Path, tasks: int, packages: Path) -> dict[str, Any]:
    """Return the seconds of each round, and the ratio of the medians. `packages` contains HyperQueue's wheel."""
    directory.chmod(0o755)
    config = {"SchedulerParameters": f"batch_sched_delay={_SCHEDULING_DELAY_S}"}
    slurm = SlurmServer(directory, cpus=_CPUS, extra_config=config)
    pilots_s = []
    hyperqueue_s = []
    try:
        slurm.start()
        with open_project(slurm) as project:

            def measure(run: Callable[[], None]) -> float:
                wait_until_sync(lambda: not slurm.run("squeue", "-h"))
                time.sleep(_SCHEDULING_DELAY_S + 1)
                done = project.remote_home / "done"
                started_s = time.perf_counter()
                run()
                elapsed_s = time.perf_counter() - started_s
                if sorted(map(int, done.read_text().split())) != list(range(tasks)):
                    raise RuntimeError("the tasks did not run exactly once each")
                done.unlink()
                return round(elapsed_s, 2)

            task = {"for_each": list(range(tasks)), "shell": "echo {{ item }} >>$HOME/done"}
            project.write("w.yaml", tasks={"t": task})
            (project.remote_home / "program.py").write_text(_HYPERQUEUE_PROGRAM)
            measure(lambda: _run_in_pilot(project))  # This starts the server.
            for _ in range(_ROUNDS):
                hyperqueue_s.append(measure(lambda: _run_hyperqueue(project, tasks, packages)))
                pilots_s.append(measure(lambda: _run_in_pilot(project)))
    finally:
        slurm.stop()
    ratio = statistics.median(pilots_s) / statistics.median(hyperqueue_s)
    return {"pilots_s": pilots_s, "hyperqueue_s": hyperqueue_s, "ratio": round(ratio, 1), "met": ratio <= _MAX_RATIO}


def _run_in_pilot(project: Project) -> None:
    options = ("--target", CLUSTER, "--pilots", f"max=1,cpus={_CPUS},idle=2s", "--quiet")
    _check_call(project, "warrener", "run", "w.yaml", *options, WARRENER_IDLE_TIMEOUT="1h")


def _run_hyperqueue(project: Project, tasks: int, packages: Path) -> None:
    home = project.remote_home
    script = f"{get_ordinary_account().python} program.py {_CPUS} {tasks}"
    options = ("--chdir", home, "--cpus-per-task", _CPUS, "--wrap", script)
    _check_call(project, "sbatch", *options, HOME=str(home), PYTHONPATH=str(packages.absolute()))
    wait_until_sync((home / "finished").exists)
    (home / "finished").unlink()


def _check_call(project: Project, *argv: object, **env: str) -> None:
    command = project.start(*argv, **env)
    output, _ = command.communicate()
    if command.returncode:
        raise RuntimeError(output)
