"""A project that an ordinary user runs from several terminals, and that colleagues read."""

from __future__ import annotations

import os
import stat
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.account import UnixAccount, get_ordinary_account
from tests.support.servers.process import ServerError
from tests.support.waiting import wait_until_sync

pytestmark = pytest.mark.slow

LAB = 54320
COLLEAGUE = 54321
WAITING = """\
workflow: waiting
tasks:
  wait: {workdir: project, shell: 'touch started; until [ -e go ]; do sleep 0.05; done'}
"""
SETTINGS = """\
workflow: settings
publish: {to: out/deep, files: [made/, copied/data.txt]}
tasks:
  report:
    outputs: [made/sub/settings.txt]
    shell: echo $(umask) $(ulimit -Sn) $(ulimit -Ss) $(nice) $(nproc) > {{ outputs }}
  fetch:
    stage: [{from: "file:data.txt", to: copied/data.txt}]
  export:
    needs: [report]
    stage: [{from: made/sub/settings.txt, to: "file:exported/settings.txt"}]
"""
CALLS = """\
import os
from warrener import task, workflow

@task
def in_job():
    return f"{os.umask(0):o} {os.nice(0)}"

@task(worker="calls")
def on_worker():
    return f"{os.umask(0):o} {os.nice(0)}"

@workflow
def main():
    return f"{os.umask(0):o}, {in_job()}, {on_worker()}"
"""
SAMPLES = """\
workflow: samples
params: {cohort: {default: mouse}}
publish: {to: "results/{{ params.cohort }}", files: [total.txt]}
tasks:
  align:
    for_each: [a, b]
    inputs: ["{{ item }}.fq"]
    outputs: ["bam/{{ item }}.bam"]
    shell: echo {{ params.cohort }} | cat - {{ inputs }} > {{ outputs }}
  total: {inputs: ["bam/*.bam"], outputs: [total.txt], shell: "cat {{ inputs }} > total.txt"}
  key: {outputs: [key.pem], shell: "echo secret > key.pem; chmod 600 key.pem"}
"""


@dataclass
class Project:
    """A directory of the test account, which is also in the group `LAB`."""

    account: UnixAccount
    path: Path

    def start(self, script: str, group: int | None = None) -> subprocess.Popen[str]:
        """Start a shell script in which `warrener` is a command, with the account's own group or another."""
        ids = (f"--reuid={self.account.uid}", f"--regid={group or self.account.gid}", f"--groups={LAB}")
        env = {name: value for name, value in os.environ.items() if not name.startswith(("WARRENER_", "XDG_"))}
        env |= {"HOME": str(self.path.parent), "WARRENER_LOAD_THROTTLE": "false", "WARRENER_IDLE_TIMEOUT": "0"}
        env |= {"PATH": f"{self.path.parent}/bin:{os.defpath}"}
        return subprocess.Popen(
            ["setpriv", *ids, "bash", "-ec", script], cwd=self.path, env=env, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    def run(self, script: str, group: int | None = None) -> str:
        process = self.start(script, group)
        output = process.communicate(timeout=200)[0]
        assert process.returncode == 0, output
        return output

    def find_as_colleague(self, *arguments: str) -> list[str]:
        command = ["setpriv", f"--reuid={COLLEAGUE}", f"--regid={COLLEAGUE}", f"--groups={LAB}", "find", *arguments]
        found = subprocess.run(command, cwd=self.path, capture_output=True, text=True, check=False)
        return sorted(found.stdout.split())

    def list_latest(self) -> list[str]:
        """Return the files in the newest run directory that a colleague can read."""
        return self.find_as_colleague(".warrener/latest/", "-xtype", "f", "-readable", "-printf", "%P\n")

    def describe(self, name: str) -> tuple[str, int]:
        status = (self.path / name).stat()
        return f"{stat.S_IMODE(status.st_mode):o}", status.st_gid


@pytest.fixture
def project() -> Iterator[Project]:
    try:
        account = get_ordinary_account()
    except ServerError as error:
        pytest.skip(str(error))
    home = account.make_directory()
    (home / "bin").mkdir()
    (home / "bin/warrener").write_text(f'#!/bin/sh\nexec {account.python} -m warrener_services.cli "$@"\n')
    (home / "bin/warrener").chmod(0o755)
    project = Project(account, home / "project")
    project.path.mkdir()
    os.chown(project.path, account.uid, LAB)
    files = {"waiting.yaml": WAITING, "settings.yaml": SETTINGS, "calls.py": CALLS, "samples.yaml": SAMPLES}
    for name, text in (files | {"data.txt": "data\n", "a.fq": "a\n", "b.fq": "b\n"}).items():
        (project.path / name).write_text(text)
        (project.path / name).chmod(0o666)
    yield project
    project.run("warrener down || true")


def test_each_terminal_gives_its_own_settings_to_its_run_on_a_busy_server(project: Project) -> None:
    own = project.account.gid
    first = project.start("umask 027; warrener run waiting.yaml")
    try:
        wait_until_sync((project.path / "started").exists, timeout_s=100)
        limited = f"ulimit -Sn 300; ulimit -Ss 4096; taskset -c {min(os.sched_getaffinity(0))} nice -n 40"
        output = project.run(f"umask 007; {limited} warrener run settings.yaml", LAB)
        assert (project.path / "out/deep/made/sub/settings.txt").read_text() == "0007 300 4096 19 1\n"
        assert "this job has the server's group" in output
        for name in ("out", "out/deep", "out/deep/made", "out/deep/made/sub", "exported"):
            assert (name, project.describe(name)) == (name, ("770", LAB))
        for name in ("out/deep/made/sub/settings.txt", "out/deep/copied/data.txt", "exported/settings.txt"):
            assert (name, project.describe(name)) == (name, ("660", LAB))
        assert project.list_latest() == ["copied/data.txt", "made/sub/settings.txt"]

        project.run("rm -r out; umask 077; warrener run settings.yaml")
        assert project.describe("out") == ("700", own)
        assert project.describe("out/deep/made/sub/settings.txt") == ("600", own)  # It comes from the cache.
        assert project.list_latest() == []

        assert "2, 2 19, 2 19" in project.run("umask 002; nice -n 40 warrener run calls.py")
        assert project.find_as_colleague(".warrener", "!", "-type", "l", "-writable") == []
        outside_runs = (".warrener", "-path", "*/runs/*", "-prune", "-o", "!", "-type", "l", "-readable", "-print")
        shared = [".warrener", ".warrener/.gitignore", ".warrener/site", ".warrener/site/runs"]
        assert project.find_as_colleague(*outside_runs) == shared
    finally:
        (project.path / "go").touch()
        first.communicate(timeout=100)


def test_current_files_stay_readable_after_requests_for_single_files_and_a_cleanup(project: Project) -> None:
    project.path.chmod(0o2770)
    project.run("umask 007; warrener run samples.yaml -p cohort=human; warrener run samples.yaml")
    assert project.list_latest() == ["bam/a.bam", "bam/b.bam", "total.txt"]
    assert project.find_as_colleague(".warrener", "!", "-type", "l", "-writable") == []

    project.run("umask 007; warrener run samples.yaml bam/a.bam")
    assert project.list_latest() == ["bam/a.bam", "bam/b.bam", "total.txt"]
    project.run("umask 007; echo new > b.fq; warrener run samples.yaml bam/b.bam")
    assert project.list_latest() == ["bam/a.bam", "bam/b.bam"]
    assert (project.path / ".warrener/latest/bam/b.bam").read_text() == "mouse\nnew\n"

    project.run("umask 007; echo b > b.fq; warrener clean --yes")
    assert project.list_latest() == ["bam/a.bam", "bam/b.bam"]
    assert ": 0 ran" in project.run("umask 007; warrener run samples.yaml -p cohort=human")
