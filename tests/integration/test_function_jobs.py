"""Function jobs in real processes, on this host and behind a real SSH server."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.slurm import make_batch_target
from tests.support.ssh import close_hosts, get_shared_sshd, make_remote_target
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import WorkerName
from warrener.fs.code_package import CodePackage, build_package_from_files
from warrener.fs.site_layout import SiteLayout
from warrener.sdk.serialization import Decoder
from warrener.sdk.storage import ValueStore
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.file_stager import JobFileStager

SOURCE = """\
import logging, os, sys
from datetime import date
from pathlib import Path
import warrener

def rows(n):
    return {"count": n, "rows": [(i, b"x" * 50_000 * (i < 2)) for i in range(n)]}

def total(table):
    return sum(i + len(blob) for i, blob in table["rows"])

def fail(day: date):
    print("before", day.year)
    logging.getLogger("etl").info("working")
    import helper
    helper.check()

def write():
    Path("report.txt").write_text("first")
    Path("plots").mkdir()
    Path("plots/a.svg").write_text("second")
    return Path("report.txt"), Path("plots").absolute(), Path("missing")

def read(paths):
    return [paths[0].read_text(), (paths[1] / "a.svg").read_text(), str(paths[2])]

def read_data():
    sys.path.insert(0, os.getcwd())
    import helper
    return [open("data.csv").read(), (Path(__file__).parent / "data.csv").read_text(), helper.VERSION]

def blobs():
    Path("blob").write_bytes(os.urandom(2_000_000))
    return [Path("blob"), os.urandom(2_000_000)]

def measure(blobs):
    return len(blobs[0].read_bytes() + blobs[1])

def square(x):
    return x * x

async def parallel(first, /, *others):
    import multiprocessing
    warrener.progress(0.5, "half")
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.map(square, [first, *others])

def unsupported():
    return {"lock": [sys]}

def vanish():
    os._exit(0)

def list_modules():
    return [sys.prefix, sorted({name.partition(".")[0] for name in sys.modules} - sys.stdlib_module_names)]
"""
HELPER = 'VERSION = "packaged"\ndef check():\n    raise ValueError("bad row")\n'
ORIGINS = '{"etl.py": "etl.py", "helper.py": "src/helper.py"}'
PACKAGE = CodePackage(
    build_package_from_files(
        {"etl.py": SOURCE.encode(), "helper.py": HELPER.encode(), ".origins.json": ORIGINS.encode()}
    )
)
_numbers = count(1)


def make_call(worker: JobExecutorHarness, name: str, kwargs: Any = None, **fields: Any) -> AssignedAttempt:
    worker.site.packages_dir.mkdir(parents=True, exist_ok=True)
    (worker.site.packages_dir / PACKAGE.digest).write_bytes(PACKAGE.content)
    assignment = worker.make_assignment()
    body = {"function": f"etl:{name}", "kwargs": kwargs or {}, "code": PACKAGE.digest, **fields}
    return replace(assignment, dispatch=assignment.dispatch.model_copy(update={"body": body, "n": next(_numbers)}))


async def call(worker: JobExecutorHarness, name: str, kwargs: Any = None, **fields: Any) -> Any:
    assignment = make_call(worker, name, kwargs, **fields)
    try:
        return await worker.executor.execute(assignment)
    finally:
        await worker.executor.clean_up(assignment.ref)


@pytest.fixture
def worker(tmp_path: Path) -> JobExecutorHarness:
    return JobExecutorHarness(tmp_path)


@pytest.fixture
async def remote_worker(sshd: SshServer, tmp_path: Path) -> AsyncIterator[JobExecutorHarness]:
    server, there = get_shared_sshd(), SiteLayout("there", tmp_path / "there")
    target = make_remote_target(server.client, server.port, {"root": str(there.root), "batch_system": ""})
    worker = JobExecutorHarness(tmp_path, target=target)
    stager = JobFileStager(target, worker.site, there, access=worker.access)
    worker.executor = JobExecutor(
        target, worker.secrets, site=worker.site, worker=WorkerName("job-here"), stager=stager
    )
    yield worker
    await close_hosts()


async def check_values_and_files(worker: JobExecutorHarness, **fields: Any) -> None:
    table = await call(worker, "rows", {"n": 5_000})
    assert (table["count"], table["rows"]["$type"]) == (5_000, "stored")
    assert len(Decoder(ValueStore(worker.run_dir / ".values")).decode(table)["rows"]) == 5_000
    assert await call(worker, "total", {"table": {"$type": "result", "value": table}}) == sum(range(5_000)) + 100_000
    paths = {"$type": "result", "value": await call(worker, "write", **fields)}
    assert await call(worker, "read", {"paths": paths}) == ["first", "second", "missing"]


async def test_large_values_and_written_files_reach_the_next_task(worker: JobExecutorHarness) -> None:
    worker.run_dir.mkdir(parents=True)
    (worker.run_dir / "input").touch()
    await check_values_and_files(worker, inputs=["input"])


async def test_values_and_files_are_transferred_to_and_from_a_remote_target(
    remote_worker: JobExecutorHarness, tmp_path: Path
) -> None:
    await check_values_and_files(remote_worker, outputs=["report.txt"])
    assert (remote_worker.run_dir / "report.txt").read_text() == "first"
    await call(remote_worker, "square", {"x": 2}, directory=str(tmp_path))
    assert f"this function runs in {tmp_path}/there/runs/" in remote_worker.output["stderr"]


@pytest.mark.slow
async def test_functions_run_under_slurm(slurm: SlurmServer, tmp_path: Path) -> None:
    await check_values_and_files(JobExecutorHarness(tmp_path, target=make_batch_target(tmp_path / "site", slurm.env)))


async def test_exception_ends_the_log_with_the_users_frames(worker: JobExecutorHarness) -> None:
    error = await worker.expect_failure(make_call(worker, "fail", {"day": {"$type": "data", "value": "2026-01-02"}}))
    assert (error.cause, str(error)) == (FailureCause.ERROR, "ValueError: bad row")
    assert worker.output == {
        "stdout": "before 2026\n",
        "stderr": "INFO etl: working\nTraceback (most recent call last):\n"
        '  File "etl.py", line 16, in fail\n    helper.check()\n'
        '  File "src/helper.py", line 3, in check\n    raise ValueError("bad row")\nValueError: bad row\n',
    }


async def test_unsupported_result_is_rejected_and_a_missing_one_is_an_error(worker: JobExecutorHarness) -> None:
    error = await worker.expect_failure(make_call(worker, "unsupported"))
    assert error.cause is FailureCause.REJECTED
    assert "etl.py:48: unsupported(): result['lock'][0] has the type module" in str(error)
    with pytest.raises(TaskFailedError, match="exited before the function had returned"):
        await call(worker, "vanish")


async def test_function_runs_in_the_workflows_directory_with_the_packaged_code(
    worker: JobExecutorHarness, tmp_path: Path
) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "data.csv").write_text("a,b")
    (project / "helper.py").write_text('VERSION = "edited"')
    assert await call(worker, "read_data", directory=str(project)) == ["a,b", "a,b", "packaged"]
    paths = {"$type": "result", "value": await call(worker, "write", directory=str(project))}
    (project / "report.txt").write_text("overwritten")
    assert (await call(worker, "read", {"paths": paths}, directory=str(project)))[0] == "first"


async def test_async_multiprocessing_and_progress_work(worker: JobExecutorHarness) -> None:
    assignment = make_call(worker, "parallel", {"first": 2, "others": [3]})
    assert await worker.executor.execute(assignment) == [4, 9]
    assert (assignment.progress.fraction, assignment.progress.message) == (0.5, "half")


async def test_function_needs_only_the_standard_library(worker: JobExecutorHarness, tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", env := str(tmp_path / "env")], check=True)
    (tmp_path / "env/.complete").touch()
    found = await call(worker, "list_modules", environment={"path": env, "digest": "d"})
    assert (found[0], {*found[1]} - {"sitecustomize"}) == (env, {"__main__", "etl", "warrener"})
