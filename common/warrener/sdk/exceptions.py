"""Carries the exception of a failed task to the workflow function that has called it.

The job pickles the exception, and also describes it in plain JSON. If the pickle is too large or cannot be loaded, the
driver creates an instance of the nearest class that it knows, with the same message.
"""

from __future__ import annotations

import binascii
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from warrener.sdk import pickling
from warrener.sdk.conversion import find_object, get_module_name

_MAX_PICKLE_BYTES = 24 * 1024
_MAX_TEXT_LENGTH = 2_000


def encode_exception(error: BaseException, traceback_text: str, pickle_key: str) -> dict[str, Any]:
    """Return the JSON form of an exception."""
    classes = [f"{get_module_name(cls.__module__)}:{cls.__qualname__}" for cls in type(error).__mro__[:20]]
    fields = {"classes": classes, "traceback": _clean(traceback_text[-_MAX_TEXT_LENGTH:])}
    with suppress(Exception):
        fields["message"] = _clean(str(error)[:_MAX_TEXT_LENGTH])
    for cause in (error.__cause__, None):
        with suppress(Exception):  # The exception may hold a connection, for example.
            data = pickling.dump((error, cause), _reduce)
            if len(data) <= _MAX_PICKLE_BYTES:
                return fields | {"pickle": binascii.b2a_base64(pickling.sign(pickle_key, data) + data).decode()}
    return fields


def _clean(text: str) -> str:
    return text.encode("utf-8", "replace").decode().replace("\0", "")


def _reduce(item: Any) -> Any:
    """Pickle an exception without its constructor, whose parameters often differ from its `args`."""
    if isinstance(item, BaseException) and type(item).__reduce__ in (BaseException.__reduce__, OSError.__reduce__):
        reduced: Any = item.__reduce__()
        return _create, reduced[:2], vars(item)
    return NotImplemented


def _create(cls: Any, args: tuple[Any, ...]) -> Any:
    builtin = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    error = builtin.__new__(cls, *args)
    builtin.__init__(error, *args)
    return error


def build_exception(
    end: Mapping[str, Any], command: str, pickle_key: str, *, is_trusted: bool = False
) -> BaseException:
    """Return the exception for the `CallEnd` of a call that has failed. `command` is its script, if it has one."""
    cause = end.get("cause")
    message = str(end.get("message"))
    encoded = end.get("exception")
    if isinstance(encoded, dict) and (error := _decode(encoded, pickle_key, is_trusted=is_trusted)) is not None:
        note = f"\nIt was raised by the task {end['name']}:\n{encoded.get('traceback')}".rstrip()
        vars(error)["__notes__"] = [*getattr(error, "__notes__", ()), note]
        return error
    if cause == "exit" and command:
        return subprocess.CalledProcessError(end.get("exit_code") or 1, command, stderr=message.partition("\n")[2])
    if cause in ("oom", "timeout") or end["state"] == "expired":
        return (MemoryError if cause == "oom" else TimeoutError)(f"{end['name']}: {message}")
    if end["state"] == "invalid":
        return ValueError(f"{end['name']}: {message}")
    from warrener.core.errors import FailureCause, TaskFailedError

    known = next((one for one in FailureCause if one == cause), FailureCause.ERROR)
    return TaskFailedError(known, f"{end['name']}: {message}", exit_code=end.get("exit_code"))


def _decode(encoded: Mapping[str, Any], pickle_key: str, *, is_trusted: bool) -> BaseException | None:
    with suppress(Exception):
        error, cause = pickling.load(binascii.a2b_base64(encoded["pickle"]), pickle_key, is_trusted=is_trusted)
        if isinstance(error, BaseException):
            error.__cause__ = cause
            error.__suppress_context__ = False
            return error
    for name in encoded.get("classes", ()):
        with suppress(Exception):  # A worker must not choose what the driver imports.
            cls = find_object(name, may_import=False)
            if issubclass(cls, BaseException):
                created: BaseException = _create(cls, (encoded.get("message", ""),))
                return created
    return None
