"""Real programs under real `strace`: which of the paths that they use are reported as undeclared inputs."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from warrener.core.errors import TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.files.workspace import Workspace, WorkspacePlan, get_job_dir, open_store
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, RunId
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.files.input_check import InputChecker, InputReport, TracedJob
from warrener_services.job_submission.inputs.strace import find_strace, parse_trace

pytestmark = pytest.mark.strace

FILES = [
    "project/conf.ini", "project/data/a.csv", "project/data/b.csv", "project/src/lib.py", "project/src/README",
    "project/env/pyvenv.cfg", "project/env/table", "project/results/old", "ref/genes", 'ref/é") = 3 <a>,\n{{\udcff',
    "ref/tool", ".config/rc", "jdk/bin/java", "jdk/lib/modules", *(f"many/{n}.txt" for n in range(6)),
]  # fmt: skip


@pytest.fixture
def top(tmp_path: Path) -> Path:
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("#!/bin/sh\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "project/linked").symlink_to("../ref")
    return tmp_path


def check(top: Path, script: str, inputs: list[str]) -> InputReport:
    """Run a script, of which Warrener knows no word, in a private directory."""
    site, ref = SiteLayout("here", top / "project/.warrener"), AttemptRef(RunId("0" * 16), 0, 1)
    spec = JobSpec(shell="true", inputs=inputs, directory=str(top / "project"), results_dir="results")
    reader = SourceReader(LocalAccess(trusts_workflows=True), open_store(site, "p").digests)
    found = InputResolver(spec, FileView(), reader).resolve()
    entries, directory = (
        [*found.entries, *reader.list_absolute(found.absolute, "")],
        get_job_dir(site, ref, spec.inputs),
    )
    Workspace(site, ref, "p").fill(WorkspacePlan(entries))
    job = TracedJob(spec, directory, top / "project", entries, FileView(), time.time_ns(), [site.root])
    env = {"PATH": os.environ["PATH"], "T": str(top), "PY": f"{sys.executable} -S"}
    command = [*find_strace(None), "-o", top / ".trace", "bash", "-c", script]
    subprocess.run(command, cwd=directory, env=env, capture_output=True, check=False)
    return InputChecker(job).check({*parse_trace((top / ".trace").read_text().splitlines(), str(directory))})


@pytest.mark.sampled
@pytest.mark.parametrize(("script", "expected"), [
    ("test -e conf.ini; test -e absent", ["conf.ini"]),
    ("$PY -c 'import sqlite3; sqlite3.connect(\"conf.ini\")'", ["conf.ini"]),
    ("cat data/*.csv", ["data/"]),
    ("cat ../ref/genes", ["../ref/genes"]),
    ("mkdir x; (cd /); cd x; test -r ../conf.ini", ["conf.ini"]),
    ("cd $T/ref; for n in 1 2 3; do ./tool & done; wait", ["$T/ref/tool"]),
    ("cat $T/project/linked/genes", ["linked/genes"]),
    ("cat $T/project/linked/../ref/genes", ["$T/ref/genes"]),
    ("ln -s $T/ref x; cat x/genes; rm x", ["$T/ref/genes"]),
    ("grep -r x $T/ref", ["$T/ref/"]),
    ("ls $T/project/data", ["data/"]),
    ("cat $T/many/{0..5}.txt", ["$T/many/*.txt"]),
    ("cat <> $T/ref/genes", ["$T/ref/genes"]),
    (r"""cat $T/ref/$'é") = 3 <a>,\n{{\xff'""", ['$T/ref/é") = 3 <a>,*']),
    ("PYTHONPATH=$T/project/src $PY -c 'import lib'", ["src/lib.py"]),
    ("$PY -c \"import os; os.open('genes', 0, dir_fd=os.open('$T/ref', os.O_PATH))\"", ["$T/ref/genes"]),
])  # fmt: skip
def test_undeclared_input_is_reported_with_entries_that_fix_it(top: Path, script: str, expected: list[str]) -> None:
    entries = [entry.replace("$T", str(top)) for entry in expected]
    assert [check(top, script, []).list_entries() for _ in range(2)] == [entries] * 2  # Python then has bytecode.
    assert check(top, script, entries) == ([], [], [])


@pytest.mark.slow
def test_software_and_the_jobs_own_files_are_not_reported(top: Path) -> None:
    subprocess.run(
        ["bash", "-c", "git init -q; git add data; touch -d yesterday data/*"], cwd=top / "project", check=True
    )
    script = """
        cat $T/.config/rc $T/jdk/lib/modules $T/project/env/table /etc/passwd results/old
        seq 20000 | sort -S 64k -T $T/ref; cp -p /etc/passwd $T/copy; cat $T/copy
        test -d data || mkdir data; test -e conf.ini || touch conf.ini; git status
        $PY -c 'import importlib.metadata as m; m.entry_points()'
    """
    assert check(top, script, []) == ([], [], [])


@pytest.mark.parametrize(("script", "inputs", "partial"), [
    ("cat data/*", ["data/a.csv"], ["data/"]), ("cat data/a*", ["data/a*"], []), ("cat *.ini", [], ["./"]),
    ("mkdir -p data; cat data/*", [], ["data/"]),
])  # fmt: skip
def test_listing_that_may_lack_files_is_a_warning(
    top: Path, script: str, inputs: list[str], partial: list[str]
) -> None:
    assert check(top, script, inputs) == ([], [], partial)


def test_missing_or_forbidden_strace_is_explained(tmp_path: Path) -> None:
    with pytest.raises(TaskFailedError, match="apt install strace"):
        find_strace(str(tmp_path))
    real = find_strace(None)[0]  # The kernel refuses a second tracer.
    (tmp_path / "strace").write_text(f'#!/bin/sh\nexec {real} -f -o /dev/null {real} "$@"\n')
    (tmp_path / "strace").chmod(0o755)
    with pytest.raises(TaskFailedError, match=r"Operation not permitted.*SYS_PTRACE"):
        find_strace(str(tmp_path))
