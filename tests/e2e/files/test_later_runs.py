"""A later run deletes no result of an earlier one, and takes none of its files for a new one."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener.api.runs import RunDetailView
from warrener.local.early_stops import may_stop
from warrener.workflows.planning.definition import WorkflowDefinition


@pytest.fixture
def terminal(tmp_path: Path):
    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        yield terminal


def write_workflow(directory: Path, tasks: dict[str, object], **fields: object) -> None:
    (directory / "w.yaml").write_text(json.dumps({"workflow": "w", "tasks": tasks, **fields}))


def list_files(directory: Path) -> set[str]:
    return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("parts", ["parts/{{ sample }}/", "parts/{{ sample }}/{part}.txt"])
def test_run_replaces_only_what_its_own_jobs_produce(tmp_path: Path, terminal: Terminal, parts: str) -> None:
    split = {
        "for_each": "data/{sample}.txt", "inputs": "data/{{ sample }}.txt", "outputs": parts,
        "shell": "d=parts/{{ sample }}; mkdir -p $d; for n in $(cat {{ inputs }}); do echo $n > $d/$n.txt; done",
    }  # fmt: skip
    chain = {
        name: {"inputs": f"{source}/{{{{ sample }}}}/{{{{ part }}}}.txt", "shell": "rev {{ inputs }} > {{ outputs }}"}
        | {"outputs": f"{name}/{{{{ sample }}}}/{{{{ part }}}}.txt"}
        for source, name in (("parts", "fits"), ("fits", "plots"))
        if "{part}" in parts
    }
    write_workflow(tmp_path, {"split": split, **chain}, publish=["parts", *[*chain][1:]])
    (tmp_path / "data").mkdir()
    for name in "ab":
        (tmp_path / f"data/{name}.txt").write_text("12 34")
    terminal.check_output("run", "w.yaml")
    before = list_files(tmp_path / "results")
    (tmp_path / "data/b.txt").unlink()
    (tmp_path / "data/a.txt").write_text("12")
    dry_run = terminal.check_output("run", "w.yaml", "--dry-run")
    assert re.search(r"will stay.*: results/parts/b/12.txt, results/parts/b/34.txt", dry_run)
    assert "no longer makes them: results/parts/a/12.txt, results/parts/a/34.txt" in dry_run
    result = terminal.run("run", "w.yaml")
    assert "no longer a result: parts/a/34.txt" in result.stdout + result.stderr
    assert "Not from this run: results/parts/b/12.txt" in result.stdout + result.stderr
    assert list_files(tmp_path / "results") == before - {"parts/a/34.txt", "plots/a/34.txt"}
    backups = {name.partition("/")[2] for name in list_files(tmp_path / ".warrener/backups")}
    assert backups == ({"plots/a/34.txt~"} if chain else set())


def test_item_with_a_pattern_replaces_only_its_own_files(tmp_path: Path, terminal: Terminal) -> None:
    shell = "mkdir -p out; for n in {{ params.parts }}; do echo $n > out/{{ item }}$n.txt; done"
    task = {"for_each": "{{ params.samples }}", "outputs": "out/{{ item }}*.txt", "shell": shell}
    write_workflow(tmp_path, {"t": task}, publish=["out"], params={"samples": ["a", "b"], "parts": [1, 2]})
    terminal.check_output("run", "w.yaml")
    terminal.check_output("run", "w.yaml", "-p", 'samples=["b"]', "-p", "parts=[3]")
    assert list_files(tmp_path / "results/out") == {"a1.txt", "a2.txt", "b3.txt"}


@pytest.mark.parametrize("parts", ["results/parts/", "results/parts/*.txt"])
def test_job_in_the_project_gets_a_published_unit_without_its_vanished_files(
    tmp_path: Path, terminal: Terminal, parts: str
) -> None:
    shell = "mkdir -p results/parts; for n in $(seq {{ params.n }}); do echo $n > results/parts/$n.txt; done"
    total = {"inputs": parts, "outputs": "results/total", "shell": "cat results/parts/* > results/total"}
    tasks = {"split": {"outputs": parts, "shell": shell}, "total": total | {"workdir": "project"}}
    write_workflow(tmp_path, tasks, publish=["results/"], params={"n": 2}, defaults={"old_outputs": "replace"})
    terminal.check_output("run", "w.yaml")
    terminal.check_output("run", "w.yaml", "-p", "n=1")
    assert (tmp_path / "results/total").read_text() == "1\n"
    assert list_files(tmp_path / "results") == {"parts/1.txt", "total"}


def test_job_in_the_project_stops_at_a_foreign_file_in_a_replaced_directory(tmp_path: Path, terminal: Terminal) -> None:
    split = {"for_each": ["a"], "outputs": "parts/{{ item }}/", "shell": "mkdir -p parts/a; echo new > parts/a/1"}
    total = {"workdir": "project", "inputs": "parts/", "outputs": "total", "shell": "cat parts/*/* > total"}
    write_workflow(tmp_path, {"split": split, "total": total})
    (tmp_path / "parts/a").mkdir(parents=True)
    (tmp_path / "parts/a/2").write_text("old\n")
    result = terminal.run("run", "w.yaml")
    assert "parts/a/2, which no task of this run has written" in result.stdout + result.stderr
    (tmp_path / "parts/a/2").unlink()
    terminal.check_output("run", "w.yaml")
    assert (tmp_path / "total").read_text() == "new\n"


@pytest.mark.parametrize(("workdir", "to"), [("project", "results"), ("private", "out"), ("private", ".")])
def test_job_stops_at_a_named_output_that_only_an_earlier_run_has_made(
    tmp_path: Path, terminal: Terminal, workdir: str, to: str
) -> None:
    count = {
        "for_each": "{{ params.samples }}",
        "outputs": "out/{{ item }}",
        "shell": "echo {{ item }} > {{ outputs }}",
    }
    total = {"inputs": ["out/a", "out/b", "out/mine"], "outputs": "total", "shell": "cat {{ inputs }} > total"}
    fields = {"publish": {"files": ["out"], "to": to}, "params": {"samples": ["a", "b"]}}
    defaults = {"workdir": workdir, "old_outputs": "replace"}
    write_workflow(tmp_path, {"count": count, "total": total}, defaults=defaults, **fields)
    (tmp_path / "out").mkdir()
    (tmp_path / "out/mine").write_text("mine\n")
    assert "warning" not in terminal.check_output("run", "w.yaml")
    result = terminal.run("run", "w.yaml", "-p", 'samples=["a"]')
    assert "its input out/b is an output of an earlier run" in result.stdout + result.stderr
    write_workflow(tmp_path, {"count": count, "total": total | {"old_outputs": "keep"}}, defaults=defaults, **fields)
    terminal.check_output("run", "w.yaml", "-p", 'samples=["a"]')


def test_mirror_moves_an_only_copy_to_the_backups(tmp_path: Path, terminal: Terminal) -> None:
    task = {"for_each": "{{ params.samples }}", "outputs": "out/{{ item }}", "shell": "echo {{ item }} > {{ outputs }}"}
    publish = {"files": ["out"], "to": ".", "mirror": True}
    write_workflow(tmp_path, {"t": task | {"workdir": "project"}}, publish=publish, params={"samples": ["a", "b"]})
    terminal.check_output("run", "w.yaml")
    terminal.check_output("run", "w.yaml", "-p", 'samples=["b"]')
    assert list_files(tmp_path / "out") == {"b"}
    assert [path.read_text() for path in tmp_path.glob(".warrener/backups/*/out/a~")] == ["a\n"]


def test_dry_run_foresees_both_stops_in_the_project(tmp_path: Path, terminal: Terminal) -> None:
    tasks = {
        "count": {"for_each": "{name}.in", "inputs": "{{ name }}.in", "outputs": "counts/{{ name }}"}
        | {"shell": "wc -c < {{ inputs }} >> {{ outputs }}"},
        "total": {"inputs": "counts/", "outputs": "total", "shell": "cat counts/* >> total"},
    }
    write_workflow(tmp_path, tasks, defaults={"workdir": "project"})
    (tmp_path / "a.in").write_text("1")
    (tmp_path / "b.in").write_text("22")
    assert "3 to run" in terminal.check_output("run", "w.yaml", "--dry-run")
    terminal.check_output("run", "w.yaml")
    (tmp_path / "a.in").write_text("333")
    for options in (["--dry-run"], []):
        result = terminal.run("run", "w.yaml", *options)
        assert "add `old_outputs: replace`" in result.stdout + result.stderr
    write_workflow(tmp_path, tasks, defaults={"workdir": "project", "old_outputs": "replace"})
    assert "1 to run, 1 may run, 1 cached" in terminal.check_output("run", "w.yaml", "--dry-run")
    terminal.check_output("run", "w.yaml")
    (tmp_path / "b.in").unlink()
    for options in (["--dry-run"], []):
        result = terminal.run("run", "w.yaml", *options)
        assert "counts/b, which no task of this run has written" in result.stdout + result.stderr
    assert (tmp_path / "total").read_text().split() == ["3", "2"]


def test_undeclared_files_stay_until_an_equal_job_replaces_them_or_a_cleanup(
    tmp_path: Path, terminal: Terminal
) -> None:
    task = {"outputs": "score", "shell": "echo 1 > score; echo {{ params.n }} > model"}
    write_workflow(tmp_path, {"train": task}, params={"n": 0})
    for n in "122":
        terminal.check_output("run", "w.yaml", "--force", "-p", f"n={n}")
    kept = [path for path in tmp_path.glob("state/*/failed/*/*/model") if "undeclared" not in path.parts]
    kept.sort(key=Path.read_text)
    assert [path.read_text() for path in kept] == ["1\n", "2\n"]
    assert str(kept[1].parent) in terminal.run("logs", "last/train").stderr
    terminal.check_output("clean", "--yes")
    assert [path.exists() for path in kept] == [False, True]


def test_stopping_the_server_puts_old_outputs_back(tmp_path: Path) -> None:
    task = {"outputs": "db", "shell": "echo half >> db; touch started; sleep 600"}
    write_workflow(tmp_path, {"t": task}, defaults={"workdir": "project", "old_outputs": "replace"})
    (tmp_path / "db").write_text("mine")
    terminal = Terminal.create(tmp_path)
    terminal.check_output("run", "w.yaml", "--detach")
    try:
        wait_until_sync((tmp_path / "started").exists)
        during = (tmp_path / "db").read_text()
    finally:
        terminal.check_output("down")
    assert (during, (tmp_path / "db").read_text()) == ("half\n", "mine")


def test_copies_of_private_outputs_leave_the_project_only_with_their_unit(tmp_path: Path, terminal: Terminal) -> None:
    shell = "for n in {{ params.parts }}; do echo $n > parts/{{ item }}$n; done"
    tasks = {
        "split": {"for_each": "{{ params.samples }}", "outputs": "parts/{{ item }}*", "shell": shell},
        "all": {"inputs": "parts/", "outputs": "all", "shell": "cat parts/* > all"}
        | {"workdir": "project", "old_outputs": "replace"},
    }
    write_workflow(tmp_path, tasks, params={"samples": ["a"], "parts": [1, 2]})
    terminal.check_output("run", "w.yaml")
    terminal.check_output("run", "w.yaml", "-p", "parts=[3]")
    assert (tmp_path / "all").read_text() == "3\n"
    terminal.check_output("run", "w.yaml", "--dry-run")
    for options in (["--dry-run"], []):
        result = terminal.run("run", "w.yaml", "-p", 'samples=["b"]', *options)
        assert "parts/a3, which no task of this run has written" in result.stdout + result.stderr
    assert "a3" in list_files(tmp_path / "parts")


def test_foreseen_stop_comes_before_the_first_job(tmp_path: Path, terminal: Terminal) -> None:
    tasks = {
        "first": {"outputs": "first", "shell": "touch first"},
        "last": {"inputs": "first", "outputs": "last", "shell": "echo new >> last"},
    }
    write_workflow(tmp_path, tasks, defaults={"workdir": "project"})
    (tmp_path / "last").write_text("old\n")
    refused = terminal.run("run", "w.yaml")
    assert (refused.returncode, (tmp_path / "first").exists()) == (2, False)
    assert "last would fail: add `old_outputs: replace`" in refused.stderr
    partial = terminal.run("run", "w.yaml", "--publish-partial")
    assert (partial.returncode, (tmp_path / "first").exists()) == (1, True)
    assert "repeat the command" not in refused.stderr + partial.stdout + partial.stderr


def test_only_a_changed_project_needs_a_dry_run_for_its_old_outputs(tmp_path: Path, terminal: Terminal) -> None:
    tasks = {
        "first": {"inputs": "data/a", "outputs": "first", "shell": "cp data/a first", "old_outputs": "replace"},
        "last": {"inputs": "data/b", "outputs": "last", "shell": "cp data/b last"},
    }
    write_workflow(tmp_path, tasks, defaults={"workdir": "project"})
    (tmp_path / "data").mkdir()
    for name in "ab":
        (tmp_path / "data" / name).write_text("1")
    terminal.check_output("run", "w.yaml")
    previous = RunDetailView.model_validate_json(terminal.run("status", "last", "--json").stdout)
    workflow = json.loads((tmp_path / "w.yaml").read_text()) | {"directory": str(tmp_path)}
    assert not may_stop(WorkflowDefinition.parse(workflow), {}, previous)
    for name in "ab":
        (tmp_path / "data" / name).write_text("2")
    assert (terminal.run("run", "w.yaml").returncode, (tmp_path / "first").read_text()) == (2, "1")


@pytest.mark.parametrize("to", ["results", "."])
def test_outputs_behind_links_are_read_cached_and_published(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, terminal: Terminal, to: str
) -> None:
    scratch = tmp_path_factory.mktemp("scratch")
    (scratch / "aligned").mkdir()
    for name in ("aligned", "big"):
        (tmp_path / name).symlink_to(scratch / name)
    align = {"outputs": ["aligned/", "big"], "shell": "echo {{ params.n }} | tee -a aligned/a >> big"}
    tasks = {
        "align": align | {"workdir": "project", "old_outputs": "replace"},
        "total": {"inputs": ["aligned/", "big"], "outputs": "total", "shell": "cat aligned/* big > total"},
    }
    write_workflow(tmp_path, tasks, params={"n": 1}, publish={"files": ["aligned/", "big", "total"], "to": to})
    for n in "12":
        assert "warning" not in terminal.check_output("run", "w.yaml", "-p", f"n={n}")
    assert "0 ran, 2 cached" in terminal.check_output("run", "w.yaml", "-p", "n=2")
    assert [(tmp_path / to / name).read_text() for name in ("aligned/a", "big", "total")] == ["2\n", "2\n", "2\n2\n"]
    assert [(tmp_path / name).is_symlink() for name in ("aligned", "big")] == [True, True]


def test_pattern_does_not_replace_the_directory_of_an_earlier_task(tmp_path: Path, terminal: Terminal) -> None:
    tasks = {
        "a": {"outputs": "out/plots/a", "shell": "touch out/plots/a"},
        "b": {"needs": ["a"], "inputs": "w.yaml", "outputs": "out/*", "shell": "mkdir out/plots; touch out/plots/b"},
    }
    write_workflow(tmp_path, tasks)
    result = terminal.run("run", "w.yaml")
    assert "would drop out/plots/a of an earlier task; list out/plots/ in inputs too" in result.stdout + result.stderr


def test_log_of_a_task_without_outputs_is_published_if_it_exists(tmp_path: Path, terminal: Terminal) -> None:
    (tmp_path / "loud.py").write_text("open(snakemake.log[0], 'w').write('valid')")
    (tmp_path / "quiet.py").write_text("pass")
    tasks = {name: {"log": f"{name}.log", "script": f"{name}.py"} for name in ("loud", "quiet")}
    write_workflow(tmp_path, tasks, publish=["loud.log", "quiet.log"])
    terminal.check_output("run", "w.yaml")
    assert list_files(tmp_path / "results") == {"loud.log"}


@pytest.mark.parametrize(("inputs", "expected"), [([], "a\nb\n"), ("w.yaml", None)])
def test_tasks_whose_conditions_are_both_true_drop_no_file(
    tmp_path: Path, terminal: Terminal, inputs, expected
) -> None:
    tasks = {
        "size": {"shell": "echo 5 | tee size > $WARRENER_OUTPUT", "outputs": "size"},
        "a": {"when": "tasks.size.output > 1", "outputs": "out/", "shell": "mkdir -p out; touch out/a"},
        "b": {
            "when": "tasks.size.output > 2",
            "inputs": inputs,
            "outputs": "out/",
            "shell": "mkdir -p out; touch out/b",
        },
        "c": {"inputs": "out/", "outputs": "n", "shell": "ls out > n"},
    }
    write_workflow(tmp_path, tasks, publish=["n"])
    result = terminal.run("run", "w.yaml")
    listing = tmp_path / "results/n"
    assert (listing.read_text() if listing.exists() else None) == expected
    assert ("would drop out/a" in result.stdout + result.stderr) == (expected is None)
