"""The `pilots` benchmark: whole `warrener run` commands of an ordinary user, on two Slurm nodes behind SSH.

Slurm schedules with its default settings. Jobs are counted in its own records, and the tasks record their own times.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

from tests.support.cluster_project import CLUSTER, open_project
from tests.support.servers.slurm import SlurmServer

_CPUS = 2
_TIMED = 'start=$EPOCHREALTIME; sleep 5; echo $SLURM_JOB_ID $start $EPOCHREALTIME >>"$HOME/times"'
_MAX_JOBS, _MIN_BUSY, _MIN_SPEEDUP = 4, 0.9, 5


def measure_pilots(directory: Path, tasks: int) -> dict[str, Any]:
    """Return the Slurm jobs for `5 * tasks` and for a chain, the busy share of cores, and the seconds for `tasks`."""
    directory.chmod(0o755)
    config = {"SchedulerParameters": "batch_sched_delay=3", "MinJobAge": 3600}
    slurm = SlurmServer(directory, nodes=2, cpus=_CPUS, extra_config=config)
    try:
        slurm.start()
        with open_project(slurm) as project:

            def run(definitions: dict[str, Any], pilots: int = _MAX_JOBS) -> tuple[float, int]:
                project.write("w.yaml", tasks=definitions)
                before = slurm.count_jobs()
                started_s = time.perf_counter()
                command = project.start("warrener", "run", "w.yaml", "--target", CLUSTER, "--pilots", pilots, "--quiet")
                output, _ = command.communicate()
                if command.returncode:
                    raise RuntimeError(output)
                return round(time.perf_counter() - started_s, 1), slurm.count_jobs() - before

            chain_s, chain_jobs = run({f"t{n}": {"shell": "true", "needs": [f"t{n - 1}"][:n]} for n in range(20)})
            (pilots_s, _), (ordinary_s, _) = run(_build_map(tasks)), run(_build_map(tasks), pilots=0)
            many_s, many_jobs = run(_build_map(5 * tasks))
            run(_build_map(tasks // 5, _TIMED))
            busy = _compute_busy_share((project.remote_home / "times").read_text())
    finally:
        slurm.stop()
    has_few_jobs = chain_jobs == 1 and many_jobs <= _MAX_JOBS
    return {
        "chain_jobs": chain_jobs, "chain_s": chain_s, "many_jobs": many_jobs, "many_s": many_s, "busy": round(busy, 3),
        "pilots_s": pilots_s, "ordinary_s": ordinary_s, "speedup": round(ordinary_s / pilots_s, 1),
        "met": has_few_jobs and busy >= _MIN_BUSY and ordinary_s >= _MIN_SPEEDUP * pilots_s,
    }  # fmt: skip


def _build_map(count: int, script: str = "true") -> dict[str, Any]:
    return {"t": {"for_each": list(range(count)), "shell": script}}


def _compute_busy_share(records: str) -> float:
    """Return the share of the pilots' cores that ran commands, between each pilot's first start and last end."""
    times: dict[str, list[tuple[float, float]]] = {}
    for pilot, start_s, end_s in map(str.split, records.splitlines()):
        times.setdefault(pilot, []).append((float(start_s), float(end_s)))
    available_s = sum(_CPUS * (max(spans)[1] - min(spans)[0]) for spans in times.values())
    return sum(end_s - start_s for spans in times.values() for start_s, end_s in spans) / available_s
