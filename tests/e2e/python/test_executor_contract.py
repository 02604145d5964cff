"""Runs CPython's own tests of `concurrent.futures` against `warrener.Executor`.

They come from the `test` package of the Python that runs pytest, which some distributions leave out.
"""

from __future__ import annotations

import importlib
import multiprocessing
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from warrener import Executor

pytestmark = pytest.mark.slow

PACKAGE = "test.test_concurrent_futures"
pytest.importorskip(f"{PACKAGE}.util", reason=f"this Python has no package {PACKAGE}; use one that has its test suite")

MIXINS = {
    "test_process_pool": ["ProcessPoolExecutorTest"],  # It includes the generic tests.
    "test_wait": ["WaitTests"],
    "test_as_completed": ["AsCompletedTests"],
    "test_shutdown": ["ProcessPoolShutdownTest"],
    "test_init": ["InitializerMixin", "FailingInitializerMixin"],
}
EXCLUDED = {
    "FailingInitializerMixin.test_initializer": "it reads `_broken`",
    "ProcessPoolExecutorTest.test_idle_process_reuse_multiple": "it reads `_processes`",
    "ProcessPoolExecutorTest.test_idle_process_reuse_one": "it reads `_processes`",
    "ProcessPoolExecutorTest.test_killed_child": "it reads `_processes`",
    "ProcessPoolExecutorTest.test_max_tasks_per_child": "it reads `_processes`",
    "ProcessPoolExecutorTest.test_max_tasks_per_child_defaults_to_spawn_context": "it reads `_mp_context`",
    "ProcessPoolExecutorTest.test_max_workers_too_large": "it tests `ProcessPoolExecutor` itself, on Windows",
    "ProcessPoolExecutorTest.test_python_finalization_error": "it replaces a private function of `threading`",
    "ProcessPoolExecutorTest.test_saturation": "it reads `_processes`",
    "ProcessPoolExecutorTest.test_traceback": "it expects the private class `_RemoteTraceback`",
    "ProcessPoolShutdownTest.test_context_manager_shutdown": "it reads `_processes`",
    "ProcessPoolShutdownTest.test_del_shutdown": "it reads `_processes`",
    "ProcessPoolShutdownTest.test_processes_terminate": "it reads `_processes`",
    "ProcessPoolShutdownTest.test_shutdown_no_wait": "it reads `_processes`",
}


def create_executor(*args: Any, **options: Any) -> Executor:
    """Create an executor without the options that describe a pool of processes. Each call has a new process anyway."""
    options.pop("mp_context", None)
    options.pop("max_tasks_per_child", None)
    return Executor(*args, **options)


def list_cases() -> Iterator[Any]:
    util = importlib.import_module(f"{PACKAGE}.util")
    for module, names in MIXINS.items():
        for name in names:
            mixin = getattr(importlib.import_module(f"{PACKAGE}.{module}"), name)
            bases = (mixin,) if issubclass(mixin, util.ExecutorMixin) else (mixin, util.ExecutorMixin)
            attributes = {
                "executor_type": staticmethod(create_executor),
                "get_context": lambda _: multiprocessing.get_context("spawn"),
            }
            cls = type(name, (*bases, unittest.TestCase), attributes)
            for test in unittest.defaultTestLoader.getTestCaseNames(cls):
                reason = EXCLUDED.get(f"{name}.{test}")
                marks = [pytest.mark.skip(reason=reason)] if reason else []
                yield pytest.param(cls, test, id=f"{name}.{test}", marks=marks)


@pytest.fixture(scope="module")
def _server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    project = tmp_path_factory.mktemp("project")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(project)
        patch.setenv("WARRENER_STATE", str(project / ".warrener"))
        patch.setenv("WARRENER_LOAD_THROTTLE", "false")
        with Executor(5) as pool:  # It keeps one server alive for all tests.
            pool.submit(int).result()
            yield project


@pytest.fixture(autouse=True)
def _project(_server: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(_server)
    monkeypatch.setenv("WARRENER_STATE", str(_server / ".warrener"))
    monkeypatch.setenv("WARRENER_LOAD_THROTTLE", "false")
    shutdown: Any = importlib.import_module(f"{PACKAGE}.test_shutdown")
    run_python = shutdown.assert_python_ok

    def run_with_our_executor(option: str, script: str) -> Any:
        standard = f"from concurrent.futures import {create_executor.__name__}"
        assert standard in script
        return run_python(
            option, script.replace(standard, f"from warrener import Executor as {create_executor.__name__}")
        )

    monkeypatch.setattr(shutdown, "assert_python_ok", run_with_our_executor)


@pytest.mark.parametrize(("cls", "name"), [*list_cases()])
def test_cpython(cls: type[unittest.TestCase], name: str) -> None:
    result = unittest.TestResult()
    cls(name).run(result)
    assert [text for _, text in (*result.errors, *result.failures, *result.skipped)] == []
