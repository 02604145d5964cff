"""Workflows that compile a program, and then run it."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.skipif(not (shutil.which("cc") and shutil.which("make")), reason="needs cc and make")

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
