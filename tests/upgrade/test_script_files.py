"""A file that only this version finds in a script does not make a rerun repeat the uncached job of an older run."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

WORKFLOW = """
workflow: w
tasks:
  book: {script: book.py}
  send: {needs: [book], shell: exit 1}
"""


@pytest.mark.slow
@pytest.mark.parametrize(("is_old", "ledger"), [(True, "x"), (False, "xxx")])
def test_named_file_is_a_change_only_for_a_new_run(tmp_path: Path, is_old: bool, ledger: str) -> None:
    (project := tmp_path / "project").mkdir()
    terminal = Terminal.create(project)
    (project / "w.yaml").write_text(WORKFLOW)
    (project / "book.py").write_text(f"name = 'settings.json'\nopen('{tmp_path}/ledger', 'a').write('x')")
    assert terminal.run("run", "w.yaml").returncode == 1
    terminal.check_output("down")
    with closing(sqlite3.connect(project / "state/warrener.db")) as database, database:
        database.execute("UPDATE runs SET lacks_script_files = ?", [is_old])  # As the migration does.
    for text in ("1", "2"):
        (project / "settings.json").write_text(text)
        assert terminal.run("rerun", "last", "--watch").returncode == 1
    terminal.check_output("down")
    assert (tmp_path / "ledger").read_text() == ledger
