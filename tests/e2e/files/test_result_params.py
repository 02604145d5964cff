"""The summary of a run and `why FILE` name the parameters of results, and say when those are a mixture."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow

WORKFLOW = """
workflow: trial
config: config.yaml
params: {day: mon, samples: [a, b, c], api_token: none, threads: 1}
publish: [last/, notes/, daily/]
tasks:
  simulate:
    for_each: {over: "{{ params.samples }}", as: sample}
    outputs: raw/{{ sample }}.txt
    env: {TOKEN: "{{ params.api_token }}"}
    resources: {cpus: "{{ params.threads }}"}
    shell: seq {{ params.model.steps }} > {{ outputs }}
  last:
    inputs: raw/{{ sample }}.txt
    outputs: last/{{ sample }}.txt
    shell: tail -n 1 {{ inputs }} > {{ outputs }}
  note:
    for_each: [x, y]
    outputs: notes/{{ item }}.txt
    shell: echo {{ params.model.title }} > {{ outputs }}
  daily:
    outputs: daily/{{ params.day }}.txt
    shell: echo {{ params.day }} > {{ outputs }}
"""
MIXTURE = "were made with different parameters"


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """Yield a project after a run with the defaults."""
    (tmp_path / "w.yaml").write_text(WORKFLOW)
    (tmp_path / "config.yaml").write_text("model: {steps: 5, title: one}\n")
    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        assert "Parameters" not in terminal.check_output("run", "w.yaml")
        yield terminal


def test_trial_is_named_until_a_whole_run_replaces_it(terminal: Terminal) -> None:
    lines = (
        "Parameters: model.steps=1 (default: 5)\n"
        "The results in results/ were made with different parameters:\n"
        "  model.steps=1: results/last/a.txt\n"
        "  model.steps=5: 2 files, such as results/last/b.txt\n"
        "To make them uniform: warrener run w.yaml -p model.steps=1, or warrener run w.yaml\n"
    )
    assert lines in terminal.check_output("run", "w.yaml", "-p", "model.steps=1", "last/a.txt")
    why = terminal.check_output("why", "results/last/a.txt")
    assert why.endswith(f"{lines}It is up to date for the parameters of its run.\n")
    other = json.loads(terminal.check_output("why", "results/last/b.txt", "--json"))
    assert other["changed_params"] == []
    assert other["mixture"]["params"] == [
        {
            "name": "model.steps",
            "groups": [
                {"value": "5", "count": 2, "example": "last/b.txt"},
                {"value": "1", "count": 1, "example": "last/a.txt"},
            ],
        }
    ]
    assert MIXTURE not in terminal.check_output("why", "results/notes/x.txt")
    whole = json.loads(terminal.check_output("run", "w.yaml", "-p", "model.steps=1", "--json"))
    assert whole["changed_params"] == [{"name": "model.steps", "value": "1", "default": "5"}]
    assert whole["mixture"] is None


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["-p", "day=tue"], "day=tue (default: mon)"),
        (["-p", "samples=[a]"], 'samples=["a"] (default: ["a","b","c"])'),
        (["-p", "model.steps=1", "notes/x.txt"], "model.steps=1 (default: 5)"),
        (["-p", "api_token=hunter22", "last/a.txt"], "api_token=*** (default: ***)"),
    ],
    ids=["in the path", "only the items", "no influence", "secret"],
)
def test_other_values_are_no_mixture(terminal: Terminal, arguments: list[str], named: str) -> None:
    summary = terminal.check_output("run", "w.yaml", *arguments)
    assert f"Parameters: {named}\n" in summary
    assert MIXTURE not in summary


def test_edit_of_the_config_counts_like_an_option(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "config.yaml").write_text("model: {steps: 2, title: one}\n")
    summary = terminal.check_output("run", "w.yaml", "last/a.txt")
    assert "  model.steps=2: results/last/a.txt\n  model.steps=5: 2 files" in summary
    assert "Parameters: model.steps=5 (default: 2)\n" in terminal.check_output("why", "results/last/b.txt")


def test_results_of_dropped_items_are_a_mixture_until_they_are_deleted(terminal: Terminal, tmp_path: Path) -> None:
    command = ("run", "w.yaml", "-p", "samples=[a, b]", "-p", "model.steps=1")
    assert "  model.steps=5: results/last/c.txt\nSome are left from earlier runs." in terminal.check_output(*command)
    (tmp_path / "results/last/c.txt").unlink()
    assert MIXTURE not in terminal.check_output(*command)


def test_python_workflow_names_its_arguments_but_not_its_encrypted_default(tmp_path: Path) -> None:
    (tmp_path / "f.py").write_text(
        "from warrener import workflow\n@workflow\ndef f(n: int = 3, password: str = 'x'):\n    return n\n"
    )
    assert "Parameters: n=4 (default: 3)\n" in Terminal.create(tmp_path).check_output("run", "f.py", "-p", "n=4")
