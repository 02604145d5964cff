"""Repeats a task for `warrener debug`.

This process acts as a job worker of the user's own server, with a dispatch that no scheduler knows. The job therefore
gets its files and its software from the same code as a real attempt.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import pdb  # noqa: T100
import secrets
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AsyncExitStack, chdir, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from warrener.api.run_files import TaskInputsView
from warrener.api.tasks import TaskDetailView
from warrener.client.local_server import LocalServerSession
from warrener.client.sync_client import Client
from warrener.config.state_directory import STATE_DIR_NAME
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import ConflictError, InvalidRequestError
from warrener.core.shell_and_paths import R_MARKDOWN_SUFFIXES, STRICT_BASH, build_script_command, format_command
from warrener.files.base import MissingContentError
from warrener.fs.python_projects import find_project_root
from warrener.local.results import download_arguments
from warrener.local.run_summary import format_command_lines, read_command
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import Layer
from warrener.messages.signing import read_keys
from warrener.messages.state_keys import list_spec_keys
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_queue_target
from warrener.model.task_states import TaskState
from warrener.packaging.python_files import find_module_file, import_file
from warrener.packaging.user_code import format_user_traceback, is_user_file
from warrener.runtime.logs import configure_logs
from warrener.sdk.caller.state import apply_changes
from warrener.sdk.decorators import TaskFunction
from warrener.sdk.encoding import STATE_ARGUMENT, SerializationError, drop_hidden_arguments
from warrener.sdk.job_protocol import PICKLED_MODULE
from warrener.sdk.state_encryption import add_keys
from warrener.sdk.storage import ValueStore
from warrener.sdk.task_process.job import bind_positional, decode_argument, find_decorated
from warrener.sdk.task_process.tracebacks import is_internal
from warrener.sdk.values.secret_arguments import has_secrets, reveal
from warrener.sdk.values.serialization import Decoder
from warrener.worker.executor import AssignedAttempt
from warrener.worker.targets import create_provider
from warrener_services.cli.formatting.terminal import format_one_line, print_stderr
from warrener_services.cli.launch.local_settings import load_worker_settings
from warrener_services.job_submission.factory import open_executor
from warrener_services.job_submission.kinds.scripts import LAUNCHER_VARIABLE

_SHELL_SCRIPT = """\
chmod +x .command*.sh
export PS1='(debug) $WARRENER_TASK$ ' HISTFILE="${WARRENER_OUTPUT%/*}/history"
echo ./.command.sh >"$HISTFILE"
[ -z "${BASH-}" ] || exec "$BASH" --norc
exec /bin/sh
"""
"""Starts the user's shell. A startup file could put other software before that of the job, so none is read."""
_MAX_SHOWN_LINES = 30
_FIRST_UNUSED_NUMBER = 500_000_000
"""No task has such a number, so the directories, the checkpoint and the kept files of real attempts stay untouched."""
_STATUS_INTERVAL_S = 2.0


def load_task(client: Client, run: str, name: str | None) -> TaskDetailView:
    """Return a task that has started or was cached. The default is the one that failed the run.

    Raises:
        InvalidRequestError: If the task has not started, or is a map.
    """
    status = client.get_status(run, max_tasks=200)
    failed = [task.name for task in status.tasks if task.state is TaskState.FAILED and not task.is_workflow_function]
    hint = f"; the failed tasks are {', '.join(failed[:10])}" if failed else ""
    if name is None and not (status.failure and status.failure.task):
        raise InvalidRequestError(f"run {status.id} has not failed because of a task; specify one{hint}")
    if not name and status.failure:
        name = status.failure.task
    task = client.get_task(status.id, name or "")
    if task.is_map:
        raise InvalidRequestError(
            f"{task.name} is a map; specify one of the items in `warrener tasks list {status.id}`"
        )
    if not (task.attempt or task.cache_hit or task.state is TaskState.SUCCEEDED):
        raise InvalidRequestError(f"{task.name} has not started (state: {task.state}), so it cannot be debugged{hint}")
    return task


def debug_task(client: Client, task: TaskDetailView) -> int:
    """Let the user examine a task, and return the exit code for the command.

    Raises:
        InvalidRequestError: If this task cannot be debugged here, or its code or arguments are not available.
        ConflictError: If its inputs are no longer stored.
    """
    if task.is_workflow_function:
        raise InvalidRequestError(
            "this is the workflow function itself; to debug it, add breakpoint() and use `warrener run --in-process`"
        )
    inputs = client.get_task_inputs(task.run, task.name)
    if task.kind != TaskKind.JOB or ("function" in inputs.spec and not task.is_dynamic):
        raise InvalidRequestError(
            f"{task.name} is neither a command nor a call of a @task function in a job, so it cannot be debugged; "
            f"see `warrener status {task.run}/{task.name}`"
        )
    remote = client._connection.remote  # noqa: SLF001
    if remote is not None and remote.location.host:
        if "function" not in inputs.spec:
            return remote.run_on_host("debug", task.run, task.name)
        print_stderr(f"warning: the call is repeated on this machine, without the files on {remote.location.host}")
    if "function" not in inputs.spec:
        return _debug_command(client, task, inputs)
    # The function runs in the project, so it gets its upstream files there, as a command with these inputs would.
    spec = {name: value for name, value in inputs.spec.items() if name not in ("code", "environment", "secrets")}
    local = inputs.model_copy(update={"spec": spec | {"workdir": "project"}, "task_queue": ""})
    has_files = inputs.layers and _find_own_session(client) is not None
    with _rebuild_job(client, task, local, {"function": None}) if has_files else nullcontext():
        if not _debug_function(client, task, {"kwargs": {}} | inputs.spec):
            return 1
    print_stderr(f"{format_one_line(task.name)} has succeeded this time. The run has not changed.")
    return 0


def _debug_command(client: Client, task: TaskDetailView, inputs: TaskInputsView) -> int:
    configure_logs("error")
    spec = inputs.spec
    steps = {".command-before.sh": spec.get("before"), ".command.sh": spec, ".command-after.sh": spec.get("after")}
    scripts = {name: _format_script(step["argv"]) for name, step in steps.items() if step}
    if spec.get("script", "").endswith((".py", ".ipynb", *R_MARKDOWN_SUFFIXES)):
        scripts[".command.sh"] = f'{spec["argv"][0]} "${LAUNCHER_VARIABLE}" {format_command(spec["argv"][1:])}\n'
    changes = {"argv": build_script_command(_SHELL_SCRIPT), "files": spec.get("files", {}) | scripts}
    # Through a link, or in the project, an edit would reach the store or the user's own files.
    isolated = inputs.model_copy(update={"spec": spec | {"workdir": "private", "input_mode": "copy"}})
    with _rebuild_job(client, task, isolated, changes | {"before": None, "after": None}) as run_shell:
        print_stderr(f"This directory has copies of the inputs of {format_one_line(task.name)}. `exit` deletes it.")
        if spec.get("workdir") == "project":
            print_stderr("The job itself works in the project, where it also sees files that it does not declare.")
        print_stderr("\n".join(format_command_lines(read_command(client, task))))
        for name in spec.get("rendered_files", ()):
            lines = spec["files"][name].splitlines()
            print_stderr(f"{format_one_line(name)}, as it was rendered:")
            print_stderr("\n".join(f"  {format_one_line(line)}" for line in lines[:_MAX_SHOWN_LINES]))
            if len(lines) > _MAX_SHOWN_LINES:
                print_stderr(f"  … and {len(lines) - _MAX_SHOWN_LINES:,} more lines")
        print_stderr(f"To run it: {'; '.join(f'./{name}' for name in scripts)}")
        return run_shell()


def _format_script(argv: list[str]) -> str:
    """Return a script without a `#!` line, which the user's shell runs itself, because an image may have no bash."""
    options = "set -eu; (set -o pipefail) 2>/dev/null && set -o pipefail\n" if tuple(argv[:-1]) == STRICT_BASH else ""
    if "'**'" in argv[-1]:  # Only a job gets the files of such a pattern as a list.
        options += "shopt -s globstar 2>/dev/null || true\n"
    return f"{options}{format_command(argv)}\n"


@contextmanager
def _rebuild_job(
    client: Client, task: TaskDetailView, inputs: TaskInputsView, changes: Mapping[str, Any]
) -> Iterator[Callable[[], int]]:
    """Give a job its files, and yield a function that runs it on the terminal. See `JobExecutor.rebuild`."""
    advice = "to debug it, run the workflow on your own machine or on an SSH target"
    if (session := _find_own_session(client)) is None:
        raise InvalidRequestError(f"{task.name} ran on a shared server, whose workers offer no shell; {advice}")
    settings = load_worker_settings(session, get_queue_target(inputs.task_queue))
    run = client.get_status(task.run, max_tasks=0)
    provider = create_provider(settings)
    if not provider.supports_terminal:
        raise InvalidRequestError(f"{task.name} ran on the target {settings.target}, which offers no shell; {advice}")
    dispatch = Dispatch(
        run=run.id, n=_FIRST_UNUSED_NUMBER + secrets.randbelow(_FIRST_UNUSED_NUMBER), attempt=task.attempt or 1,
        task_name=task.name, workflow=run.workflow, task_kind=TaskKind.JOB, project=run.project, body=inputs.spec,
    ).model_copy(update={"layers": [*map(Layer._make, inputs.layers)]})  # fmt: skip
    assignment = AssignedAttempt(dispatch, provider.site, "", InstanceId(""), None, _print_log)

    async def rebuild() -> Callable[[], int]:
        target = await (await stack.enter_async_context(provider)).create_target()
        executor = await stack.enter_async_context(open_executor(provider, target))
        status = asyncio.create_task(_print_status(assignment))
        try:
            job = await stack.enter_async_context(executor.rebuild(assignment, changes))
        except MissingContentError as error:
            raise ConflictError(
                f"{task.name} needs {error}, which was temporary or has been cleaned up; "
                "run the workflow again with --force, and without `temporary` for that file"
            ) from None
        finally:
            await cancel_and_wait(status)
        if assignment.warning:
            print_stderr(f"warning: {assignment.warning}")
        return lambda: runner.run(provider.run_interactively(target, job))

    # The loop does not run in between, because an async function of the user needs its own.
    with asyncio.Runner() as runner:
        stack = AsyncExitStack()
        try:
            yield runner.run(rebuild())
        finally:
            runner.run(stack.aclose())


def _find_own_session(client: Client) -> LocalServerSession | None:
    """Return a session that describes the server, if this process can use its directories."""
    remote = client._connection.remote  # noqa: SLF001
    if remote is None or remote.location.host:
        return client._connection.local_session  # noqa: SLF001
    session = LocalServerSession(remote.configuration)
    session.state_dir = Path(remote.location.directory, STATE_DIR_NAME)
    return session


def _print_log(_stream: str, text: str, _missing_bytes: int = 0) -> None:
    print_stderr(text.strip())


async def _print_status(assignment: AssignedAttempt) -> None:
    """Say what the staging of the inputs is waiting for, such as a transfer or a login, until cancelled."""
    shown = ""
    while True:
        await asyncio.sleep(_STATUS_INTERVAL_S)
        if assignment.progress and assignment.progress.message not in ("", shown):
            shown = assignment.progress.message
            print_stderr(shown)


def _debug_function(client: Client, task: TaskDetailView, spec: Mapping[str, Any]) -> bool:
    is_own = client._connection.is_own  # noqa: SLF001 - the jobs of such a server run as this user anyway
    file, function = _import_task(spec["function"], is_own=is_own)
    plain = inspect.unwrap(function.function)
    if is_own:  # The variables of another user's task could make this process run any code.
        os.environ.update(spec.get("env", {}))
    if absent := [name for name in (*spec.get("env", ()), *spec.get("secrets", ())) if name not in os.environ]:
        sys.stderr.write(f"warning: the task had these variables, which are not set here: {', '.join(absent)}\n")
    directory = spec["directory"] if is_own and Path(spec.get("directory") or "-").is_dir() else find_project_root(file)
    with TemporaryDirectory(prefix="warrener-debug-") as scratch, chdir(directory):
        try:
            download_arguments(client, task.run, task.name, spec["kwargs"], Path(scratch))
            decoder = Decoder(ValueStore(scratch), may_import=is_own, trusts_all=is_own)
            has_keys = is_own and _add_server_keys(client, task, spec)
            if has_secrets(spec) and not has_keys:
                raise SerializationError("some are encrypted; run this command on the server's host")  # noqa: TRY301
            nodes = drop_hidden_arguments(reveal(spec).body["kwargs"])
            kwargs = {name: decode_argument(plain, name, node, decoder) for name, node in nodes.items()}
            if is_own:  # The state of another user's task could make this process run any code.
                _take_state(decoder.decode(spec["kwargs"].get(STATE_ARGUMENT, {})), has_keys=has_keys)
        except SerializationError as error:
            raise InvalidRequestError(f"the arguments of {task.name} cannot be loaded: {error}") from None
        args = bind_positional(function.function, getattr(plain, "__code__", None), kwargs)
        return _call_and_examine(partial(function.function, *args, **kwargs))


def _add_server_keys(client: Client, task: TaskDetailView, spec: Mapping[str, Any]) -> bool:
    """Let this process decrypt what a task has got, if it can. Only a server on this host has the keys here."""
    session = client._connection.local_session  # noqa: SLF001
    if session is None or session.state_dir is None:
        return False
    keys_dir = Path(session.configuration.get("keys") or session.state_dir / "keys")
    project = client.get_status(task.run, max_tasks=0).project
    add_keys(list_spec_keys(read_keys(keys_dir).claims, project, spec))
    return True


def _take_state(state: Mapping[str, Any], *, has_keys: bool) -> None:
    """Give this process the state that a task has got from its caller."""
    if not has_keys:
        if state.keys() & {"values", "process"}:
            raise SerializationError("the state of its caller is encrypted; run this command on the server's host")
        state = {"seeds": state.get("seeds", {})}
    apply_changes(state, is_private=False)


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
    found = find_decorated(found)
    if not isinstance(found, TaskFunction):
        raise InvalidRequestError(f"{file} has no task {qualname}; has it been renamed?")
    return file, found


def _call_and_examine(call: partial[Any]) -> bool:
    try:
        result = call()
        if inspect.iscoroutine(result):
            asyncio.run(result)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - it is what the user wants to see
        sys.stderr.write(format_user_traceback(error))
        trace = error.__traceback__
        while trace and trace.tb_next and (is_internal(file := trace.tb_frame.f_code.co_filename) or file == __file__):
            trace = trace.tb_next
        pdb.post_mortem(trace)
        return False
    return True
