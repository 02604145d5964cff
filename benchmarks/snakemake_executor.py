"""The `snakemake` benchmark: Warrener's executor against cluster-generic submitting to a local shell.

Both start one Snakemake process per job. To be fair to cluster-generic, its submit command returns at once, it checks
for results every second instead of every ten, and `--jobs` is high enough to keep the cores busy in between.
Warrener's time includes starting its embedded server in an empty directory.
"""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path
from typing import Any

_SNAKEMAKE = Path(__file__).parents[1] / ".warrener/snakemake/bin/snakemake"
_GOAL_RATIO = 1.2
_SNAKEFILE = """\
rule all:
    input: expand("out/{n}", n=range(config["size"]))
rule job:
    output: "out/{n}"
    shell: "touch {output}"
"""
_OPTIONS = {
    "warrener": [],
    "cluster-generic": ["--cluster-generic-submit-cmd=sh submit.sh", "--seconds-between-status-checks=1"],
}


def compare_executors(directory: Path, jobs: int, repeats: int) -> dict[str, Any]:
    """Run a number of trivial jobs with each executor in turn, and return the mean wall times in seconds."""
    for executor in _OPTIONS:  # This compiles the bytecode and fills the page cache.
        _measure(directory / f"{executor}-warm-up", executor, 1)
    mean_s = dict.fromkeys(_OPTIONS, 0.0)
    for repeat in range(repeats):
        for executor in sorted(_OPTIONS, reverse=bool(repeat % 2)):
            mean_s[executor] += _measure(directory / f"{executor}-{repeat}", executor, jobs) / repeats
    ratio = mean_s["warrener"] / mean_s["cluster-generic"]
    return {
        "jobs": jobs,
        "warrener_s": round(mean_s["warrener"], 1),
        "cluster_generic_s": round(mean_s["cluster-generic"], 1),
        "ratio": round(ratio, 2),
        "goal": _GOAL_RATIO,
        "met": ratio <= _GOAL_RATIO,
    }


def _measure(directory: Path, executor: str, jobs: int) -> float:
    directory.mkdir()
    (directory / "Snakefile").write_text(_SNAKEFILE)
    (directory / "submit.sh").write_text('sh "$1" >/dev/null 2>&1 &\necho $!\n')
    excluded = ("WARRENER_", "XDG_", "SNAKEMAKE_", "PYTHONDONTWRITEBYTECODE")
    env = {name: value for name, value in os.environ.items() if not name.startswith(excluded)}
    options = [f"--executor={executor}", f"--jobs={4 * len(os.sched_getaffinity(0))}", *_OPTIONS[executor]]
    started_s = time.perf_counter()
    done = subprocess.run(
        [_SNAKEMAKE, *options, "--scheduler=greedy", "--config", f"size={jobs}"],
        cwd=directory,
        env=env | {"HOME": str(directory.parent), "WARRENER_IDLE_TIMEOUT": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
    elapsed_s = time.perf_counter() - started_s
    if done.returncode or len([*directory.glob("out/*")]) != jobs:
        raise RuntimeError(f"Snakemake failed with the executor {executor}:\n{done.stderr[-3000:]}")
    return elapsed_s
