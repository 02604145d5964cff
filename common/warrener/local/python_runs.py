"""`my_workflow.run(…)`, which runs a decorated workflow to its end and returns its result."""

from __future__ import annotations

import ast
import inspect
import linecache
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Any

from warrener.client.caller_key import get_caller_key
from warrener.client.workflow_files import load_python_workflow
from warrener.core.errors import ChoiceRequiredError, InvalidWorkflowError, TaskFailedError
from warrener.local.embedded import is_target_remote
from warrener.local.results import load_run_exception, load_run_result
from warrener.local.run_progress.printer import ProgressPrinter
from warrener.local.run_progress.updates import ProgressCallback, RunProgress
from warrener.local.runner import run_to_end
from warrener.local.ui_links import is_private_terminal
from warrener.packaging.python_definitions import CallerOptions
from warrener.packaging.user_code import format_line, locate_caller
from warrener.sdk.decorators import WorkflowFunction
from warrener.sdk.futures import DirectRunner, Request
from warrener.sdk.introspection.signatures import read_signature

_JOB_MODULE = "warrener.sdk.job_main"


def run_workflow(
    workflow: WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any], *, is_awaited: bool = False
) -> Any:
    """Run a workflow with the arguments of a call, or return a coroutine that does. See `WorkflowFunction.run`."""
    if workflow.run_options.get("in_process"):
        if is_awaited:
            return DirectRunner().call_async(Request("workflow", workflow, {}, args, dict(kwargs)))
        return run_in_process(workflow, args, kwargs)
    try:
        _check_caller(workflow)
    except InvalidWorkflowError as error:
        raise error.with_traceback(None) from None
    run = partial(_run_on_server, workflow, args, kwargs)
    if is_awaited:
        return _run_in_thread(run)
    try:
        return run(ProgressPrinter())
    except KeyboardInterrupt as interrupt:
        raise interrupt.with_traceback(None) from None  # Where this process was waiting is of no use to the user.


async def _run_in_thread(run: Callable[[ProgressCallback], Any]) -> Any:
    """Follow a run without blocking the event loop. Cancelling this has the effect of Ctrl-C."""
    import asyncio

    printer = ProgressPrinter()
    is_cancelled = False

    def show(progress: RunProgress) -> None:
        nonlocal is_cancelled
        if is_cancelled:
            is_cancelled = False
            raise KeyboardInterrupt
        printer(progress)

    def follow() -> Any:
        with suppress(KeyboardInterrupt):
            return run(show)
        return None

    following = asyncio.get_running_loop().run_in_executor(None, copy_context().run, follow)
    try:
        return await asyncio.shield(following)
    except asyncio.CancelledError:
        is_cancelled = True
        await asyncio.gather(following, return_exceptions=True)
        raise


def _run_on_server(
    workflow: WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any], show: ProgressCallback
) -> Any:
    try:
        params = _bind(workflow, args, kwargs)
        directory = Path(inspect.getfile(workflow.function)).parent
        options = dict(workflow.run_options)
        options.pop("in_process", None)
        is_remote = is_target_remote(directory, options.get("profile"), options.get("target"), options.get("on"))
        with ExitStack() as stack:
            imports_dir = Path(stack.enter_context(TemporaryDirectory(prefix="warrener-imports-")))
            caller = CallerOptions(get_caller_key(Path.cwd()), Path.cwd(), imports_dir)
            loaded = load_python_workflow(workflow, read_params=lambda _: params, is_remote=is_remote, caller=caller)
            finished = stack.enter_context(run_to_end(loaded, on_progress=show, link_stream=sys.stderr, **options))
            # The link stops working with an embedded server. Outside a terminal, it came with this command already.
            if finished.ui_hint and is_private_terminal(sys.stderr):
                show(RunProgress(notices=[finished.ui_hint]))
            if not finished.summary.has_succeeded:
                raise finished.summary.build_error() from load_run_exception(finished.client, finished.id)
            return load_run_result(finished.client, finished.id)
    except ChoiceRequiredError as error:
        error.add_note(
            "Those commands continue only the run. To continue this program too, repeat it with the choice, as in "
            f"{workflow.__name__}.options(choose={error.choices[0].choose!r}).run(…)."
        )
        raise error.with_traceback(None) from None
    except (InvalidWorkflowError, TaskFailedError) as error:
        cause = error.__cause__ if isinstance(error, TaskFailedError) else None
        raise error.with_traceback(None) from cause  # The message says where the problem is in the user's code.


def run_in_process(workflow: WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
    """Call a workflow and all of its tasks in this process. It starts without a state."""
    return DirectRunner().call(Request("workflow", workflow, {}, args, dict(kwargs)))


def _bind(workflow: WorkflowFunction[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    try:
        return read_signature(workflow.function).bind(*args, **kwargs).arguments
    except TypeError as error:
        raise InvalidWorkflowError([f"{locate_caller()}: {workflow.__name__}: {error}"]) from None


def _check_caller(workflow: WorkflowFunction[..., Any]) -> None:
    """Raise `InvalidWorkflowError` if the run would be started again by its own tasks, or is started by a task."""
    namespace = inspect.unwrap(workflow.function).__globals__
    frame: FrameType | None = sys._getframe()  # noqa: SLF001
    while frame is not None:
        if frame.f_globals is namespace and frame.f_code.co_name == "<module>" and not _is_guarded(frame):
            message = (
                f"{format_line(frame.f_code.co_filename, frame.f_lineno)}: this line runs {workflow.__name__} whenever "
                'the file is imported, and every task imports it; move it under if __name__ == "__main__":'
            )
            raise InvalidWorkflowError([message])
        if frame.f_globals.get("__name__") == _JOB_MODULE:
            message = (
                f"{locate_caller()}: a task cannot run the workflow {workflow.__name__}; "
                "call it from a workflow function, or use Client().submit() for a separate run"
            )
            raise InvalidWorkflowError([message])
        frame = frame.f_back


def _is_guarded(frame: FrameType) -> bool:
    """Return whether the current top-level statement of a module is not executed when a job imports the module."""
    if frame.f_globals.get("__name__") != "__main__":
        return False
    # A notebook or the REPL is never imported.
    lines = (
        linecache.getlines(frame.f_code.co_filename)
        if frame.f_code.co_filename == frame.f_globals.get("__file__")
        else []
    )
    try:
        statements = ast.parse("".join(lines)).body
    except SyntaxError:
        return True
    current = [node for node in statements if node.lineno <= frame.f_lineno <= (node.end_lineno or node.lineno)]
    return not current or any(getattr(node, "id", None) == "__name__" for node in ast.walk(current[0]))
