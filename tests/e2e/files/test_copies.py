"""A project keeps no needless copy, and a run uses one version of each of its sources."""

from __future__ import annotations

import os
import shutil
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
  first:
    outputs: [large, parts/]
    temporary: true
    shell: mkdir -p parts; echo a | tee large > parts/a; echo first >> ledger
  second: {inputs: [large, parts/], outputs: all, shell: "cat large parts/* > all; echo second >> ledger"}
"""
IRREPRODUCIBLE = """\
workflow: irreproducible
publish: [a, b]
tasks:
  a: {outputs: a, shell: date +%N > a}
  b: {inputs: a, outputs: b, shell: cp a b; echo b >> b}
"""
GATHER = """\
workflow: gather
defaults: {workdir: project, old_outputs: keep}
publish: {to: ., files: [all]}
tasks:
  part: {for_each: [a], outputs: "parts/{{ item }}", shell: "echo {{ item }} > {{ outputs }}"}
  all: {inputs: "parts/*", outputs: all, shell: "cat {{ inputs }} > all"}
"""
MAKE = "outputs: made/, shell: mkdir -p made; echo a | tee made/a made/b"
IN_PROJECT = f"workdir: project, {MAKE}"
SCRIPT = "import sys, greeting; print(greeting.TEXT, open(sys.argv[1]).read().strip())"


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
        ("echo new > one", "", "", "one has changed since a task wrote it"),
        ("echo pass > show.py; rm greeting.py", "", "", "hello old\nhello old\n"),
        ("echo new > data", "workdir: project,", "", "hello old\nhello new\n"),
        ("echo new > data", "", "awaits: [{file: 'file:data', stable: 0s}],", "hello old\nhello new\n"),
    ],
    ids=["data", "output", "code", "own change", "awaited"],
)
def test_run_uses_one_version_of_each_source(  # noqa: PLR0917
    shared_server: Terminal, tmp_path: Path, change: str, workdir: str, wait: str, expected: str
) -> None:
    workflow = VERSIONS.replace("CHANGE", change).replace("WORKDIR", workdir).replace("WAIT", wait)
    files = {"w.yaml": workflow, "data": "old", "show.py": SCRIPT, "greeting.py": "TEXT = 'hello'"}
    for name, text in files.items():
        (tmp_path / name).write_text(text.replace("$PROJECT", os.fspath(tmp_path)))
    done = Terminal(tmp_path, shared_server.environment).run("run", "w.yaml")
    results = "".join(path.read_text() for path in tmp_path.glob("results/*"))
    assert expected in (results or done.stdout)


def test_temporary_output_in_the_project_is_deleted_and_created_again_for_a_reader(
    shared_server: Terminal, tmp_path: Path
) -> None:
    (tmp_path / "w.yaml").write_text(TEMPORARY)
    terminal = Terminal(tmp_path, shared_server.environment)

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


@pytest.mark.parametrize(
    ("first", "change", "last", "expected"),
    [
        (IN_PROJECT, "rm made/a", "inputs: [made/], shell: 'true'", "made/a has changed since a task wrote it"),
        (IN_PROJECT, "echo b > made/a", "shell: 'true'", "made/a has changed since a task wrote it"),
        (IN_PROJECT, "true", "inputs: data/a, workdir: project, shell: echo >> data/a", "data/a was modified while"),
        ("inputs: data/, " + MAKE, "touch data/b", "inputs: data/, shell: 'true'", "the input data has changed since"),
    ],
    ids=["deleted", "published", "edited by the job", "added"],
)
def test_change_in_the_project_fails_the_run_and_is_named(  # noqa: PLR0917
    shared_server: Terminal, tmp_path: Path, first: str, change: str, last: str, expected: str
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a").touch()
    (tmp_path / "w.yaml").write_text(f"""
        workflow: changes
        publish: [made/, done]
        tasks:
          first: {{{first}, cache: false}}
          between: {{needs: [first], outputs: between, shell: 'touch between; cd "{tmp_path}"; {change}'}}
          last: {{needs: [between], {last}}}
          done: {{needs: [last], outputs: done, shell: touch done}}
    """)
    done = Terminal(tmp_path, shared_server.environment).run("run", "w.yaml")
    assert (done.returncode, expected in done.stdout) == (1, True), done.stdout + done.stderr


def test_job_in_the_project_names_stale_matches_and_saves_an_edited_result(
    shared_server: Terminal, tmp_path: Path
) -> None:
    (tmp_path / "w.yaml").write_text(GATHER)
    (tmp_path / "parts").mkdir()
    (tmp_path / "parts/stale").write_text("stale\n")
    terminal = Terminal(tmp_path, shared_server.environment)
    assert "its inputs also match parts/stale" in terminal.check_output("run", "w.yaml")
    (tmp_path / "parts/stale").unlink()
    terminal.check_output("run", "w.yaml")
    assert (tmp_path / "all").read_text() == "a\n"
    (tmp_path / "all").write_text("edited")
    terminal.check_output("run", "w.yaml")
    assert [path.read_text() for path in tmp_path.glob(".warrener/backups/*/all~")] == ["edited"]
