"""Tests for the tasks of a long-running worker."""

from __future__ import annotations

import asyncio
import sys
import threading
from contextlib import closing
from contextvars import ContextVar
from pathlib import Path
from types import TracebackType
from typing import Any

import pytest

from tests.support.worker_harness import FakeScheduler
from warrener import shell, task
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.core.ids import InstanceId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import RunSite
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.registry import list_worker_tasks
from warrener.worker.functions.thread_pool import FunctionThreadPool, run_in_thread
from warrener.worker.functions.worker import FunctionCallExecutor, Worker, _SourceWatcher
from warrener.worker.host.site_inventory import get_run_location_id
from warrener.worker.results import build_failure_from_error


@task(worker="images")
def thumbnail(path: str, size: int = 128) -> dict[str, Any]:
    return {"path": path, "size": size}


@task(worker="images")
async def fetch(url: str) -> str:
    await asyncio.sleep(0)
    return url


@task(worker="images")
def leave() -> None:
    sys.exit(3)


@task(worker="images")
def exhausted() -> None:
    raise StopIteration


@task(worker="images")
def closed() -> None:
    raise GeneratorExit


@task(worker="images")
def unanswered() -> None:
    raise TimeoutError("timed out")


@task(worker="images")
async def exhausted_loop() -> None:
    raise StopIteration


@task(worker="images")
def decorated() -> Any:
    return fetch("x")


@task(worker="images")
def fails() -> None:
    raise TaskFailedError(FailureCause.EXIT, "told so")


async def call(function: str, args: Any = None) -> Any:
    body = {"function": function} | ({} if args is None else {"args": args})
    dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body=body)
    threads = FunctionThreadPool(1)
    executor = FunctionCallExecutor(Worker("images", list_worker_tasks([__name__])), threads)
    try:
        assignment = AssignedAttempt(
            dispatch, SiteLayout("s", Path()), "0" * 32, InstanceId("b"), None, lambda *_: None
        )
        return await executor.execute(assignment)
    finally:
        executor.close()
        threads.shutdown()


async def call_from_workflow(site: SiteLayout, run_site: RunSite, url: str) -> AssignedAttempt:
    body = {"function": "images.fetch", "reference": "flow:fetch", "is_encoded": True, "args": {"url": url}}
    dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body=body).model_copy(update={"run_site": run_site})
    assignment = AssignedAttempt(dispatch, site, "0" * 32, InstanceId("b"), None, lambda *_: None)
    executor = FunctionCallExecutor(Worker("images", list_worker_tasks([__name__])), FunctionThreadPool(1))
    with closing(executor):
        await executor.execute(assignment)
    return assignment


async def test_only_a_large_result_needs_the_store_of_the_run(tmp_path: Path) -> None:
    site = SiteLayout("s", tmp_path)
    elsewhere = RunSite(name="s", site_dir_id="zzzz")
    assert (await call_from_workflow(site, elsewhere, "small")).files is None
    with pytest.raises(TaskFailedError, match="more than 4 KiB passes through the run's store"):
        await call_from_workflow(site, elsewhere, "x" * 100_000)
    here = RunSite(name="s", site_dir_id=get_run_location_id(site)[-4:])
    assignment = await call_from_workflow(site, here, "x" * 100_000)
    assert assignment.files is not None
    assert not site.get_attempt_work_dir(assignment.ref).exists()


async def test_sync_and_async_functions_accept_keyword_or_positional_arguments() -> None:
    assert await call("images.thumbnail", {"path": "a"}) == {"path": "a", "size": 128}
    assert await call("images.thumbnail", ["a", 1]) == {"path": "a", "size": 1}
    # The argument is not converted to the annotated type.
    assert await call("images.thumbnail", {"path": "a", "size": "64"}) == {"path": "a", "size": "64"}
    assert await call("images.fetch", {"url": "u"}) == "u"
    assert await call("images.decorated") == "x"


@pytest.mark.parametrize(
    ("function", "args", "text"),
    [
        ("images.thumbnail", {"size": 1}, "'path' is missing"),
        ("images.thumbnail", {"path": "a", "colour": 1}, "unknown argument 'colour'"),
        ("images.thumbnail", [1, 2, 3], "too many positional arguments"),
        ("images.thumbnail", "a", "args must be an object"),
        ("images.thumbnial", {}, "did you mean images.thumbnail"),
        ("os.system", {}, "has no function 'os.system'"),
    ],
)
async def test_invalid_call_is_rejected_with_reason(function: str, args: Any, text: str) -> None:
    with pytest.raises(TaskFailedError, match=text) as caught:
        await call(function, args)
    assert caught.value.cause is FailureCause.REJECTED


@pytest.mark.parametrize(
    ("function", "error", "text"),
    [
        ("leave", TaskFailedError, "tried to exit the process"),
        ("exhausted", RuntimeError, "StopIteration"),
        ("closed", RuntimeError, "GeneratorExit"),
        ("fails", TaskFailedError, "told so"),
    ],
)
async def test_any_exception_in_function_is_propagated(function: str, error: type[Exception], text: str) -> None:
    with pytest.raises(error, match=text):
        await call(f"images.{function}")


@pytest.mark.parametrize("function", ["exhausted", "exhausted_loop", "closed", "unanswered"])
async def test_traceback_includes_function_even_if_future_wraps_exception(function: str) -> None:
    with pytest.raises((RuntimeError, TimeoutError)) as caught:
        await call(f"images.{function}")
    raised = caught.value.with_traceback(without_the_test(caught.value.__traceback__))
    assert f"in {function}\n" in build_failure_from_error(raised, 0.0).message


def without_the_test(frames: TracebackType | None) -> TracebackType | None:
    while frames is not None and frames.tb_frame.f_code.co_filename == __file__:
        frames = frames.tb_next
    return frames


def test_options_of_the_other_kind_of_task_are_rejected() -> None:
    with pytest.raises(TypeError, match="cpus does not apply with worker="):
        thumbnail.options(cpus=2)
    with pytest.raises(TypeError, match="isolate applies only to a task that has a worker"):
        task(thumbnail.function, isolate=True)
    with pytest.raises(TypeError, match="set isolate in @task"):
        thumbnail.options(isolate=True)
    with pytest.raises(TypeError, match="worker applies only to functions"):
        shell.options(worker="images")
    with pytest.raises(InvalidSettingsError, match="worker name"):
        Worker("My App", [])


variable: ContextVar[str] = ContextVar("variable", default="clean")


@task(worker="images")
def swap(value: str) -> str:
    before = variable.get()
    variable.set(value)
    return before


@task(worker="images")
async def swap_twice(value: str) -> list[str]:
    before = swap(value)
    await asyncio.sleep(0)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await asyncio.Event().wait()
    return [before, swap("again")]


async def test_context_variables_do_not_leak_between_calls() -> None:
    for _ in range(2):
        assert await call("images.swap", {"value": "a"}) == "clean"
        assert await call("images.swap_twice", {"value": "b"}) == ["clean", "b"]
    assert variable.get() == "clean"


async def test_cancel_reports_running_thread_and_drops_queued_call() -> None:
    threads, started, gate = FunctionThreadPool(1), threading.Event(), threading.Event()
    lingering: list[Any] = []

    def block() -> None:
        started.set()
        gate.wait(30)

    stuck = asyncio.create_task(run_in_thread(threads, block, lingering.append))
    behind = asyncio.create_task(run_in_thread(threads, lambda: pytest.fail("it began"), lingering.append))
    await asyncio.to_thread(started.wait, 30)
    for one in (stuck, behind):
        one.cancel()
        await asyncio.wait([one])
    assert [future.running() for future in lingering] == [True]
    gate.set()
    assert await run_in_thread(threads, lambda: 7, lingering.append) == 7
    threads.shutdown()


def test_failed_thread_start_drops_call_and_keeps_pool_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = FunctionThreadPool(1)

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as full:
        full.setattr(threading.Thread, "start", refuse)
        with pytest.raises(RuntimeError):
            threads.submit(lambda: pytest.fail("it ran after all"))
    assert threads.submit(lambda: 7).result(30) == 7
    threads.shutdown()


async def test_thread_pool_respects_maximum_size() -> None:
    threads, lock = FunctionThreadPool(2), threading.Lock()
    seen: set[int] = set()

    def note() -> None:
        with lock:
            seen.add(threading.get_ident())

    await asyncio.gather(*(run_in_thread(threads, note, print) for _ in range(50)))
    assert len(seen) <= 2
    threads.shutdown()


def test_edited_module_gives_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path := tmp_path / "edited_app.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    app = Worker("edited", list_worker_tasks(["edited_app"]), ["edited_app"])
    monkeypatch.setitem(sys.modules, "edited_app", sys.modules.pop("edited_app"))
    before, after = _SourceWatcher(app), _SourceWatcher(app)
    assert before.get_warning() == ""
    path.write_text("# Edited.")
    assert after.get_warning() == "edited_app.py has changed since the worker started; restart the worker to use it"
