"""An unchanged Snakefile runs on a Slurm cluster behind SSH, while nothing runs on the user's machine."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.support.account import get_ordinary_account
from tests.support.cluster_project import Project, open_project
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync

pytestmark = [pytest.mark.ssh, pytest.mark.slurm, pytest.mark.snakemake, pytest.mark.slow, pytest.mark.timeout(600)]

SNAKEMAKE = Path(__file__).parents[3] / ".warrener/snakemake"
SNAKEFILE = """
rule all:
    input: "results/all.txt"
rule copy:
    input: "in.txt"
    output: "work/{name}.txt"
    shell: "echo $SLURM_JOB_ID >> ~/starts; until [ -e ~/go ]; do sleep 0.1; done; cp {input} {output}"
rule merge:
    input: expand("work/{name}.txt", name=["a", "b"])
    output: "results/all.txt"
    shell: "echo $SLURM_JOB_ID >> ~/starts; cat {input} > {output}"
"""


def create_environment(project: Project, directory: Path, snakemake: Path = SNAKEMAKE) -> None:
    """Give a directory a `.venv` that has Snakemake. The ordinary user may be unable to run the tests' own."""
    project.run(get_ordinary_account().python, "-m", "venv", "--without-pip", directory / ".venv")
    (packages,) = directory.glob(".venv/lib/*/site-packages")
    (packages / "snakemake.pth").write_text(str(next(snakemake.glob("lib/*/site-packages"))))
    program = directory / ".venv/bin/snakemake"
    program.write_text(f'#!/bin/sh\nexec {directory}/.venv/bin/python -m snakemake "$@"\n')
    program.chmod(0o755)


@pytest.mark.parametrize("pilots", [(), ("--pilots", "max=1,cpus=2")], ids=["jobs", "pilot"])
def test_run_survives_the_loss_of_its_server_and_delivers_its_results(
    slurm: SlurmServer, pilots: tuple[str, ...]
) -> None:
    with open_project(slurm) as project:
        project.link_installation()
        project.env["WARRENER_IDLE_TIMEOUT"] = "20s"
        files = {".warrenerignore": ".cache\n.local\n", "in.txt": "a\n", "Snakefile": SNAKEFILE}
        for name, text in files.items():
            (project.directory / name).write_text(text)
        remote = project.remote_home / "warrener-projects/lab"
        create_environment(project, remote)
        project.env["WARRENER_ON"] = f"HPC:{remote}"
        starts = project.remote_home / "starts"
        try:
            project.run("warrener", "run", "Snakefile", "--target", "slurm", *pilots, "--detach")
            status = partial(project.run, "warrener", "status", "last")
            wait_until_sync(lambda: starts.exists() or "failed" in status(), timeout_s=300)
            assert starts.exists(), project.run("warrener", "logs", "last")
            project.kill_server(remote)
        finally:
            (project.remote_home / "go").touch()

        assert "results/all.txt" in project.run("warrener", "status", "last", "--watch")

        assert (project.read_lines("results/all.txt"), project.read_lines("work/a.txt")) == (["a", "a"], [])
        jobs = starts.read_text().split()
        assert len(jobs) == 3
        assert {*jobs} <= {*slurm.run("squeue", "-h", "-t", "all", "-o", "%A").split()}
        assert [*remote.glob(".snakemake/locks/*")] == []
