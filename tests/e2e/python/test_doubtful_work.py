"""A rerun neither repeats nor keeps uncached work unasked, after a change that may or may not concern it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from textwrap import indent

import pytest

from tests.support.terminal import Terminal

FLOW = """\
import glob, os, sqlite3, subprocess
from pathlib import Path
from warrener import task, workflow

def log(text):
    descriptor = os.open(b"../ledger", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(descriptor, f"{{text}} ".encode())

@task({options})
def pay(name="token", project="{project}"):
    log({read})

@task
def ship():
    log("shipped")

@task
def confirm():
    assert os.path.exists(b"../ready")

@workflow
def main():
{body}
"""
READS = {
    "open": 'open("keys/token.txt").read()',
    "program": 'subprocess.getoutput("cat keys/token.txt")',
    "outside": 'open(os.environ["TOKEN_FILE"]).read()',
    "computed": 'subprocess.getoutput(f"cat keys/{name[:5]}.txt")',
}
KEEP = ("--choose", "keep-work")
REPEAT = ("--choose", "repeat-work")


class Project:
    def __init__(self, server: Terminal, root: Path) -> None:
        self.root = root
        self.directory = root / "project"
        self.tokens = [self.directory / "keys/token.txt", root / "outside.txt"]
        self.tokens[0].parent.mkdir(parents=True)
        self.terminal = Terminal(self.directory, server.environment | {"TOKEN_FILE": str(self.tokens[1])})
        self.renew("old")

    def renew(self, text: str) -> None:
        for path in self.tokens:
            path.write_text(text)

    def fail(self, read: str, options: str = "", body: str = "pay()\nconfirm()") -> None:
        # The tests share a server, so the project's name keeps their cached results apart.
        flow = FLOW.format(project=self.root.name, read=read, options=options, body=indent(body, "    "))
        (self.directory / "flow.py").write_text(flow)
        assert self.terminal.run("run", "flow.py").returncode == 1
        (self.root / "ready").touch()

    def ask(self, *options: str) -> str:
        done = self.terminal.run("rerun", "last", "--watch", *options)
        assert done.returncode != 0
        return done.stdout + done.stderr

    def rerun(self, *options: str) -> str:
        self.terminal.check_output("rerun", "last", "--watch", *options)
        return (self.root / "ledger").read_text().strip()


@pytest.fixture
def project(shared_server: Terminal, tmp_path: Path) -> Project:
    return Project(shared_server, tmp_path)


@pytest.mark.parametrize(
    ("read", "choice", "ledger"),
    [
        ("outside", KEEP, "old"),
        *(pytest.param(read, REPEAT, "old new", marks=pytest.mark.slow) for read in READS),
        *(pytest.param(read, KEEP, "old", marks=pytest.mark.slow) for read in ("open", "program", "computed")),
    ],
)
def test_renewed_token_repeats_no_payment_unasked(project, read, choice, ledger):
    project.fail(READS[read])
    project.renew("new")
    assert ".txt changed since pay finished" in project.ask()
    assert project.rerun(*choice) == ledger


@pytest.mark.slow
@pytest.mark.parametrize("read", READS)
def test_rerun_does_not_ask_if_nothing_has_changed(project, read):
    project.fail(READS[read])
    assert project.rerun() == "old"


@pytest.mark.slow
@pytest.mark.parametrize("options", ["inputs='keys/token.txt'", "cache=True"])
@pytest.mark.parametrize("read", ["open", "program"])
def test_declared_or_cached_work_is_repeated_without_a_question(project, read, options):
    project.fail(READS[read], options)
    project.renew("new")
    assert project.rerun() == "old new"


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "ledger"), [(KEEP, "old stop stop"), (REPEAT, "old stop stop new")])
def test_change_that_shows_only_in_the_linked_run_cancels_it(project, choice, ledger):
    body = """\
Path("keys/token.txt").write_text("new" if os.path.exists(b"../ready") else "old")
try:
    pay()
except Exception:
    log("caught")
except BaseException:
    log("stop")
    raise
if not os.path.exists(b"../ready"):
    log("stop")
confirm()"""
    project.fail(READS["program"], body=body)
    assert "keys/token.txt changed since pay finished" in project.ask()
    assert "--choose keep-work" in project.ask()
    assert project.rerun(*choice) == ledger


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "ledger"), [(KEEP, "old shipped"), (REPEAT, "old shipped new shipped")])
def test_change_to_a_cached_call_repeats_no_later_work_unasked(project, choice, ledger):
    project.fail(READS["program"], "cache=True", "pay()\nship()\nconfirm()")
    project.renew("new")
    assert "keys/token.txt changed since pay finished" in project.ask()
    assert project.rerun(*choice) == ledger


@pytest.mark.slow
def test_rerun_from_a_later_task_asks_about_a_cached_call(project):
    project.fail(READS["open"], "cache=True", "pay()\nship()\nconfirm()")
    (project.root / "ready").rename(project.root / "later")
    assert "AssertionError" in project.ask()
    (project.root / "ready").touch()
    project.renew("new")
    assert "token.txt changed since pay finished; to repeat" in project.ask("--from", "confirm")
    assert project.rerun("--from", "confirm", *KEEP) == "old shipped"


@pytest.mark.slow
def test_call_on_a_worker_needs_a_choice_too(project):
    project.fail(READS["outside"], "worker='payments'")
    project.renew("new")
    assert "outside.txt changed since pay finished" in project.ask()
    assert project.rerun(*REPEAT) == "old new"


@pytest.mark.slow
def test_rerun_from_another_task_asks_too(project):
    project.fail(READS["open"])
    project.renew("new")
    assert "keys/token.txt changed since pay finished" in project.ask("--from", "confirm")
    assert project.rerun(*KEEP) == "old"


@pytest.mark.slow
def test_file_among_many_that_a_call_has_opened_is_noticed(project):
    for n in range(1_000):
        (project.directory / f"keys/a-file-with-a-long-name-{n}").touch()
    project.fail('"".join(open(f"keys/a-file-with-a-long-name-{n}").read() for n in range(1000)) + "old"')
    (project.directory / "keys/a-file-with-a-long-name-999").write_text("new")
    assert "name-999 changed since pay finished" in project.ask()


@pytest.mark.slow
def test_cached_call_follows_a_file_outside_the_project(project):
    project.fail(READS["outside"], "cache=True")
    for text in ("old", "old", "new", "new"):
        project.renew(text)
        project.terminal.check_output("run", "flow.py")
    assert (project.root / "ledger").read_text() == "old old new "


@pytest.mark.slow
def test_program_may_overwrite_what_its_task_has_created(project):
    read = 'subprocess.getoutput("sort -o sorted.txt keys/token.txt; cat sorted.txt")'
    project.fail(read, "cache=True")
    project.renew("new")
    flow = project.directory / "flow.py"
    flow.write_text(flow.read_text().replace("sort -o", "sort -u -o"))
    outputs = [project.terminal.check_output("run", "flow.py") for _ in range(3)]
    assert ["warning" in output for output in outputs] == [False] * 3
    assert "pay cached" in outputs[-1]


@pytest.mark.slow
def test_cached_call_that_restores_its_file_repeats_no_later_work(project):
    project.fail('Path("out.txt").write_text("x") and "made"', "cache=True", "pay()\nship()\nconfirm()")
    (project.directory / "out.txt").unlink()
    assert project.rerun() == "made shipped made"


@pytest.mark.slow
def test_call_that_reads_what_its_program_has_written_is_cached(project):
    project.fail('subprocess.call(["sort", "-o", "s.txt", "keys/token.txt"]) or open("s.txt").read(3)', "cache=True")
    for text in ("old", "new", "new"):
        project.renew(text)
        assert "warning" not in project.terminal.check_output("run", "flow.py")
    assert (project.root / "ledger").read_text() == "old new "


def install(directory: Path, version: str) -> None:
    (site,) = directory.glob(".venv/lib/*/site-packages")
    for old in site.glob("receipts-*"):
        os.rename(old, site / f"receipts-{version}.dist-info")  # noqa: PTH104
    (info := site / f"receipts-{version}.dist-info").mkdir(exist_ok=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: receipts\nVersion: {version}\n")


@pytest.mark.parametrize(
    ("options", "choice", "ledger"),
    [
        ("", KEEP, "paid"),
        pytest.param("", REPEAT, "paid paid", marks=pytest.mark.slow),
        pytest.param("cache=True", (), "paid paid", marks=pytest.mark.slow),
    ],
)
def test_upgrade_repeats_no_uncached_work_unasked(project, options, choice, ledger):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", project.directory / ".venv"], check=True)
    (project.directory / "warrener.toml").touch()
    project.terminal.environment.update(VIRTUAL_ENV="", CONDA_PREFIX="")
    install(project.directory, "1.0")
    project.fail('"paid"', options)
    install(project.directory, "1.1")
    if choice:
        assert "the package receipts changed from 1.0 to 1.1 since pay finished" in project.ask()
    assert project.rerun(*choice) == ledger
