"""Function jobs in real processes, on this host and behind a real SSH server."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.run_files import read_outputs
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.slurm import make_batch_target
from tests.support.ssh import make_ssh_settings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import MissingContentError
from warrener.files.workspace import open_store
from warrener.messages.file_requests import (
    ChangeQuery,
    DigestQuery,
)
from warrener.messages.files import Layer
from warrener.model.ids import DEFAULT_PROJECT
from warrener.packaging.uploads import Upload
from warrener.worker.executor import AssignedAttempt
from warrener.worker.targets import create_provider
from warrener.workflows.job_inputs import MAX_ARGUMENT_FILES
from warrener_services.job_submission.factory import open_executor
from warrener_services.job_submission.kinds.functions import PRIVATE_DIRECTORY_WARNING

SOURCE = """\
import glob, logging, os, sys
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

def evaluate(code, path=None):
    exec("import sqlite3", globals())
    return eval(code, globals(), {"path": path})

def echo(value):
    return value

def square(x):
    return x * x

async def parallel(first, /, *others):
    import multiprocessing
    warrener.progress(0.5, "half")
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.map(square, [first, *others])

def unsupported():
    return {"lock": [__import__("threading").Lock()]}

def vanish():
    os._exit(0)

def list_modules():
    return [sys.prefix, sorted({name.partition(".")[0] for name in sys.modules} - sys.stdlib_module_names)]

def fail_with_output():
    import subprocess
    raise subprocess.CalledProcessError(3, ["login", os.environ["TOKEN"]], f"{'x' * 2_000_000} {os.environ['TOKEN']}")
"""
HELPER = 'VERSION = "packaged"\ndef check():\n    raise ValueError("bad row")\n'
ORIGINS = '{"etl.py": "etl.py", "helper.py": "src/helper.py"}'
PACKAGE = Upload.from_contents(
    {"etl.py": SOURCE.encode(), "helper.py": HELPER.encode(), ".origins.json": ORIGINS.encode()}, python="host:python"
)
_numbers = count(1)


def make_call(
    worker: JobExecutorHarness, name: str, kwargs: Any = None, after: Sequence[AssignedAttempt] = (), **fields: Any
) -> AssignedAttempt:
    """Return an attempt of a cached function, whose upstream tasks are `after`."""
    for content in (PACKAGE.manifest_bytes, *PACKAGE.contents.values()):
        open_store(worker.site, "default").add_bytes(content)
    assignment = worker.make_assignment()
    body = {"function": f"etl:{name}", "kwargs": kwargs or {}, "code": PACKAGE.digest, **fields}
    layers = [Layer(one.dispatch.n, one.files.outputs) for one in after if one.files.outputs]
    update = {"body": body, "n": next(_numbers), "layers": layers, "is_cached": True}
    return replace(assignment, dispatch=assignment.dispatch.model_copy(update=update))


def make_evaluation(
    worker: JobExecutorHarness, project: Path, code: str, path: Any = None, **fields: Any
) -> AssignedAttempt:
    argument = {"$type": "Path", "value": str(path)} if isinstance(path, Path) else path
    return make_call(worker, "evaluate", {"code": code, "path": argument}, directory=str(project), **fields)


async def run(worker: JobExecutorHarness, assignment: AssignedAttempt) -> Any:
    try:
        return await worker.executor.execute(assignment)
    finally:
        await worker.executor.clean_up(assignment.ref)


async def call(worker: JobExecutorHarness, name: str, kwargs: Any = None, **fields: Any) -> Any:
    return await run(worker, make_call(worker, name, kwargs, **fields))


async def run_command(worker: JobExecutorHarness, script: str, *outputs: str) -> AssignedAttempt:
    await run(worker, assignment := worker.make_assignment(script, outputs=outputs))
    return assignment


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (directory := tmp_path / "project").mkdir()
    (directory / "data").mkdir()
    for name in ("products.csv", "data/a.txt"):
        (directory / name).write_text("old")
    return directory


@pytest.fixture
def worker(tmp_path: Path) -> JobExecutorHarness:
    return JobExecutorHarness(tmp_path)


@pytest.fixture
async def remote_worker(sshd: SshServer, tmp_path: Path) -> AsyncIterator[JobExecutorHarness]:
    worker = JobExecutorHarness(tmp_path)
    settings = make_ssh_settings(
        tmp_path / "state", site_root=worker.site.root, secrets=worker.secrets, trust_workflow_directories=True
    )
    async with (
        create_provider(settings) as provider,
        open_executor(provider, await provider.create_target()) as worker.executor,
    ):
        yield worker


async def check_values_and_files(worker: JobExecutorHarness, **fields: Any) -> None:
    """Pass each value through a second task, and read it with only that task's manifest, as after a cache hit."""

    async def pass_on(first: AssignedAttempt, reader: str, name: str) -> Any:
        value = {"$type": "result", "value": await run(worker, first)}
        second = make_call(worker, "echo", {"value": value}, [first], inputs=["products.csv"], **fields)
        value = {"$type": "result", "value": await run(worker, second)}
        return await call(worker, reader, {name: value}, after=[second], **fields)

    assert await pass_on(make_call(worker, "rows", {"n": 5_000}), "total", "table") == sum(range(5_000)) + 100_000
    assert await pass_on(make_call(worker, "write", **fields), "read", "paths") == ["first", "second", "missing"]


async def check_large_exception(worker: JobExecutorHarness) -> None:
    worker.write_secret("token", "open-sesame")
    assignment = make_call(worker, "fail_with_output", secrets={"TOKEN": "secret://token"})
    encoded = (await worker.expect_failure(assignment)).exception
    await worker.executor.clean_up(assignment.ref)
    kwargs = {
        "code": "dict(path['records'][0]['attributes'])['output'][0][1_999_998:]",
        "path": {"$type": "result", "value": encoded["value"]},
    }
    assert await call(worker, "evaluate", kwargs, after=[assignment]) == "xx ***"
    assert "open-sesame" not in repr(encoded)


async def test_large_exception_is_stored_without_secrets(worker: JobExecutorHarness) -> None:
    await check_large_exception(worker)


async def test_large_exception_comes_back_from_a_remote_target(remote_worker: JobExecutorHarness) -> None:
    await check_large_exception(remote_worker)


@pytest.mark.slow
async def test_large_values_and_written_files_reach_the_next_task(worker: JobExecutorHarness, project: Path) -> None:
    await check_values_and_files(worker, directory=str(project), workdir="private")
    assert not (project / "report.txt").exists()


@pytest.mark.slow
async def test_path_is_passed_on_in_the_project(worker, project: Path) -> None:
    await check_values_and_files(worker, directory=str(project))


async def test_values_and_files_reach_the_next_task_on_a_remote_target(remote_worker, project: Path) -> None:
    await check_values_and_files(remote_worker, directory=str(project))


@pytest.mark.slow
async def test_deleted_value_is_reported_with_its_task(worker: JobExecutorHarness) -> None:
    table = await run(worker, first := make_call(worker, "rows", {"n": 5_000}))
    open_store(worker.site, DEFAULT_PROJECT).delete([table["rows"]["value"]])
    with pytest.raises(MissingContentError) as raised:
        await call(worker, "total", {"table": {"$type": "result", "value": table}}, after=[first])
    assert raised.value.tasks == [first.dispatch.n]


@pytest.mark.slow
async def test_functions_run_under_slurm(slurm: SlurmServer, tmp_path: Path, project: Path) -> None:
    worker = JobExecutorHarness(tmp_path, target=make_batch_target(tmp_path / "site", slurm.env))
    await check_values_and_files(worker, directory=str(project))
    await check_large_exception(worker)


async def test_exception_ends_the_log_with_the_users_frames(worker: JobExecutorHarness) -> None:
    error = await worker.expect_failure(make_call(worker, "fail", {"day": {"$type": "data", "value": "2026-01-02"}}))
    assert (error.cause, str(error)) == (FailureCause.ERROR, "ValueError: bad row")
    assert {stream: re.sub(r"(?m)^ *[~^]+\n", "", text) for stream, text in worker.output.items()} == {
        "stdout": "before 2026\n",
        "stderr": "INFO etl: working\nTraceback (most recent call last):\n"
        '  File "etl.py", line 16, in fail\n    helper.check()\n'
        '  File "src/helper.py", line 3, in check\n    raise ValueError("bad row")\nValueError: bad row\n',
    }


async def test_unsupported_result_is_rejected_and_a_missing_one_is_an_error(worker: JobExecutorHarness) -> None:
    error = await worker.expect_failure(make_call(worker, "unsupported"))
    assert error.cause is FailureCause.REJECTED
    assert "etl.py:48: unsupported(): result['lock'][0] has the type _thread.lock, which cannot be pickled" in str(
        error
    )
    with pytest.raises(TaskFailedError, match="exited before the function had returned"):
        await call(worker, "vanish")


@pytest.mark.slow
async def test_function_runs_in_the_workflows_directory_with_the_packaged_code(
    worker: JobExecutorHarness, project: Path
) -> None:
    (project / "data.csv").write_text("a,b")
    (project / "helper.py").write_text('VERSION = "edited"')
    assert await call(worker, "read_data", directory=str(project)) == ["a,b", "a,b", "packaged"]
    paths = {"$type": "result", "value": await run(worker, first := make_call(worker, "write", directory=str(project)))}
    (project / "report.txt").write_text("overwritten")
    assert (await call(worker, "read", {"paths": paths}, after=[first], directory=str(project)))[0] == "overwritten"


@pytest.mark.slow
async def test_async_multiprocessing_and_progress_work(worker: JobExecutorHarness) -> None:
    assignment = make_call(worker, "parallel", {"first": 2, "others": [3]})
    assert await worker.executor.execute(assignment) == [4, 9]
    assert (assignment.progress.fraction, assignment.progress.message) == (0.5, "half")


async def test_function_needs_only_the_standard_library(worker: JobExecutorHarness, tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", env := str(tmp_path / "env")], check=True)
    (tmp_path / "env/.complete").touch()
    found = await call(worker, "list_modules", environment={"path": env, "digest": "d"})
    assert (found[0], {*found[1]} - {"sitecustomize", "_missing_stdlib_info", "cloudpickle"}) == (
        env,
        {"__main__", "etl", "warrener"},
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("open('products.csv').read()", "products.csv"),
        ("(Path(__file__).parent / 'products.csv').read_text()", "products.csv"),
        ("bool(sqlite3.connect('products.csv'))", "products.csv"),
        ("glob.glob('*.tsv') + glob.glob('*.csv')", "*.csv, *.tsv"),
        ("[p.name for p in Path('data').glob('*.txt')]", "data/*.txt"),
        ("os.listdir('data')", "data/*"),
    ],
)
async def test_result_that_depends_on_an_undeclared_file_is_not_cached(worker, project, code: str, name: str) -> None:
    (project / "x.tsv").touch()
    result = await run(worker, first := make_evaluation(worker, project, code))
    assert (first.is_uncacheable, first.warning) == (True, f"not cached, because it used {name}; add that to inputs")
    assert await run(worker, second := make_evaluation(worker, project, code, inputs=name.split(", "))) == result
    assert (second.is_uncacheable, second.warning) == (False, "")


@pytest.mark.slow
async def test_files_that_a_function_only_writes_do_not_prevent_caching(worker, project: Path) -> None:
    code = "[path.write_text('new'), Path('log').write_text('x'), Path('log').read_text()]"
    await run(worker, assignment := make_evaluation(worker, project, code, Path("products.csv")))
    assert (assignment.is_uncacheable, assignment.warning) == (False, "")


async def test_result_is_not_cached_if_another_process_edits_an_input(worker, project: Path) -> None:
    code = "os.system('echo edited > products.csv')"
    await run(worker, assignment := make_evaluation(worker, project, code, inputs=["products.csv"]))
    assert assignment.is_uncacheable


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("argument", "edited"),
    [
        (Path("products.csv"), "project/products.csv"),
        ("products.csv", "project/products.csv"),
        (Path("data"), "project/data/new.txt"),
        (Path("{}/project/data"), "project/data/a.txt"),
        (Path("{}/outside/b.txt"), "outside/b.txt"),
        (Path("{}/outside"), "outside/b.txt"),
        (Path("../outside"), "outside/b.txt"),
    ],
)
async def test_files_that_arguments_name_are_inputs(worker, project: Path, argument: Any, edited: str) -> None:
    (project.parent / "outside").mkdir()
    (project.parent / "outside/b.txt").write_text("old")
    assignment = make_evaluation(worker, project, "1", type(argument)(str(argument).format(project.parent)))
    query = [DigestQuery(n=1, job=assignment.dispatch.body)]
    await run(worker, assignment)
    (before,) = await worker.files.examiner.answer(assignment.dispatch, query, {}, print)
    assert (assignment.is_uncacheable, assignment.files.input_digest) == (False, before["digest"])
    (project.parent / edited).write_text("new")
    (after,) = await worker.files.examiner.answer(assignment.dispatch, query, {}, print)
    assert after["digest"] != before["digest"]


@pytest.mark.slow
async def test_rerun_notices_the_edit_of_a_file_that_a_function_has_read(worker, project: Path) -> None:
    write = "open('log', 'a').write('x'), bool(sqlite3.connect('db').execute('create table t (a)'))"
    code = f"[open('products.csv').read(), {write}]"
    (project / "db").touch()
    await run(worker, assignment := make_evaluation(worker, project, code))
    query = [ChangeQuery(n=1, job=assignment.dispatch.body, recorded=assignment.files, time_s=time.time())]
    for name in ("log", "db"):
        (project / name).write_text("written by a later task")
    assert await worker.files.examiner.answer(assignment.dispatch, query, {}, print) == [{"n": 1, "change": ""}]
    (project / "products.csv").write_text("new")
    assert await worker.files.examiner.answer(assignment.dispatch, query, {}, print) == [
        {"n": 1, "change": "products.csv changed"}
    ]


async def test_function_that_gets_a_huge_directory_is_not_cached(worker, project: Path) -> None:
    for n in range(MAX_ARGUMENT_FILES):
        (project / f"data/{n}").touch()
    await run(worker, assignment := make_evaluation(worker, project, "1", Path("data")))
    assert (assignment.is_uncacheable, assignment.warning) == (
        True,
        "not cached, because it used data; add that to inputs",
    )


@pytest.mark.slow
async def test_function_sees_only_the_current_outputs_of_upstream_tasks(worker, project: Path) -> None:
    fields = {"inputs": ["parts/*.txt"], "produced": ["parts/*.txt"]}
    for names in (["a.txt", "b.txt"], ["a.txt"]):
        split = await run_command(worker, f"cd parts; touch {' '.join(names)}", "parts/*.txt")
        listing = make_evaluation(worker, project, "sorted(os.listdir('parts'))", after=[split], **fields)
        assert await run(worker, listing) == names


async def test_function_fails_if_it_reads_a_project_file_instead_of_an_output(worker, project: Path) -> None:
    update = await run_command(worker, "echo new > products.csv", "products.csv")
    error = await worker.expect_failure(make_evaluation(worker, project, "open('products.csv').read()", after=[update]))
    assert "which is not the products.csv that an upstream task has written" in str(error)


async def test_remote_function_gets_the_files_that_its_arguments_name(remote_worker, project: Path) -> None:
    code = "[Path('out').write_text('x'), [p.read_text() for p in path.glob('*.txt')], glob.glob('*.tsv')]"
    assignment = make_evaluation(remote_worker, project, code, Path("data"), outputs=["out"])
    assert await run(remote_worker, assignment) == [1, ["old"], []]
    assert assignment.warning == PRIVATE_DIRECTORY_WARNING
    assert read_outputs(remote_worker.site, assignment.files) == {"out": "x"}


@pytest.mark.parametrize(("code", "is_warned"), [("3 * 3", False), ("os.system('ls')", True)])
async def test_remote_function_is_warned_only_if_it_may_have_missed_a_file(
    remote_worker, project: Path, code: str, is_warned: bool
) -> None:
    assignment = make_evaluation(remote_worker, project, code)
    await run(remote_worker, assignment)
    assert (assignment.warning == PRIVATE_DIRECTORY_WARNING) == is_warned


async def test_remote_function_fails_instead_of_missing_or_losing_a_file(remote_worker, project: Path) -> None:
    async def fail(code: str) -> str:
        error = await remote_worker.expect_failure(assignment := make_evaluation(remote_worker, project, code))
        await remote_worker.executor.clean_up(assignment.ref)
        return f"{error} ({assignment.failure_note})"

    assert "products.csv exists in the workflow's directory" in await fail("open('products.csv')")
    assert "looked for *.csv, but products.csv was not sent" in await fail("glob.glob('*.csv')")
    assert "but products.csv was not sent" in await fail(
        "__import__('configparser').ConfigParser().read('products.csv')"
    )
    assert "evaluate() wrote lost, but its host" in await fail(
        "[Path(n).touch() for n in ('kept', 'lost')] and Path('kept')"
    )
