"""Describes the stack of a job in terms of the user's own files."""

from __future__ import annotations

import importlib
import os
import sys
from typing import Any

from warrener.sdk.watching.side_effects import is_inside, is_user_code

_LOCK_HINT = (
    "Every task imports the module again, while its caller has locked this database. Open and close the connection "
    "inside the tasks, or use read_only=True everywhere. "
)
_UNDECLARED_FILE_PREFIX = "warrener.sdk.task_process.job.UndeclaredFileError: "
_SDK_DIR = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


class PackageSources:
    """The source files of a code package.

    Args:
        code: The directory of the extracted package.
        origins: The contents of its `ORIGINS_FILE`.
    """

    def __init__(self, code: str, origins: dict[str, str]) -> None:
        self._code = code
        self.origins = origins

    def get_display_name(self, path: str) -> str:
        """Return the path of a source file as the user knows it."""
        name = os.path.relpath(path, self._code) if is_inside(path, self._code) else path
        return self.origins.get(name, name)

    def locate_caller(self) -> str:
        """Return the line of the user's code that is executing."""
        frames = []
        frame: Any = sys._getframe()  # noqa: SLF001
        while frame is not None and not is_user_code(frame.f_code.co_filename, self._code):
            frames += [] if is_internal(frame.f_code.co_filename) else [frame]
            frame = frame.f_back
        frame = frame or next(iter(frames), None)  # The workflow may come from an installed package.
        return "" if frame is None else f"{self.get_display_name(frame.f_code.co_filename)}:{frame.f_lineno}"

    def format_traceback(self, error: BaseException) -> str:
        """Return a traceback without the frames of this package, and with the user's own file names."""
        import traceback

        summary = traceback.TracebackException.from_exception(error)
        pending: list[Any] = [summary]
        while pending:
            item = pending.pop()
            frames = [frame for frame in item.stack if not is_internal(frame.filename)]
            if item is summary:  # An `async def` function is called by the event loop.
                while frames and f"{os.sep}asyncio{os.sep}" in frames[0].filename:
                    del frames[0]
            item.stack[:] = frames
            pending += filter(None, (item.__cause__, item.__context__, *(getattr(item, "exceptions", None) or ())))
        # The names are replaced last, so that the source lines come from the package and not from an edited file.
        text = "".join(summary.format())
        for name, origin in self.origins.items():
            text = text.replace(f'File "{os.path.join(self._code, name)}"', f'File "{origin}"')
        return text


def is_internal(filename: str) -> bool:
    """Return whether a source file is one that tracebacks leave out."""
    return is_inside(filename, _SDK_DIR) or filename.startswith("<frozen importlib") or filename == importlib.__file__


def format_error(error: BaseException) -> str:
    """Return the class and the message of an exception, after a hint if its cause is a known pitfall."""
    return (_LOCK_HINT if _is_locked_at_import(error) else "") + _describe_error(error)


def _is_locked_at_import(error: BaseException) -> bool:
    """Return whether the top level of a module has failed to open a DuckDB database that another process has."""
    import traceback

    if "duckdb" not in type(error).__module__ or "Could not set lock" not in str(error):
        return False
    return any(frame.f_code.co_name == "<module>" for frame, _ in traceback.walk_tb(error.__traceback__))


def _describe_error(error: BaseException) -> str:
    import traceback

    summary = traceback.TracebackException(type(error), error, None)
    summary.__notes__ = None
    message = list(summary.format_exception_only())[-1].strip()
    return message.removeprefix("warrener.sdk.encoding.").removeprefix(_UNDECLARED_FILE_PREFIX)
