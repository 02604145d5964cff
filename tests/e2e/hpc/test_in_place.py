"""With `--on`, jobs with `workdir: project` work in the project's directory on the host."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster_project import Project, open_project
from tests.support.servers.slurm import SlurmServer
from tests.support.waiting import wait_until_sync

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(300)]

RUN = ("warrener", "run", "w.yaml", "--on", "HPC")
IN_PROJECT = {"workdir": "project", "old_outputs": "replace"}
WAIT = "touch ~/started; until [ -e ~/go ]; do sleep 0.1; done"


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    """A project with a chain of two jobs, which turn the `a` of `in.txt` into the `c` of `out.txt`."""
    with open_project(slurm) as opened:
        opened.link_installation()
        opened.env["WARRENER_IDLE_TIMEOUT"] = "20s"
        write(opened, ".warrenerignore", ".cache\n.local\n")  # The project is also the home directory.
        write(opened, "in.txt", "a\n")
        write_chain(opened)
        try:
            yield opened
        finally:
            (opened.remote_home / "go").touch()


def write(project: Project, path: str | Path, text: str) -> None:
    project.run("sh", "-c", 'mkdir -p "$(dirname "$1")" && printf %s "$2" >"$1"', "sh", path, text)


def write_chain(project: Project, before: str = "true", **fields: object) -> None:
    tasks = {
        "first": {"inputs": "in.txt", "outputs": "middle.txt", "shell": f"{before}; tr a b <in.txt >middle.txt"},
        "second": {"inputs": "middle.txt", "outputs": "out.txt", "shell": "tr b c <middle.txt >out.txt"},
    }
    project.write("w.yaml", **{"defaults": IN_PROJECT, "tasks": tasks} | fields)


def read_backups(directory: Path, name: str) -> list[str]:
    return sorted(path.read_text() for path in directory.glob(f".warrener/backups/*/{name}~"))


def test_only_changes_are_sent_and_only_final_outputs_come_back(project: Project) -> None:
    for name in (".snakemake/log", "env/pyvenv.cfg", "notes/old.txt"):
        write(project, name, "x")
    os.utime(project.directory / "in.txt", (1_000_000, 1_000_000))
    assert "Results: out.txt" in project.run(*RUN)
    remote = project.remote_directory
    assert {path.name for path in remote.iterdir()} == {
        ".warrener", ".warrenerignore", "in.txt", "middle.txt", "notes", "out.txt", "w.yaml",
    }  # fmt: skip
    assert (remote / "in.txt").stat().st_mtime == 1_000_000
    assert (project.read_lines("out.txt"), project.read_lines("middle.txt")) == (["c"], [])

    output = project.run(*RUN)
    assert "0 ran, 2 cached" in output
    assert "Sending" not in output
    assert "Receiving" not in output

    write(project, "in.txt", "aa\n")
    os.utime(project.directory / "in.txt", (2_000_000, 2_000_000))  # The laptop's clock is behind.
    shutil.rmtree(project.directory / "notes")
    assert "Sending 1 file" in project.run(*RUN, "--dry-run")
    assert (remote / "out.txt").stat().st_mtime < (remote / "in.txt").stat().st_mtime < time.time()
    assert (read_backups(remote, "notes/old.txt"), (remote / "notes").exists()) == (["x"], False)
    project.run(*RUN)
    assert project.read_lines("out.txt") == ["cc"]


def test_data_may_exist_only_on_the_host(project: Project) -> None:
    remote = project.remote_home / "warrener-projects/lab"
    write(project, remote / "data/north.txt", "1\n2\n")
    write(project, "warrener.toml", f'[profiles.hpc]\non = "HPC:{remote}"\n')
    count = {
        "for_each": "data/{site}.txt",
        "inputs": "data/{{ site }}.txt",
        "outputs": "data/{{ site }}.count",
        "shell": "wc -l <{{ inputs }} >{{ outputs }}",
    }
    write(project, remote / "data/unrelated.count", "0\n")
    project.write("w.yaml", defaults=IN_PROJECT, tasks={"count": count})
    assert "is valid" in project.run("warrener", "validate", "w.yaml", "--profile", "hpc")
    project.run("warrener", "run", "w.yaml", "--profile", "hpc")
    assert os.listdir(project.directory / "data") == ["north.count"]  # noqa: PTH208
    assert project.read_lines("data/north.count") == ["2"]

    project.write("w.yaml", defaults=IN_PROJECT, tasks={"a": {"inputs": "absent.txt", "shell": "true"}})
    assert f"absent.txt does not exist in {remote}" in project.run(
        "warrener", "run", "w.yaml", "--profile", "hpc", exit_code=2
    )


def test_source_that_has_changed_on_both_sides_needs_a_choice(project: Project) -> None:
    project.run(*RUN, "--dry-run")
    remote = project.remote_directory
    write(project, remote / "in.txt", "a there\n")
    project.run(*RUN)
    assert (project.read_lines("in.txt"), project.read_lines("out.txt")) == (["a"], ["c there"])

    write(project, "in.txt", "a here\n")
    write(project, "new.txt", "")
    output = project.run(*RUN, exit_code=2)
    assert "been transferred: in.txt" in output
    assert "warrener run w.yaml --on HPC --choose local-files" in output
    assert not (remote / "new.txt").exists()
    project.run(*RUN, "--choose", "local-files")
    assert (project.read_lines("out.txt"), read_backups(remote, "in.txt")) == (["c here"], ["a there\n"])


def test_result_that_has_changed_on_both_sides_needs_a_choice(project: Project) -> None:
    write_chain(project, WAIT)
    project.run(*RUN, "--detach")
    write(project, "out.txt", "mine\n")
    (project.remote_home / "go").touch()
    assert "--watch --choose remote-files" in project.run("warrener", "status", "last", "--watch", exit_code=2)
    assert project.read_lines("out.txt") == ["mine"]
    project.run("warrener", "status", "last", "--watch", "--choose", "remote-files")
    assert (project.read_lines("out.txt"), read_backups(project.directory, "out.txt")) == (["c"], ["mine\n"])


def test_detached_run_on_slurm_keeps_its_sources_and_delivers_what_it_publishes(project: Project) -> None:
    write_chain(project, f"echo $SLURM_JOB_ID >~/job; {WAIT}", publish="middle.txt")
    project.run(*RUN, "--target", "slurm", "--detach")
    wait_until_sync((project.remote_home / "started").exists, timeout_s=100)
    write(project, "in.txt", "edited\n")
    assert "a run uses one version of its sources" in project.run(*RUN, "--target", "slurm", exit_code=2)
    (project.remote_home / "go").touch()
    assert "Results: results/middle.txt" in project.run("warrener", "status", "last", "--watch")
    assert (project.read_lines("results/middle.txt"), project.read_lines("out.txt")) == (["b"], [])
    assert (project.remote_home / "job").read_text().strip().isdigit()


def test_detached_run_of_a_large_workflow_delivers_its_results(project: Project) -> None:
    task = {"outputs": "out.txt", "shell": "echo 1 >out.txt"}
    padding = {f"step{number}": {"shell": f"true # {'x' * 30_000}"} for number in range(10)}
    project.write("w.yaml", defaults=IN_PROJECT, tasks={"a": task, **padding})
    project.run(*RUN, "--detach")
    assert "Results: out.txt" in project.run("warrener", "status", "last", "--watch")
    assert project.read_lines("out.txt") == ["1"]


def test_touch_adopts_what_lies_on_the_host(project: Project) -> None:
    remote = project.remote_home / "warrener-projects/lab"
    write(project, remote / "middle.txt", "earlier\n")
    write(project, remote / "out.txt", "adopted\n")
    command = ("warrener", "run", "w.yaml", "--on", f"HPC:{remote}")
    assert "2 accepted" in project.run(*command, "--touch")
    assert "0 ran, 2 cached" in project.run(*command)
    assert project.read_lines("out.txt") == ["adopted"]


def test_submit_and_deploy_send_the_project(project: Project) -> None:
    project.run("warrener", "--on", "HPC", "submit", "w.yaml", "--watch")
    assert project.read_lines("out.txt") == ["c"]
    write(project, "in.txt", "aa\n")
    project.run("warrener", "--on", "HPC", "deploy", "w.yaml")
    assert (project.remote_directory / "in.txt").read_text() == "aa\n"


def test_interrupted_run_resumes_with_the_edited_source(project: Project) -> None:
    write_chain(project, WAIT)
    command = project.start(*RUN)
    wait_until_sync((project.remote_home / "started").exists, timeout_s=100)
    command.send_signal(signal.SIGINT)
    assert "was interrupted" in command.communicate(timeout=100)[0]
    write(project, "in.txt", "aaa\n")
    (project.remote_home / "go").touch()
    assert "Resuming run" in project.run(*RUN)
    assert project.read_lines("out.txt") == ["ccc"]


def test_result_of_a_logical_time_comes_back_and_its_cached_job_gets_no_warning(project: Project) -> None:
    task = {"workdir": "project", "outputs": "days/{{ run.logical_time | date }}.txt", "shell": "echo 1 >{{ outputs }}"}
    project.write("w.yaml", tasks={"a": task})
    project.run(*RUN, "--logical-time", "2026-01-02T00:00Z")
    assert project.read_lines("days/2026-01-02.txt") == ["1"]
    assert "warning" not in project.run(*RUN, "--logical-time", "2026-01-02T00:00Z")


def test_final_output_of_a_private_job_is_named(project: Project) -> None:
    tasks = {
        "a": {"workdir": "project", "outputs": "a.txt", "shell": "touch a.txt"},
        "b": {"inputs": "a.txt", "outputs": "b.txt", "shell": "cp a.txt b.txt"},
    }
    project.write("w.yaml", tasks=tasks)
    assert "made in a private directory: b.txt" in project.run(*RUN)


def test_named_file_comes_back(project: Project) -> None:
    project.run(*RUN, "middle.txt")
    assert (project.read_lines("middle.txt"), project.read_lines("out.txt")) == (["b"], [])


def test_rerun_sends_the_corrected_script(project: Project) -> None:
    write(project, "step.sh", "exit 1\n")
    task = {
        "inputs": "{{ params.file }}",
        "outputs": "out.txt",
        "shell": "echo {{ inputs }} >~/input; sh step.sh <{{ inputs }} >out.txt",
    }
    project.write("w.yaml", params={"file": {"type": "file"}}, defaults=IN_PROJECT, tasks={"a": task})
    project.run(*RUN, "-p", f"file={project.directory}/in.txt", exit_code=1)
    assert (project.remote_home / "input").read_text() == "in.txt\n"
    write(project, "step.sh", "cat\n")
    project.run("warrener", "rerun", "last", "--watch")
    assert project.read_lines("out.txt") == ["a"]
    write(project, "step.sh", "echo again\n")
    project.run("warrener", "rerun", "last", "--with", "w.yaml", "--from", "a", "--watch")
    assert project.read_lines("out.txt") == ["again"]


def test_results_that_a_workflow_function_returns_come_back_unless_they_are_outside_the_project(project) -> None:
    source = """
from warrener import shell, workflow

@workflow(driver={"workdir": "project"})
def w(path: str):
    shell.options(workdir="project")("mkdir -p plots/a; echo 1 >plots/a/b.svg")
    return {"results": [path]}
"""
    write(project, "w.py", source)
    run = ("warrener", "run", "w.py", "--on", "HPC", "-p")
    project.run(*run, "path=plots")
    assert project.read_lines("plots/a/b.svg") == ["1"]
    assert "../outside: it is not among the files of the project" in project.run(*run, "path=../outside", exit_code=2)
