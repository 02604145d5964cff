"""`templates` renders files for a job, and `files` never does."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.sources import KnownRun, find_missing_inputs

DECK = {"deck.in": "T = {{ params.T }}"}


def load(directory: Path, **task: Any) -> Any:
    (directory / "s.csv").write_text("name,Heat\na,5\n")
    job = task if task.keys() & {"argv", "script"} else {"shell": "true", **task}
    (directory / "w.yaml").write_text(json.dumps({"workflow": "w", "params": {"T": 1.5}, "tasks": {"t": job}}))
    return load_workflow(directory / "w.yaml")


def render_files(workflow: Any) -> dict[str, str]:
    run = KnownRun(workflow, {})
    return run.render(run.templates[0], run.get_first_item(0))["files"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_is_rendered_from_a_text_or_a_template_file(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "a.tmpl").write_text("{{ name }}'s {{ '%.2f' % heat }} {{ outputs }}\r\n", encoding=encoding)
    (tmp_path / "b.tmpl").write_text("a.tmpl")
    templates = {"a": "a.tmpl", "b": "b.tmpl", "c": "{{ params.T }}", "d": "{{ [1, 2] }}"}
    workflow = load(tmp_path, for_each={"table": "s.csv"}, outputs="{{ name }}.txt", templates=templates)
    assert render_files(workflow) == {"a": "a's 5.00 a.txt\n", "b": "a.tmpl", "c": "1.5", "d": "[1, 2]"}


@pytest.mark.parametrize(("task", "message"), [
    ({"templates": {"a": "missing.tmpl"}}, "there is no file 'missing.tmpl'"),
    ({"templates": {"a": "../w.yaml"}}, "outside"),
    ({"templates": {"a": "{{ params.T }}.csv"}}, "looks like the name of a template file"),
    ({"templates": {"a": "{{ params.t }}"}}, "no such parameter"),
    ({"templates": DECK, "files": {"./deck.in": "x"}}, "also in files"),
    ({"templates": DECK, "inputs": "deck.in"}, "also in inputs"),
    ({"templates": DECK, "workdir": "project"}, "set workdir: private"),
    ({"templates": {"a.py": "{{ params.T }}"}}, "would be run as code"),
    ({"templates": {"a.R": "{{ params.T }}"}, "script": "a.R"}, "would be run as code"),
    ({"templates": DECK, "argv": ["sh", "deck.in"]}, "would be run as code"),
    ({"templates": DECK, "before": {"shell": ". ./deck.in"}}, "would be run as code"),
    ({"files": {"a": "{{ params.T }}"}}, "move it to templates"),
    ({"files": {"a": "{{ outputs }}"}, "outputs": "x"}, "move it to templates"),
    ({"files": {"a": "{{ seed }}"}, "for_each": {"matrix": {"seed": [1]}}}, "move it to templates"),
])  # fmt: skip
def test_mistake_is_refused(tmp_path: Path, task: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=message):
        load(tmp_path, **task)


@pytest.mark.parametrize("command", [
    "bash deck.in", "./deck.in", "A=1 exec ./deck.in", "sh -eu < deck.in", "cat deck.in | bash", "source deck.in",
    'eval "$(cat deck.in)"', 'bash -c "$(cat deck.in)"', "bash <(cat deck.in)", "srun -n 2 python3 -u $PWD/deck.in",
    "awk -f deck.in x", "make -f deck.in", "bash -c 'sh deck.in'", "if true; then Rscript deck.in; fi",
    "bash -o errexit deck.in", "python3 -W ignore deck.in", "chmod +x deck.in; timeout 5 ./deck.in",
    "python3 - a < deck.in", "cat deck.in | bash -s a", "cat deck.in | timeout 2 bash", "command . ./deck.in",
])  # fmt: skip
def test_command_that_runs_the_file_is_refused(tmp_path: Path, command: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="would be run as code"):
        load(tmp_path, templates=DECK, shell=command)


@pytest.mark.parametrize("command", [
    "lmp -in deck.in", "sim < deck.in", "python3 sim.py deck.in", "cat deck.in | python3 sim.py",
    "awk '{print}' deck.in", "bash -c 'sim deck.in'", 'eval "$(conda shell.bash hook)"; sim deck.in',
    "sim deck.in --per node",
])  # fmt: skip
def test_command_that_reads_the_file_is_accepted(tmp_path: Path, command: str) -> None:
    assert render_files(load(tmp_path, templates=DECK, shell=command)) == {"deck.in": "T = 1.5"}


def test_column_in_files_is_an_error_unless_the_file_is_literal(tmp_path: Path) -> None:
    table = {"table": "s.csv"}
    [problem] = find_missing_inputs(load(tmp_path, for_each=table, files={"a": "{{ heat }}"}), {})
    assert problem.message.startswith("s.csv:1: heat is a column, but {{ heat }} would stay text in the file a")
    files = {"a": {"literal": "{{ heat }} {{ params.T }}"}, "b": "{{ other }}"}
    workflow = load(tmp_path, for_each=table, files=files)
    assert find_missing_inputs(workflow, {}) == []
    assert render_files(workflow) == {"a": "{{ heat }} {{ params.T }}", "b": "{{ other }}"}


def test_file_without_any_template_reaches_the_worker(tmp_path: Path) -> None:
    [task] = load(tmp_path, templates={"a": "cells 64\n"}).plan({}, run=RunAttributes("run", "me")).tasks
    assert task.spec["files"] == {"a": "cells 64\n"}
