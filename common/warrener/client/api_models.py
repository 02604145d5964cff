"""Gives the client the modules of `warrener.api` on demand.

Creating the models takes long, and a command needs few of them. The client therefore refers to most of them as in
`api.admin.WorkerView`, which imports the module at its first use.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "admin",
    "alerts",
    "audit",
    "datasets_and_events",
    "overview",
    "pools",
    "run_graphs",
    "schedules",
    "workflows",
]

if TYPE_CHECKING:
    from warrener.api import (
        admin,
        alerts,
        audit,
        datasets_and_events,
        overview,
        pools,
        run_graphs,
        schedules,
        workflows,
    )
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f"warrener.api.{name}")
