"""Workflows that compile a program, and then run it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (shutil.which("cc") and shutil.which("make")), reason="needs cc and make"),
]

SOURCES = {
    "src/model.c": "int f(void) { return VALUE; }\n",
    "src/main.c": '#include <stdio.h>\nint f(void);\nint main(void) { printf("%d\\n", f()); }\n',
    "src/Makefile": "sim: main.o model.o\n\t$(CC) -o $@ $^\n",
}
SHARED_LIBRARY_WORKFLOW = """
workflow: shared-library
tasks:
  compile:
    inputs: src/
    outputs: build/
    shell: |
      mkdir -p build
      cc -DVALUE=42 -shared -fPIC -o build/libmodel.so src/model.c
      cc -o build/sim src/main.c -Lbuild -lmodel -Wl,-rpath,"$PWD/build"
  simulate: {inputs: build/, outputs: out.txt, shell: build/sim > out.txt}
"""


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    (tmp_path / "src").mkdir()
    for name, text in SOURCES.items():
        (tmp_path / name).write_text(text)
    return replace(shared_server, directory=tmp_path)


def test_failure_names_the_program_with_a_deleted_path_and_its_cached_task(terminal: Terminal) -> None:
    (terminal.directory / "w.yaml").write_text(SHARED_LIBRARY_WORKFLOW)
    terminal.check_output("run", "w.yaml", "compile")
    output = terminal.run("run", "w.yaml").stdout
    assert "0 ran, 1 cached, 1 failed" in output
    assert "the input build/sim has a path in the private directory of an earlier job" in output
    assert "; task compile made that file" in output


def build_by_hand(terminal: Terminal, *arguments: str) -> None:
    subprocess.run(["make", "-s", "-C", "src", "CFLAGS=-DVALUE=1 -MMD", *arguments], cwd=terminal.directory, check=True)


def write_workflow(terminal: Terminal, **fields: object) -> None:
    """Write a workflow that builds a program which prints 42, and runs it."""
    build = {"inputs": "src/", "outputs": "src/sim", "shell": "make -C src CFLAGS=-DVALUE=42", **fields}
    simulate = {"needs": ["build"], "inputs": "src/sim", "outputs": "out.txt", "shell": "src/sim > out.txt"}
    name = terminal.directory.name.replace("_", "-").strip("-")
    workflow = {"workflow": name, "publish": ["out.txt"], "tasks": {"build": build, "simulate": simulate}}
    (terminal.directory / "w.yaml").write_text(json.dumps(workflow))


@pytest.mark.parametrize("fields", [{}, {"input_mode": "symlink"}, {"outputs": []}, {"outputs": "src/"}], ids=str)
def test_make_does_not_reuse_a_build_by_hand(terminal: Terminal, fields: dict[str, object]) -> None:
    build_by_hand(terminal)
    write_workflow(terminal, **fields)
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out.txt").read_text() == "42\n"
    assert subprocess.check_output(terminal.directory / "src/sim") == b"1\n"


def test_source_may_be_newer_than_a_build_by_hand(terminal: Terminal) -> None:
    build_by_hand(terminal)
    (terminal.directory / "src/model.c").write_text("int f(void) { return VALUE + 1; }\n")
    os.utime(terminal.directory / "src/model.o", (1e9, 1e9))
    write_workflow(terminal)
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out.txt").read_text() == "43\n"


def test_program_without_object_files_is_built_again(terminal: Terminal) -> None:
    (terminal.directory / "src/Makefile").write_text("sim: main.c model.c\n\t$(CC) $(CFLAGS) -o $@ $^\n")
    build_by_hand(terminal)
    write_workflow(terminal)
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out.txt").read_text() == "42\n"


def test_object_file_without_a_source_is_used(terminal: Terminal) -> None:
    build_by_hand(terminal, "model.o")
    (terminal.directory / "src/model.c").unlink()
    write_workflow(terminal)
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out.txt").read_text() == "1\n"


def test_make_may_not_edit_a_source(terminal: Terminal) -> None:
    (terminal.directory / "src/channel.mod").write_text("NEURON { SUFFIX channel }\n")
    write_workflow(terminal, shell="make -C src CFLAGS=-DVALUE=42; echo >> src/channel.mod")
    assert "the input src/channel.mod was modified" in terminal.run("run", "w.yaml").stdout


def test_make_in_the_project_stops_at_old_object_files(terminal: Terminal) -> None:
    build_by_hand(terminal)
    write_workflow(terminal, workdir="project", old_outputs="replace")
    output = terminal.run("run", "w.yaml").stdout
    assert "the job's inputs include src/main.o, src/model.o, which `make` may reuse from an earlier build" in output


def test_make_works_in_the_project_with_only_the_sources_as_inputs(terminal: Terminal) -> None:
    build_by_hand(terminal)
    shell = "make -B -C src CFLAGS=-DVALUE=42"
    write_workflow(terminal, workdir="project", old_outputs="replace", inputs=["src/*.c", "src/Makefile"], shell=shell)
    terminal.check_output("run", "w.yaml")
    assert (terminal.directory / "results/out.txt").read_text() == "42\n"
