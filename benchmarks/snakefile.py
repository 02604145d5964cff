"""The `snakefile` benchmark: one Snakefile of short jobs, under Warrener's pilots and under Snakemake's Slurm plug-in.

Both use the same Snakemake and the same two Slurm nodes, which schedule with their default settings. Snakemake runs on
the cluster, and Warrener's command on a machine that reaches it by SSH. Jobs are counted in Slurm's own records.
"""

from __future__ import annotations

import compileall
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

from benchmarks.publishing import CHECKOUT
from tests.e2e.hpc.test_snakefile_on_cluster import create_environment
from tests.support.cluster_project import Project, open_project
from tests.support.servers.slurm import SlurmServer

_PEER = "snakemake-slurm"
_MAX_RATIO = 0.5
_SNAKEFILE = """
rule all:
    input: expand("out/{{n}}.txt", n=range({jobs}))
rule write:
    output: "out/{{n}}.txt"
    resources: mem_mb=500
    shell: "echo {{wildcards.n}} > {{output}}"
"""


def compare_with_slurm_plugin(directory: Path, jobs: int) -> dict[str, Any]:
    """Return the seconds and the Slurm jobs that both systems need for a Snakefile with some independent jobs."""
    subprocess.run([CHECKOUT / "scripts/setup", f"peer-{_PEER}"], check=True)
    environment = CHECKOUT / ".warrener/peers" / _PEER
    compileall.compile_dir(environment / "lib", quiet=2)  # The cluster's user cannot write bytecode there.
    directory.chmod(0o755)
    config = {"SchedulerParameters": "batch_sched_delay=3", "MinJobAge": 3600}
    slurm = SlurmServer(directory, nodes=2, cpus=2, extra_config=config, accounts=True)
    try:
        slurm.start()
        with open_project(slurm) as project:
            project.link_installation()
            remote = project.remote_home / "warrener-projects/lab"
            create_environment(project, remote, environment)
            (project.directory / ".warrenerignore").write_text(".cache\n.local\n")
            (project.directory / "Snakefile").write_text(_SNAKEFILE.format(jobs=jobs))
            ours = ("warrener", "run", "Snakefile", f"--on=HPC:{remote}", "--target=slurm", "--pilots=4", "--quiet")
            pilots_s, pilots_jobs = _measure(slurm, project, *ours)
            _add_slurm_commands(slurm, remote / ".venv/bin")
            prepare = f"cd {remote} && rm -r out .snakemake && PATH={remote}/.venv/bin:$PATH"
            plugin = f"{prepare} && snakemake --executor=slurm --jobs={jobs}"
            plugin_s, plugin_jobs = _measure(slurm, project, "sh", "-c", plugin)
            counts = [len([*(place / "out").iterdir()]) for place in (project.directory, remote)]
    finally:
        slurm.stop()
    if counts != [jobs, jobs]:
        raise RuntimeError(f"Warrener and the plug-in have left {counts} files instead of {jobs}")
    return {
        "pilots_s": pilots_s, "pilots_jobs": pilots_jobs, "plugin_s": plugin_s, "plugin_jobs": plugin_jobs,
        "ratio": round(pilots_s / plugin_s, 2), "met": pilots_s <= _MAX_RATIO * plugin_s,
    }  # fmt: skip


def _add_slurm_commands(slurm: SlurmServer, directory: Path) -> None:
    """Let jobs find this private cluster, although the plug-in removes Slurm's variables from their environment."""
    for name in ("srun", "scontrol"):
        script = f'#!/bin/sh\nSLURM_CONF={slurm.env["SLURM_CONF"]} exec {shutil.which(name)} "$@"\n'
        (directory / name).write_text(script)
        (directory / name).chmod(0o755)


def _measure(slurm: SlurmServer, project: Project, *argv: str) -> tuple[float, int]:
    """Run a command, and return its seconds and the number of Slurm jobs that it has submitted."""
    before = slurm.count_jobs()
    started_s = time.perf_counter()
    command = project.start(*argv)
    output, _ = command.communicate()
    if command.returncode:
        raise RuntimeError(output)
    return round(time.perf_counter() - started_s, 1), slurm.count_jobs() - before
