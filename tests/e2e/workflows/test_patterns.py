"""Patterns give a job the files that it has got, at any depth and only from its own run."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

DATA = {"data/a.csv": "1\n", "data/2026/may/b c.csv": "10\n", "data/.old/c.csv": "100\n", "results/d.csv": "1000\n"}


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return replace(shared_server, directory=tmp_path)


def run(terminal: Terminal, files: dict[str, str], **fields: object) -> str:
    workflow = {"workflow": "".join(filter(str.isalnum, terminal.directory.name)).lower(), **fields}
    for name, text in {**files, "w.yaml": json.dumps(workflow)}.items():
        (terminal.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (terminal.directory / name).write_text(text)
    done = terminal.run("run", "w.yaml")
    return done.stdout + done.stderr


@pytest.mark.parametrize("workdir", ["private", "project"])
def test_any_depth_works_in_every_field(terminal: Terminal, workdir: str) -> None:
    tasks = {
        "names": {
            "awaits": {"file": "**/*.csv", "stable": 0},
            "inputs": "**/*.csv",
            "outputs": "names.txt",
            "shell": "#!/bin/sh\nprintf '%s\\n' {{ inputs }} {{ awaited[0].count }} > names.txt",
        },
        "script": {"inputs": {"all": "./data/**/*.csv"}, "outputs": "script.txt", "script": "names.py"},
        "copy": {
            "for_each": "data/**/*.csv",
            "inputs": "{{ item }}",
            "outputs": "copies/{{ item }}.n",
            "shell": "cp {{ inputs }} {{ outputs }}",
        },
        "tree": {"outputs": "tree/**/*.n", "shell": "mkdir -p tree/x/y; echo 5 | tee tree/top.n > tree/x/y/deep.n"},
        "all": {
            "inputs": ["copies/**/*.n", "tree/**/*.n"],
            "outputs": "all.txt",
            "shell": "cat {{ inputs }} > all.txt",
        },
    }
    files = {**DATA, "names.py": "print(*snakemake.input.all, sep=',', file=open(snakemake.output[0], 'w'))"}
    fields = {"tasks": tasks, "publish": ["*.txt", "tree/**/d*.n"], "defaults": {"workdir": workdir}}
    output = run(terminal, files, **fields)
    results = terminal.directory / "results"
    assert {str(path.relative_to(results)): path.read_text() for path in results.rglob("*.*")} == {
        "names.txt": "data/2026/may/b c.csv\ndata/a.csv\n2\n",
        "script.txt": "data/2026/may/b c.csv,data/a.csv\n",
        "all.txt": "10\n1\n5\n5\n",
        "tree/x/y/deep.n": "5\n",
        "d.csv": "1000\n",
    }, output


def test_pattern_in_the_project_names_only_the_files_of_this_run(terminal: Terminal) -> None:
    count = {
        "for_each": "in/{s}",
        "inputs": "in/{{ s }}",
        "outputs": "n/{{ s }}.txt",
        "shell": "cp in/{{ s }} {{ outputs }}",
    }
    total = {"inputs": "n/*.txt", "outputs": "total", "shell": "cat {{ inputs }} > total"}
    script = {"inputs": "n/*.txt", "outputs": "names", "script": "names.py"}
    files = {"in/a": "1", "in/b": "2", "in/c": "3", "names.py": "print(*snakemake.input, file=open('names', 'w'))"}
    defaults = {"workdir": "project", "old_outputs": "replace"}
    run(terminal, files, defaults=defaults, tasks={"count": count, "total": total, "script": script})
    (terminal.directory / "in/b").unlink()
    output = run(terminal, {}, defaults=defaults, tasks={"count": count, "total": total, "script": script})
    assert (terminal.directory / "total").read_text() == "13", output
    assert (terminal.directory / "names").read_text() == "n/a.txt n/c.txt\n"
    total["shell"] = "cat {{ inputs }} n/*.txt > total"
    output = run(terminal, {}, defaults=defaults, tasks={"count": count, "total": total})
    assert "also match n/b.txt" in " ".join(output.split())


def test_script_in_the_project_runs_again_when_a_listed_file_appears(terminal: Terminal) -> None:
    files = {**DATA, "count.py": "import glob\nprint(len(glob.glob('data/*.csv')), file=open('n', 'w'))"}
    tasks = {"count": {"workdir": "project", "outputs": "n", "script": "count.py"}}
    run(terminal, files, tasks=tasks)
    assert "1 cached" in run(terminal, {"data/notes.txt": ""}, tasks=tasks)
    run(terminal, {"data/e.csv": ""}, tasks=tasks)
    assert (terminal.directory / "n").read_text() == "2\n"
