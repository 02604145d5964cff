"""Locates errors in the user's code, leaving out the frames of Warrener and of libraries."""

from __future__ import annotations

import inspect
import os
import sys
import sysconfig
import traceback
from collections.abc import Callable
from functools import cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

from warrener.core.errors import InvalidWorkflowError

_INTERNAL_PREFIXES = (f"{Path(__file__).parents[1]}{os.sep}", "<frozen ", "<string>")
_LIBRARY_PREFIXES = tuple(f"{sysconfig.get_path(name)}{os.sep}" for name in ("stdlib", "purelib", "platlib"))


@cache
def is_user_file(filename: str) -> bool:
    """Return whether a source file belongs neither to Warrener, nor to Python, nor to an installed package."""
    return not filename.startswith(_INTERNAL_PREFIXES + _LIBRARY_PREFIXES)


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
        location, summary = format_line(error.filename, error.lineno), f"{type(error).__name__}: {error.msg}"
    else:
        location = format_line(frames[-1].filename, frames[-1].lineno) if frames else filename
        # The errors of the decorators already begin with their location.
        prefix = f"{frames[-1].filename}:{frames[-1].lineno}: " if frames else "\0"
        summary, lines = "".join(lines).strip().replace(prefix, "", 1), []
    details = "".join([*frames.format(), *lines[:-1]])
    return InvalidWorkflowError([f"{location}: {summary}\n{details}".rstrip()])
