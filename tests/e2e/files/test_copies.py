"""A project keeps no needless copy, and a run uses one version of each of its sources."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

SIZE_BYTES = 300_001
COPIES = """\
workflow: copies
publish: [second, third]
tasks:
  first: {inputs: reads, outputs: first, workdir: project, shell: "tr a b < reads > first; echo first >> $LEDGER"}
  second: {inputs: first, outputs: second, shell: "tr b c < first > second; echo second >> $LEDGER"}
  third: {inputs: second, outputs: third, cache: false, shell: "tr c d < second > third"}
"""
VERSIONS = """\
workflow: versions
publish: [both]
tasks:
  first: {inputs: data, outputs: one, workdir: project, shell: python3 show.py data > one}
  between: {inputs: one, outputs: two, cache: false, WORKDIR shell: 'cp one two; cd "$PROJECT"; CHANGE'}
  last: {inputs: [one, two, data], outputs: both, WAIT shell: python3 show.py data | cat two - > both}
"""
TEMPORARY = """\
workflow: temporary
defaults: {workdir: project}
tasks:
  first: {outputs: [large, parts/], temporary: true, shell: "mkdir -p parts; echo a | tee large > parts/a; echo first >> ledger"}
  second: {inputs: [large, parts/], outputs: all, shell: "cat large parts/* > all; echo second >> ledger"}
"""
IRREPRODUCIBLE = """\
workflow: irreproducible
publish: [a, b]
tasks:
  a: {outputs: a, shell: date +%N > a}
  b: {inputs: a, outputs: b, shell: cp a b; echo b >> b}
"""
SCRIPT = "import sys, greeting; print(greeting.TEXT, open(sys.argv[1]).read().strip())"


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


def count_copies(directory: Path) -> int:
    files = [path.lstat() for path in directory.rglob("*")]
    return len({stats.st_ino for stats in files if stats.st_size == SIZE_BYTES})


def test_each_file_is_kept_once_and_is_created_again_when_it_is_lost(tmp_path: Path) -> None:
    ledger = tmp_path / "ledger"
    (project := tmp_path / "project").mkdir()
    terminal = Terminal.create(project, LEDGER=str(ledger), WARRENER_IDLE_TIMEOUT="1m")
    del terminal.environment["WARRENER_STATE"]
    (project / "w.yaml").write_text(COPIES)
    (project / "reads").write_text("a" * SIZE_BYTES)

    def run() -> list[str]:
        ledger.write_text("")
        done = terminal.run("run", "w.yaml")
        assert done.returncode == 0, done.stdout + done.stderr
        assert (project / "results/second").read_text() == "c" * SIZE_BYTES
        return ledger.read_text().split()

    try:
        assert (run(), count_copies(project)) == (["first", "second"], 6)
        shutil.rmtree(project / "results")
        assert run() == []
        preview = terminal.run("clean", "--dry-run")
        assert "a published result that you edit or delete has to be computed again" in preview.stderr
        assert count_copies(project) == 6
        terminal.run("clean", "--yes")
        assert count_copies(project) == 5  # The task `third` is not cached, so nothing could create its result again.
        latest = project / ".warrener/latest"
        assert [(latest / name).read_text()[0] for name in ("first", "second", "third")] == ["b", "c", "d"]
        assert run() == []
        (project / "results/second").write_text("edited")
        (project / "first").rename(project / "moved")
        assert run() == ["first", "second"]
    finally:
        terminal.run("down")


@pytest.mark.parametrize(
    ("change", "workdir", "wait", "expected"),
    [
        ("echo new > data", "", "", "the input data has changed since an earlier task of this run used it"),
        ("echo new > one", "", "", "the input one has changed since a task wrote it"),
        ("echo pass > show.py; rm greeting.py", "", "", "hello old\nhello old\n"),
        ("echo new > data", "workdir: project,", "", "hello old\nhello new\n"),
        ("echo new > data", "", "awaits: [{file: 'file:data', stable: 0s}],", "hello old\nhello new\n"),
    ],
    ids=["data", "output", "code", "own change", "awaited"],
)
def test_run_uses_one_version_of_each_source(  # noqa: PLR0917
    server: Terminal, tmp_path: Path, change: str, workdir: str, wait: str, expected: str
) -> None:
    workflow = VERSIONS.replace("CHANGE", change).replace("WORKDIR", workdir).replace("WAIT", wait)
    files = {"w.yaml": workflow, "data": "old", "show.py": SCRIPT, "greeting.py": "TEXT = 'hello'"}
    for name, text in files.items():
        (tmp_path / name).write_text(text.replace("$PROJECT", os.fspath(tmp_path)))
    done = Terminal(tmp_path, server.environment).run("run", "w.yaml")
    results = "".join(path.read_text() for path in tmp_path.glob("results/*"))
    assert expected in (results or done.stdout)


def test_temporary_output_in_the_project_is_deleted_and_created_again_for_a_reader(
    server: Terminal, tmp_path: Path
) -> None:
    (tmp_path / "w.yaml").write_text(TEMPORARY)
    terminal = Terminal(tmp_path, server.environment)

    def run() -> str:
        terminal.check_output("run", "w.yaml")
        assert (tmp_path / "all").read_text() == "a\na\n"
        assert [*tmp_path.glob("large"), *tmp_path.glob("parts/*")] == []
        return " ".join((tmp_path / "ledger").read_text().split())

    assert run() == run() == "first second"
    (tmp_path / "all").unlink()
    assert run() == "first second first second"


@pytest.mark.slow
def test_next_run_takes_a_result_that_has_come_out_differently(tmp_path: Path) -> None:
    (tmp_path / "w.yaml").write_text(IRREPRODUCIBLE)
    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        terminal.check_output("run", "w.yaml")
        terminal.check_output("clean", "--yes")
        shutil.rmtree(tmp_path / "results")
        assert "came out differently" in terminal.run("run", "w.yaml").stdout
        terminal.check_output("run", "w.yaml")
    assert (tmp_path / "results/b").read_text() == (tmp_path / "results/a").read_text() + "b\n"
