"""Nothing that a job writes or reads without declaring it goes unnoticed, and a failed attempt's files are kept."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.integration.test_function_jobs import remote_worker  # noqa: F401 - a fixture
from tests.support.job_executor_harness import JobExecutorHarness
from warrener.core.errors import FailureCause
from warrener.core.shell_and_paths import CACHED_ENV_VAR
from warrener.fs.code_package import CodePackage, build_package_from_files
from warrener.messages.dispatches import CachedJobOptions
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.command_words import list_stderr_targets

SOURCE = """\
import glob, os, sqlite3
from pathlib import Path

def evaluate(code, path: Path = None):
    return eval(code)
"""
PACKAGE = CodePackage(build_package_from_files({"etl.py": SOURCE.encode(), ".origins.json": b'{"etl.py": "etl.py"}'}))


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (directory := tmp_path / "project").mkdir()
    for name in ("products.csv", "genome.fa", "genome.fa.fai", "tool.log"):
        (directory / name).write_text("old")
    (directory / "warehouse.db").touch()
    return directory


@pytest.fixture
def worker(tmp_path: Path) -> JobExecutorHarness:
    return JobExecutorHarness(tmp_path)


def make_call(
    worker: JobExecutorHarness, project: Path, code: str, *, is_cached: bool = False, path: Any = None, **fields: Any
) -> AssignedAttempt:
    worker.site.packages_dir.mkdir(parents=True, exist_ok=True)
    (worker.site.packages_dir / PACKAGE.digest).write_bytes(PACKAGE.content)
    kwargs = {"code": code} | ({"path": {"$type": "data", "value": str(path)}} if path else {})
    body = {"function": "etl:evaluate", "kwargs": kwargs, "code": PACKAGE.digest, "directory": str(project), **fields}
    update = (
        {"body": body | {"env": {CACHED_ENV_VAR: "1"}}, "cache": CachedJobOptions()} if is_cached else {"body": body}
    )
    assignment = worker.make_assignment()
    return replace(assignment, dispatch=assignment.dispatch.model_copy(update=update))


CREATE_TABLE = "bool(sqlite3.connect('warehouse.db').execute('create table sales (day)'))"


@pytest.mark.parametrize("inputs", [["products.csv"], ["warehouse.db"]])
async def test_function_that_writes_a_file_of_the_project_fails(worker, project: Path, inputs: list[str]) -> None:
    assignment = make_call(worker, project, CREATE_TABLE, inputs=inputs)
    error = await worker.expect_failure(assignment)
    assert error.cause is FailureCause.REJECTED
    assert f"use the absolute path {project}/warehouse.db" in str(error)
    assert [path.name for path in assignment.partial_output_dir.iterdir()] == ["warehouse.db"]


async def test_error_in_a_database_that_was_created_empty_has_a_hint(worker, project: Path) -> None:
    code = "sqlite3.connect('warehouse.db').execute('select * from sales')"
    await worker.expect_failure(assignment := make_call(worker, project, code, is_cached=True))
    assert assignment.failure_note.startswith("warehouse.db exists in the workflow's directory")


async def test_function_is_warned_of_files_that_are_neither_declared_nor_returned(worker, project: Path) -> None:
    code = "[Path(name).write_text('x') for name in ('out', 'returned', 'lost')] and Path('returned')"
    await worker.executor.execute(assignment := make_call(worker, project, code, outputs=["out"]))
    assert assignment.warning == "discarded lost; to keep a file, add it to outputs"


async def test_remote_jobs_report_lost_writes_and_redirected_errors(remote_worker, project: Path) -> None:  # noqa: F811
    assignment = make_call(remote_worker, project, CREATE_TABLE, is_cached=True)
    assert "it wrote warehouse.db" in str(await remote_worker.expect_failure(assignment))
    await remote_worker.executor.clean_up(assignment.ref)
    assignment = remote_worker.make_assignment("(echo bad >&2; exit 1) 2> log", outputs=["log"], attempt=2)
    await remote_worker.expect_failure(assignment)
    assert remote_worker.output["stderr"] == "note: the end of log:\nbad\n"
    assert (assignment.partial_output_dir / "log").read_text() == "bad\n"


@pytest.mark.parametrize(
    ("script", "is_lost"),
    [
        ("echo row >> warehouse.db", True),
        ("cat products.csv; sed -i s/old/new/ products.csv", True),
        ("echo new > genome.fa.fai; echo new > tool.log; echo x > scratch; printf old > products.csv", False),
    ],
)
async def test_command_fails_only_if_it_meant_to_change_the_project(
    worker, project, script: str, is_lost: bool
) -> None:
    assignment = worker.make_assignment(script, inputs=["genome.fa"], directory=str(project))
    if is_lost:
        assert "use the absolute path" in str(await worker.expect_failure(assignment))
    else:
        await worker.executor.execute(assignment)
        assert worker.output["stderr"].startswith("note: discarded genome.fa.fai, products.csv, scratch and 1 more;")
        assert not assignment.warning


@pytest.mark.parametrize("path", ["'products.csv'", "Path(__file__).parent / 'products.csv'"])
async def test_cached_function_finds_only_declared_files(worker, project: Path, path: str) -> None:
    code = f"open({path}).read()"
    await worker.expect_failure(assignment := make_call(worker, project, code, is_cached=True))
    assert assignment.failure_note.endswith("is not an input of this job; add it to inputs")
    await worker.executor.clean_up(assignment.ref)
    assignment = make_call(worker, project, code, is_cached=True, inputs=["products.csv"])
    assert await worker.executor.execute(assignment) == "old"
    assert (assignment.warning, assignment.is_uncacheable) == ("", False)


@pytest.mark.parametrize(
    ("code", "has_argument"),
    [("open('{}/products.csv').read()", False), ("os.system('cat %s' % path)", True), ("glob.glob('*.csv')", False)],
)
@pytest.mark.parametrize("is_declared", [False, True])
async def test_result_that_depends_on_an_undeclared_file_is_not_cached(
    worker, project: Path, code: str, has_argument: bool, is_declared: bool
) -> None:
    path, inputs = project / "products.csv" if has_argument else None, ["products.csv"] * is_declared
    assignment = make_call(worker, project, code.format(project), is_cached=True, path=path, inputs=inputs)
    await worker.executor.execute(assignment)
    assert assignment.is_uncacheable == ("products.csv" in assignment.warning) == (not is_declared)


@pytest.mark.parametrize("is_remote", [False, True])
async def test_files_of_failed_attempt_are_kept_until_the_next_attempt(
    worker,
    remote_worker,  # noqa: F811
    project: Path,
    is_remote: bool,
) -> None:
    worker = remote_worker if is_remote else worker
    worker.write_secret("token", "hunter2hunter2")
    script = "echo part > out; (echo bad $TOKEN >&2; exit 1) 2> logs/a.log"
    fields = {"inputs": ["genome.fa"], "outputs": ["out", "logs/a.log"], "directory": str(project)}
    await worker.expect_failure(failed := worker.make_assignment(script, secrets={"TOKEN": "secret://token"}, **fields))
    await worker.executor.clean_up(failed.ref)
    directory = failed.partial_output_dir
    assert directory.is_relative_to(worker.site.root) != is_remote
    assert not (worker.site.get_run_dir(failed.ref.run) / "out").exists()
    assert {str(path.relative_to(directory)) for path in directory.rglob("*")} == {"out", "logs", "logs/a.log"}
    assert worker.output["stderr"].startswith("note: the end of logs/a.log:\nbad ")
    assert "hunter2" not in worker.output["stderr"]
    await worker.executor.execute(worker.make_assignment("touch out logs/a.log", attempt=2, **fields))
    assert not directory.exists()


@pytest.mark.parametrize(
    ("script", "targets"),
    [
        ("a > out 2> 'my log'", ["my log"]),
        ("a 2>>./x | b &> y", ["x", "y"]),
        ("a > x 2>&1", ["x"]),
        ("a > x; b 2>&1; c >&2 2> /dev/null", []),
    ],
)
def test_redirections_of_stderr_are_found(script: str, targets: list[str]) -> None:
    assert list_stderr_targets(["bash", "-c", script], {}) == targets
