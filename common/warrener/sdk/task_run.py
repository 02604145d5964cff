"""Knows the run to which the task that is executing belongs."""

from __future__ import annotations

import os
import sys
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from warrener.sdk.call_server import ServedCall

process_run = ""
"""The run of this process's tasks, if they all have the same one."""
eager_run: ContextVar[str] = ContextVar("warrener_eager_run", default="")
"""The ID of the call that the eager mode is making."""


def find_served_call() -> ServedCall | None:
    """Return the call of a long-running worker that is running in this context, if there is one."""
    server = sys.modules.get("warrener.sdk.call_server")  # Only the processes of such workers import it.
    call: ServedCall | None = server and server.find_call()  # type: ignore[assignment]
    return call


def find_task_run() -> str:
    """Return the ID of the run, or nothing outside a task."""
    call = find_served_call()
    return eager_run.get() or (process_run if call is None else str(call.request["run"]))


def find_task_attempt() -> int:
    """Return the number of the attempt of the task that is executing."""
    call = find_served_call()
    return int(os.environ.get("WARRENER_ATTEMPT", "1") if call is None else call.request["attempt"])


def find_call_token() -> str:
    """Return the token with which the call that is executing on a worker can use the gateway, or nothing."""
    server = sys.modules.get("warrener.sdk.call_server")
    call = server and (server.find_call() or next(iter(server.isolated_calls), None))
    return (call and call.request["token"]) or ""
