"""Accents work everywhere in an ASCII locale, even if Python's UTF-8 mode has been turned off."""

from __future__ import annotations

from pathlib import Path

from tests.support.terminal import Terminal

ASCII_LOCALE = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
WORKFLOW = """
workflow: w
params: {who: nobody}
publish: [oüt]
tasks:
  greet:
    for_each: "dé/{name}.txt"
    env: {OWN: ñ}
    inputs: "dé/{{ name }}.txt"
    outputs: "oüt/{{ name }}.txt"
    shell: echo é $OWN $INHERITED {{ params.who }} {{ inputs }} $PYTHONUTF8 > {{ outputs }}
"""
FUNCTIONS = """
from pathlib import Path
from warrener import task, workflow

@task
def greet(who: str) -> None:
    print("é", who)
    Path(who).write_text("ß")

@workflow
def main(who: str) -> None:
    greet(who)
"""


def test_accents_in_commands_variables_names_parameters_and_output(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path, **ASCII_LOCALE, INHERITED="å")
    (tmp_path / "dé").mkdir()
    (tmp_path / "dé/ü.txt").touch()
    (tmp_path / "wé.yaml").write_text(WORKFLOW)
    (tmp_path / "functions.py").write_text(FUNCTIONS)
    with terminal.run_up():
        done = terminal.run("run", "wé.yaml", "-p", "who=Zoë")
        terminal.check_output("run", "functions.py", "-p", "who=Zoë")
    assert "results/oüt/ü.txt" in done.stdout + done.stderr
    assert (tmp_path / "results/oüt/ü.txt").read_text() == "é ñ å Zoë dé/ü.txt 0\n"
    assert (tmp_path / "Zoë").read_text() == "ß"
