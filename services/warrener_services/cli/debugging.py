"""Repeats a failed task on this machine, for `warrener debug`."""

from __future__ import annotations

import inspect
import os
import pdb  # noqa: T100
import sys
from collections.abc import Mapping
from contextlib import chdir
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from warrener.api.tasks import TaskDetailView
from warrener.client.function_packages import find_project_root
from warrener.client.python_files import find_module_file, import_file
from warrener.client.results import download_arguments
from warrener.client.sync_client import Client
from warrener.client.user_code import format_user_traceback, is_user_file
from warrener.core.errors import InvalidRequestError
from warrener.core.task_states import TaskState
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import SerializationError
from warrener.sdk.job import PICKLED_MODULE, bind_positional, decode_argument, is_internal
from warrener.sdk.serialization import Decoder
from warrener.sdk.storage import ValueStore


def load_failed_task(client: Client, run: str, name: str | None) -> TaskDetailView:
    """Return a task that has failed, with the spec of its latest attempt. The default is the one that failed the run.

    Raises:
        InvalidRequestError: If the task has not failed, or has never started.
    """
    status = client.get_status(run, max_tasks=200)
    failed = [task.name for task in status.tasks if task.state is TaskState.FAILED and not task.is_driver]
    hint = f"; the failed tasks are {', '.join(failed[:10])}" if failed else ""
    if name is None and not (status.failure and status.failure.task):
        raise InvalidRequestError(f"run {status.id} has not failed because of a task; specify one{hint}")
    run, name = (status.id, name) if name or not status.failure else (status.failure.run, status.failure.task)
    task = client.get_task(run, name or "")
    if not (task.attempt and (task.state is TaskState.FAILED or (task.tries and task.state is TaskState.WAITING))):
        raise InvalidRequestError(f"{task.name} has no failed attempt to debug (state: {task.state}){hint}")
    return client.get_task(run, task.name, attempt=task.attempt)


def debug_task(client: Client, task: TaskDetailView) -> bool:
    """Repeat a failed task here, let the user examine its failure, and return whether it has succeeded this time.

    Raises:
        InvalidRequestError: If this kind of task cannot be debugged, or its code or arguments are not available.
    """
    if task.is_driver:
        raise InvalidRequestError(
            "the workflow function itself has failed; to debug it, add breakpoint() and use `warrener run --in-process`"
        )
    if not (task.is_call and "function" in task.spec and "kwargs" in task.spec):
        raise InvalidRequestError(
            f"{task.name} is not a call of a @task function in a job, and only those can be debugged; "
            f"see `warrener status {task.run}/{task.name}`"
        )
    return _debug_function(client, task, task.spec)


def _debug_function(client: Client, task: TaskDetailView, spec: Mapping[str, Any]) -> bool:
    is_own = client._connection.is_local  # noqa: SLF001 - the jobs of such a server run as this user anyway
    file, function = _import_task(spec["function"], is_own=is_own)
    plain = inspect.unwrap(function.function)
    if is_own:  # The variables of another user's task could make this process run any code.
        os.environ.update(spec.get("env", {}))
    if absent := [name for name in (*spec.get("env", ()), *spec.get("secrets", ())) if name not in os.environ]:
        sys.stderr.write(f"warning: the task had these variables, which are not set here: {', '.join(absent)}\n")
    with TemporaryDirectory(prefix="warrener-debug-") as scratch, chdir(find_project_root(file)):
        try:
            download_arguments(client, task.run, task.name, spec["kwargs"], Path(scratch))
            decoder = Decoder(ValueStore(scratch), may_import=is_own, trusts_all=is_own)
            kwargs = {name: decode_argument(plain, name, node, decoder) for name, node in spec["kwargs"].items()}
        except SerializationError as error:
            raise InvalidRequestError(f"the arguments of {task.name} cannot be loaded: {error}") from None
        args = bind_positional(function.function, getattr(plain, "__code__", None), kwargs)
        return _call_and_examine(partial(function.function, *args, **kwargs))


def _import_task(name: str, *, is_own: bool) -> tuple[Path, TaskFunction[..., Any]]:
    """Import a task from the current project. Another user's run must not choose among all installed functions."""
    module, _, qualname = name.partition(":")
    if module == PICKLED_MODULE:
        raise InvalidRequestError(
            "the function was defined in a notebook or in another function, so it cannot be imported; "
            "run the workflow with --in-process, or with .options(in_process=True)"
        )
    if (file := find_module_file(module)) is None or not (is_own or is_user_file(str(file))):
        raise InvalidRequestError(f"the module {module} is not in this project; run this command in its directory")
    found: Any = import_file(file)
    for attribute in qualname.split("."):
        found = getattr(found, attribute, None)
    if not isinstance(found, TaskFunction):
        raise InvalidRequestError(f"{file} has no task {qualname}; has it been renamed?")
    return file, found


def _call_and_examine(call: partial[Any]) -> bool:
    try:
        if inspect.iscoroutine(result := call()):
            import asyncio

            asyncio.run(result)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - it is what the user wants to see
        sys.stderr.write(format_user_traceback(error))
        trace = error.__traceback__
        while trace and trace.tb_next and (is_internal(file := trace.tb_frame.f_code.co_filename) or file == __file__):
            trace = trace.tb_next
        pdb.post_mortem(trace)
        return False
    return True
