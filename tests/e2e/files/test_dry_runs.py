"""A dry run sees what a run of the same command would, wherever its jobs run."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal
from warrener.files.directory_store import can_clone

pytestmark = pytest.mark.slow


def write_workflow(directory: Path, **tasks: object) -> None:
    (directory / "w.yaml").write_text(json.dumps({"workflow": "w", "tasks": tasks}))


def test_dry_run_uses_the_variables_of_its_own_command(tmp_path: Path) -> None:
    write_workflow(tmp_path, a={"shell": "echo seed $SEED | tee out", "outputs": ["out"]})
    terminal = Terminal.create(tmp_path, SEED="server")
    with terminal.run_up():
        for _ in range(2):
            assert terminal.run("run", "w.yaml", SEED="1").returncode == 0
        assert "seed 1" in terminal.check_output("logs", "last/a")  # The second run has only a cached result.
        assert "0 to run, 1 cached" in terminal.run("run", "w.yaml", "--dry-run", SEED="1").stdout
        assert "$SEED changed" in terminal.run("run", "w.yaml", "--dry-run", SEED="2").stdout


def test_dry_run_reads_the_files_of_a_target_whose_worker_is_not_running(tmp_path: Path, sshd: SshServer) -> None:
    (project := tmp_path / "project").mkdir()
    (source := tmp_path / "a.in").write_text("1" * 5_000_000)
    inputs = [f"{tmp_path}/{{{{ name }}}}.in"]
    copy = {"for_each": f"{tmp_path}/{{name}}.in", "inputs": inputs, "outputs": ["{{ name }}.out"]}
    write_workflow(project, copy=copy | {"shell": "cp {{ inputs }} {{ outputs }}"})
    terminal = Terminal.create(project, WARRENER_SSH=str(sshd.client), WARRENER_TARGET_PYTHON=sys.executable)
    command = ("run", "w.yaml", f"--target=ssh://127.0.0.1:{sshd.port}{tmp_path}/there")
    assert "1 to run" in terminal.check_output(*command, "--dry-run")
    assert "Left on the target" in terminal.check_output(*command)
    assert "0 to run, 1 cached" in terminal.check_output(*command, "--dry-run")
    source.write_text("2")
    assert "a.in changed" in terminal.check_output(*command, "--dry-run")


def test_large_copies_are_announced_once_before_the_run_starts(tmp_path: Path) -> None:
    with (tmp_path / "reference").open("wb") as file:
        file.truncate(10**7)
    if can_clone(tmp_path / "reference", tmp_path):
        pytest.skip("this file system clones files")
    align = {"for_each": [*range(500)], "inputs": ["reference"], "outputs": ["{{ item }}.out"], "shell": "false"}
    (tmp_path / "w.yaml").write_text(
        json.dumps({"workflow": "w", "on_failure": "fail_fast", "tasks": {"align": align}})
    )
    terminal = Terminal.create(tmp_path)
    note = "note: this run copies at least 5.0 GB of inputs"
    assert note in terminal.check_output("run", "w.yaml", "--dry-run")
    result = terminal.run("run", "w.yaml")
    output = result.stdout + result.stderr
    assert output.count("`workdir: project`") == 1
    assert output.index(note) < output.index("Started run")


@pytest.mark.parametrize(
    ("parts", "source"),
    [("parts/{part}.txt", {}), ("parts/*.txt", {"for_each": "parts/{part}.txt"})],
    ids=["split", "glob"],
)
def test_dry_run_names_the_jobs_behind_written_files(tmp_path: Path, parts: str, source: dict[str, str]) -> None:
    count = {"inputs": "parts/{{ part }}.txt", "outputs": "{{ part }}.n", "shell": "wc {{ inputs }} >{{ outputs }}"}
    tasks = {
        "cut": {"inputs": "rows", "outputs": parts, "shell": "cp rows parts/a.txt; cp rows parts/b.txt"},
        "count": count | source,
        "total": {"inputs": "{{ part }}.n", "outputs": "total", "shell": "cat {{ inputs }} > total"},
    }
    (tmp_path / "w.yaml").write_text(f"workflow: w\ntasks: {json.dumps(tasks)}\n")
    (tmp_path / "rows").write_text("1\n")
    terminal = Terminal.create(tmp_path)
    terminal.check_output("run", "w.yaml")
    (tmp_path / "rows").write_text("1\n2\n")

    predicted = terminal.check_output("run", "w.yaml", "--dry-run")

    assert "count[b]  may run: depends on cut, which will run" in predicted
    assert "1 to run, 3 may run, 0 cached\nThis assumes that cut writes the same parts/*.txt as in" in predicted
    assert "4 ran" in terminal.check_output("run", "w.yaml")


def test_jobs_after_a_program_that_may_come_out_the_same_may_run(tmp_path: Path) -> None:
    simulate = {"for_each": [*range(6)], "when": "item < 2", "inputs": "model", "outputs": "out/{{ item }}/"}
    tasks = {
        "build": {"inputs": "model.c", "outputs": "model", "shell": "grep -v // model.c > model"},
        "simulate": simulate | {"shell": "mkdir -p {{ outputs }}; cp model {{ outputs }}"},
    }
    (tmp_path / "w.yaml").write_text(json.dumps({"workflow": "w", "publish": ["out/"], "tasks": tasks}))
    (tmp_path / "model.c").write_text("code\n")
    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        terminal.check_output("run", "w.yaml")
        (tmp_path / "model.c").write_text("code\n// comment\n")
        assert terminal.check_output("run", "w.yaml", "--dry-run").splitlines() == [
            "build        will run: model.c changed",
            "simulate[0]  may run: depends on build, which will run",
            "simulate[1]  may run: depends on build, which will run",
            "simulate     4 items will be skipped, such as simulate[2]: its `when` condition is false: item < 2",
            "1 to run, 2 may run, 0 cached, 4 skipped",
            (
                "Earlier results that may be replaced, or removed if a job no longer makes them: "
                "results/out/0/model, results/out/1/model"
            ),
        ]
        assert "1 ran, 2 cached" in terminal.check_output("run", "w.yaml")


@pytest.mark.parametrize("workdir", ["private", "project"])
def test_dry_run_and_why_say_that_they_assume_a_written_table_to_stay(tmp_path: Path, workdir: str) -> None:
    def write_tasks(comment: str, text: str) -> None:
        common = {"workdir": workdir, "old_outputs": "replace"}
        plan = {"outputs": "plan.csv", "shell": f"printf 'country\\nA\\nB\\n' > plan.csv # {comment}", **common}
        solve = {"for_each": {"table": "plan.csv"}, "outputs": "{{ country }}.txt", **common}
        solve |= {"shell": f"echo {text} > {{{{ outputs }}}}"}
        (tmp_path / "w.yaml").write_text(f"workflow: w\ntasks: {json.dumps({'plan': plan, 'solve': solve})}\n")

    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        write_tasks("old", "1")
        terminal.check_output("run", "w.yaml")
        write_tasks("new", "2")
        predicted = terminal.check_output("run", "w.yaml", "--dry-run")
        assert "solve[B]  will run: the command changed\n3 to run, 0 cached\n" in predicted
        assert "This assumes that plan writes the same plan.csv as in its last run." in predicted
        why = terminal.run("why", "A.txt").stdout
        assert "a new run would run solve[A] (the command changed)" in why
        assert "whether plan, which may run again, writes the same plan.csv" in why
        assert "3 ran" in terminal.check_output("run", "w.yaml")
