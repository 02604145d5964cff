"""`--on` sends the inputs that Git ignores, and brings back what a failed run has finished. The host has no Slurm."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.e2e.hpc.test_in_place import IN_PROJECT, RUN, write
from tests.e2e.hpc.test_snakefile_on_cluster import create_environment
from tests.support.cluster_project import Project, open_project

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(300)]

NOTICE = "Not sent, because Git ignores it: old.txt, data/unused.bin."
SNAKEFILE = """
rule all:
    input: "out/good.txt", "out/bad.txt"
rule copy:
    input: INPUT
    output: "out/{name}.txt"
    log: "logs/{name}.log"
    shell: "echo tried > {log}; grep ok {input} > {output}"
"""


@pytest.fixture
def project() -> Iterator[Project]:
    """A repository that ignores its data, and an old intermediate file."""
    with open_project() as opened:
        opened.link_installation()
        opened.env["WARRENER_IDLE_TIMEOUT"] = "20s"
        opened.run("git", "init", "-q")
        write(opened, ".gitignore", "data/\nold.txt\n")
        write(opened, ".warrenerignore", ".cache\n.local\n")  # The project is also the home directory.
        for name, text in {"data/good.csv": "ok", "data/bad.csv": "no", "data/unused.bin": "", "old.txt": ""}.items():
            write(opened, name, text)
        yield opened


def test_failed_workflow_gets_its_inputs_and_delivers_its_finished_results_and_logs(project: Project) -> None:
    write(project, "fail.py", "print('tried', file=open(snakemake.log[0], 'w'))\nraise SystemExit(1)")
    tasks = {
        "join": {"inputs": "data/*.csv", "outputs": "old.txt", "shell": "cat {{ inputs }} >old.txt"},
        "good": {"inputs": "old.txt", "outputs": "good.txt", "shell": "cp old.txt good.txt"},
        "bad": {"inputs": "good.txt", "outputs": "bad.txt", "script": "fail.py", "log": "logs/bad.log"},
    }
    project.write("w.yaml", defaults=IN_PROJECT, tasks=tasks, publish=["good.txt", "bad.txt"])
    assert NOTICE in project.run(*RUN, exit_code=1)
    assert (project.read_lines("good.txt"), project.read_lines("logs/bad.log")) == (["nook"], ["tried"])


def test_python_workflow_gets_its_inputs(project: Project) -> None:
    source = """
from warrener import shell, workflow

@workflow(driver={"workdir": "project"})
def w():
    shell.options(workdir="project")("cat {inputs} >out.txt", inputs=["data/*.csv"], outputs="out.txt")
    return {"results": ["out.txt"]}
"""
    write(project, "w.py", source)
    assert NOTICE in project.run("warrener", "run", "w.py", "--on", "HPC")
    assert project.read_lines("out.txt") == ["nook"]


@pytest.mark.snakemake
@pytest.mark.parametrize(
    ("declared", "environments"),
    [('"data/{name}.csv"', []), ('lambda wildcards: "data/" + wildcards.name + ".csv"', ["."])],
    ids=["Snakemake only on the host", "input function"],
)
def test_failed_snakefile_gets_its_inputs_and_delivers_its_finished_results_and_logs(project, declared, environments):
    remote = project.remote_home / "warrener-projects/lab"
    for directory in (remote, *environments):
        create_environment(project, project.directory / directory)
    write(project, "Snakefile", SNAKEFILE.replace("INPUT", declared))

    assert NOTICE in project.run("warrener", "run", "Snakefile", "--on", f"HPC:{remote}", "--keep-going", exit_code=1)

    assert [path.name for path in project.directory.glob("out/*")] == ["good.txt"]
    assert project.read_lines("logs/bad.log") == ["tried"]


def test_rule_that_does_not_run_sends_no_credentials(project: Project) -> None:
    write(project, ".gitignore", ".env\n")
    write(project, ".env", "KEY=1")
    write(project, "Snakefile", "rule all:\n    shell: 'true'\nrule unused:\n    input: '.env'\n")
    assert ".env may hold credentials" in project.run("warrener", "run", "Snakefile", "--on", "HPC", exit_code=2)
    assert [*project.remote_home.glob("warrener-projects/*/.env")] == []


def test_result_from_the_host_makes_no_backup_of_what_the_local_store_has(project: Project) -> None:
    task = {"outputs": "parts/", "shell": "mkdir -p parts; echo {{ params.name }} >parts/{{ params.name }}"}
    project.write("w.yaml", params={"name": "a"}, tasks={"split": task}, publish=["parts/"])
    project.run("warrener", "run", "w.yaml")
    project.run(*RUN, "-p", "name=b")
    assert [path.name for path in project.directory.glob("results/parts/*")] == ["b"]
    assert [*project.directory.glob(".warrener/backups/*")] == []
