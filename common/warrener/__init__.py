"""Warrener: a workload manager for science gateways and data pipelines.

    from warrener import Client, Workflow        submit and watch
    from warrener import Worker                  register functions for `call` tasks

Every error is here too: `from warrener import InvalidWorkflow`. Each name is loaded at its first use.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from warrener.api.runs import RunAsked
    from warrener.client.async_client import AsyncClient
    from warrener.client.sync_client import Client
    from warrener.core.errors import (
        ClientClosedError,
        Conflict,
        GatewayUnavailable,
        InvalidSettings,
        InvalidWorkflow,
        NotFound,
        Overloaded,
        Refused,
        TargetDown,
        TaskFailed,
        Unavailable,
        WarrenerError,
    )
    from warrener.relay.submissions import Submissions
    from warrener.worker.functions.progress import last_progress, progress
    from warrener.worker.functions.worker import Worker
    from warrener.workflow.builder import Task, Workflow

__all__ = [
    "AsyncClient", "Client", "ClientClosedError", "Conflict", "GatewayUnavailable", "InvalidSettings",
    "InvalidWorkflow", "NotFound", "Overloaded", "Refused", "RunAsked", "Submissions", "TargetDown", "Task",
    "TaskFailed", "Unavailable", "WarrenerError", "Worker", "Workflow", "last_progress", "progress",
]  # fmt: skip

_HOMES = {
    "AsyncClient": "warrener.client.async_client",
    "Client": "warrener.client.sync_client",
    "RunAsked": "warrener.api.runs",
    "Submissions": "warrener.relay.submissions",
    "Task": "warrener.workflow.builder",
    "Worker": "warrener.worker.functions.worker",
    "Workflow": "warrener.workflow.builder",
    **dict.fromkeys(("last_progress", "progress"), "warrener.worker.functions.progress"),
    **dict.fromkeys(
        (
            "Conflict", "GatewayUnavailable", "InvalidSettings", "InvalidWorkflow", "NotFound", "Overloaded", "Refused",
            "TargetDown", "TaskFailed", "Unavailable", "WarrenerError", "ClientClosedError",
        ),
        "warrener.errors",
    ),
}  # fmt: skip


def __getattr__(name: str) -> Any:
    if name in _HOMES:
        return getattr(import_module(_HOMES[name]), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted([*globals(), *_HOMES])
