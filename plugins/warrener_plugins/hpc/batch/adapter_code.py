"""Carries the adapter of a batch system to an SSH host, where its package is not installed."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Sequence
from types import ModuleType

from warrener_plugins.hpc.batch.system import BatchSystem


def pack_adapter(system: type[BatchSystem]) -> list[str]:
    """Return the names of an adapter's module and class, and the text of that module."""
    return [system.__module__, system.__name__, inspect.getsource(sys.modules[system.__module__])]


def unpack_adapter(packed: Sequence[str]) -> type[BatchSystem]:
    """Run the module that `pack_adapter` has returned, and return the adapter."""
    module_name, class_name, source = packed
    module = sys.modules[module_name] = ModuleType(module_name)
    exec(compile(source, module_name, "exec"), vars(module))  # noqa: S102 - it comes from the worker, like this file
    system: type[BatchSystem] = getattr(module, class_name)
    return system
