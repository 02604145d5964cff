"""Locates errors in the user's code, leaving out the frames of Warrener and of libraries."""

from __future__ import annotations

import ast
import glob
import inspect
import os
import shutil
import subprocess
import sys
import sysconfig
import traceback
from collections.abc import Callable
from functools import cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.sdk.introspection.changing_values import is_clock, is_random_source, iter_bodies

_INTERNAL_PREFIXES = (f"{Path(__file__).parents[1]}{os.sep}", "<frozen ", "<string>")
_LIBRARY_PREFIXES = tuple(f"{sysconfig.get_path(name)}{os.sep}" for name in ("stdlib", "purelib", "platlib"))
_PROGRAM_STARTERS = (
    os.system, os.popen,
    subprocess.Popen, subprocess.run, subprocess.call, subprocess.check_call, subprocess.check_output,
)  # fmt: skip
_FILE_REMOVERS = (os.remove, os.rename, os.replace, shutil.move, shutil.rmtree)
_DIRECTORY_LISTERS = (os.listdir, os.scandir, os.walk, glob.glob, glob.iglob)


@cache
def is_user_file(filename: str) -> bool:
    """Return whether a source file belongs neither to Warrener, nor to Python, nor to an installed package."""
    return not (filename.startswith(_INTERNAL_PREFIXES + _LIBRARY_PREFIXES) or "/site-packages/" in filename)


def format_line(filename: str, line: int | None) -> str:
    """Return `file:line`, with the file relative to the current directory if it is inside it."""
    return f"{filename.removeprefix(f'{Path.cwd()}{os.sep}')}:{line}"


def get_code(function: Callable[..., Any]) -> CodeType:
    """Return the code of a function, looking through its decorators."""
    code: CodeType = inspect.unwrap(function).__code__
    return code


def locate_function(function: Callable[..., Any]) -> str:
    """Return the file and the first line of a function."""
    return format_line(get_code(function).co_filename, get_code(function).co_firstlineno)


def locate_caller(workflow_file: str = "") -> str:
    """Return the line of user code that is running. `workflow_file` counts as such even if it is installed."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001
    while frame is not None:
        if (filename := frame.f_code.co_filename) == workflow_file or is_user_file(filename):
            return format_line(filename, frame.f_lineno)
        frame = frame.f_back
    return workflow_file


def convert_user_error(error: BaseException, filename: str) -> InvalidWorkflowError:
    """Describe an exception from importing `filename`, with only the user's part of the traceback."""
    frames = traceback.extract_tb(error.__traceback__)
    frames[:] = [frame for frame in frames if frame.filename == filename or is_user_file(frame.filename)]
    lines = traceback.format_exception_only(error)
    if isinstance(error, SyntaxError) and error.filename:
        location = format_line(error.filename, error.lineno)
        summary = f"{type(error).__name__}: {error.msg}"
    else:
        location = format_line(frames[-1].filename, frames[-1].lineno) if frames else filename
        # The errors of the decorators already begin with their location.
        prefix = f"{frames[-1].filename}:{frames[-1].lineno}: " if frames else "\0"
        summary = "".join(lines).strip().replace(prefix, "", 1)
        lines = []
    details = "".join([*frames.format(), *lines[:-1]])
    return InvalidWorkflowError([f"{location}: {summary}\n{details}".rstrip()])


def format_user_traceback(error: BaseException) -> str:
    """Return the traceback of an exception and of its causes, without the frames of Warrener."""
    trace = error.__traceback__  # Its first frame is the one that has caught it.
    summary = traceback.TracebackException(type(error), error, trace and trace.tb_next)
    pending = [summary]
    while pending:
        item = pending.pop()
        item.stack[:] = [frame for frame in item.stack if not frame.filename.startswith(_INTERNAL_PREFIXES)]
        pending += filter(None, (item.__cause__, item.__context__, *(item.exceptions or ())))
    return "".join(summary.format())


def list_replay_warnings(function: Callable[..., Any], *, with_effects: bool = False) -> list[str]:
    """Return a warning for each line of a workflow function, or of its plain helpers, that a replay may not repeat.

    Args:
        function: The workflow function.
        with_effects: Whether to name the lines that start programs, delete files or list directories, in addition to
            clocks and sources of randomness.
    """
    warnings = set[tuple[str, int, str]]()
    for body in iter_bodies(function, is_user_file):
        for call, called in body.calls.items():
            name = ast.unparse(call.func)
            if problem := _describe_changing_value(call, called) or (with_effects and _describe_effect(name, called)):
                warnings.add((body.filename, body.offset + call.lineno, f"{name}() {problem}"))
    return [f"{format_line(filename, line)}: {text}" for filename, line, text in sorted(warnings)]


def _describe_changing_value(call: ast.Call, called: object) -> str:
    if is_clock(call, called):
        return "gives another value when the workflow is replayed; use warrener.now()"
    if is_random_source(called):
        return "gives another value when the workflow is replayed; call it in a task"
    return ""


def _describe_effect(name: str, called: object) -> str:
    method = name.rpartition(".")[2] if "." in name else ""
    if called in _PROGRAM_STARTERS:
        return "starts its program again when the workflow is replayed; call it in a task"
    if called in _FILE_REMOVERS or method in ("unlink", "rmdir"):
        return "could destroy the files of finished tasks when the workflow is replayed; call it in a task"
    if called in _DIRECTORY_LISTERS or method in ("glob", "rglob", "iterdir"):
        return "fails a replay of the workflow if the directory has changed by then; call it in a task"
    return ""
