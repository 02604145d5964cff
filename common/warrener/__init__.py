"""Warrener is a workflow manager for science gateways and data pipelines.

This package exports the public Python API:

    from warrener import task, workflow     # write workflows as Python functions, with `shell` for commands
    from warrener import Client             # submit workflows and monitor their runs
    from warrener import Executor           # run any function on a cluster, with `concurrent.futures`

The public exceptions, such as `InvalidWorkflowError`, are exported too. Each name is imported lazily, on first use.
"""

from __future__ import annotations

import os
import sys

# ruff: noqa: PTH100, PTH113, PTH118, PTH120

if sys.platform == "win32":
    raise ImportError(
        "Warrener does not run directly on Windows. Install it in WSL: https://learn.microsoft.com/windows/wsl/install"
    )

TYPE_CHECKING = False  # Every command imports this package, and `typing` is slow to import.
if TYPE_CHECKING:
    from typing import Any

    from warrener.api.runs import RunRequest
    from warrener.client.async_client import AsyncClient
    from warrener.client.eager_calls import eager
    from warrener.client.sync_client import Client
    from warrener.core.errors import (
        ChoiceRequiredError,
        ClientClosedError,
        ConflictError,
        ForbiddenError,
        GatewayUnavailableError,
        InvalidRequestError,
        InvalidSettingsError,
        InvalidWorkflowError,
        NotFoundError,
        NotificationWarning,
        OverloadedError,
        TargetDownError,
        TaskFailedError,
        UnauthenticatedError,
        UnavailableError,
        WarrenerError,
    )
    from warrener.sdk.call_hooks import CallInfo, SoftTimeoutError, around_calls
    from warrener.sdk.decorators import shell, task, workflow
    from warrener.sdk.executor import Executor
    from warrener.sdk.futures import (
        CancelledError,
        Future,
        approve,
        as_completed,
        current_run,
        now,
        sleep,
        wait,
        wait_for,
    )
    from warrener.sdk.options import Dataset, File
    from warrener.sdk.progress import last_progress, progress
    from warrener.sdk.snakefile.controller import run_snakefile

__all__ = [
    "AsyncClient",
    "CallInfo",
    "CancelledError",
    "ChoiceRequiredError",
    "Client",
    "ClientClosedError",
    "ConflictError",
    "Dataset",
    "Executor",
    "File",
    "ForbiddenError",
    "Future",
    "GatewayUnavailableError",
    "InvalidRequestError",
    "InvalidSettingsError",
    "InvalidWorkflowError",
    "NotFoundError",
    "NotificationWarning",
    "OverloadedError",
    "RunRequest",
    "SoftTimeoutError",
    "TargetDownError",
    "TaskFailedError",
    "UnauthenticatedError",
    "UnavailableError",
    "WarrenerError",
    "approve",
    "around_calls",
    "as_completed",
    "current_run",
    "eager",
    "last_progress",
    "now",
    "progress",
    "run_snakefile",
    "shell",
    "sleep",
    "task",
    "wait",
    "wait_for",
    "workflow",
]  # fmt: skip

_EXPORT_MODULES = {
    "AsyncClient": "warrener.client.async_client",
    "Client": "warrener.client.sync_client",
    "Executor": "warrener.sdk.executor",
    "RunRequest": "warrener.api.runs",
    "eager": "warrener.client.eager_calls",
    "run_snakefile": "warrener.sdk.snakefile.controller",
    **dict.fromkeys(("CallInfo", "SoftTimeoutError", "around_calls"), "warrener.sdk.call_hooks"),
    **dict.fromkeys(("shell", "task", "workflow"), "warrener.sdk.decorators"),
    **dict.fromkeys(
        ("CancelledError", "Future", "approve", "as_completed", "current_run", "now", "sleep", "wait", "wait_for"),
        "warrener.sdk.futures",
    ),
    **dict.fromkeys(("Dataset", "File"), "warrener.sdk.options"),
    **dict.fromkeys(("last_progress", "progress"), "warrener.sdk.progress"),
    **dict.fromkeys(
        (
            "ChoiceRequiredError",
            "ClientClosedError", "ConflictError", "ForbiddenError", "GatewayUnavailableError", "InvalidRequestError",
            "UnauthenticatedError",
            "InvalidSettingsError", "InvalidWorkflowError", "NotFoundError", "OverloadedError", "TargetDownError",
            "NotificationWarning", "TaskFailedError", "UnavailableError", "WarrenerError",
        ),
        "warrener.core.errors",
    ),
}  # fmt: skip

_STANDARD_MODULES = """
    array ast asyncio base64 binascii bisect bz2 calendar collections colorsys concurrent contextlib contextvars copy
    copyreg csv ctypes dataclasses datetime decimal difflib dis email enum fcntl fnmatch fractions functools getpass
    gettext glob graphlib hashlib heapq hmac html http importlib inspect ipaddress json keyword linecache locale logging
    lzma math mimetypes mmap multiprocessing numbers opcode operator pathlib pickle platform queue quopri random re
    reprlib resource secrets select selectors shlex shutil signal socket sqlite3 ssl string struct subprocess sysconfig
    tempfile termios textwrap threading token tokenize traceback types typing unicodedata urllib uuid warnings weakref
    zipfile zlib zoneinfo
"""
"""The modules that Warrener and its libraries import in a user's program, apart from those that no file can hide."""


def describe_hidden_module(directory: str) -> str:
    """Return an error message if a directory of `sys.path` would hide a standard module that Warrener needs.

    A process has only one module of each name. This function imports nothing, because any import may be affected.
    """
    directory = os.path.abspath(directory)
    if directory == os.path.dirname(os.__file__):
        return ""
    for name in _STANDARD_MODULES.split():
        for file in (os.path.join(directory, f"{name}.py"), os.path.join(directory, name, "__init__.py")):
            if os.path.isfile(file):
                return f"{file} hides Python's own module `{name}`, which Warrener needs; give it another name"
    return ""


def __getattr__(name: str) -> Any:
    if name in _EXPORT_MODULES:
        is_first_use = _EXPORT_MODULES[name] not in sys.modules
        if is_first_use and (problem := describe_hidden_module(sys.path[0])):
            raise ImportError(problem)
        from importlib import import_module

        if "WARRENER_TASK" not in os.environ:
            import_module("warrener.sdk.caller.imported_files").watch_imports()
        return getattr(import_module(_EXPORT_MODULES[name]), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted([*globals(), *_EXPORT_MODULES])
