"""Looks behind the variables that `lazy import` assigns.

Until its first use, such a variable holds a placeholder. Python replaces that when code names the variable, but not
when the module's dictionary is read.
"""

from __future__ import annotations

import sys
import types
from contextlib import suppress
from typing import Any

_PLACEHOLDER: Any = getattr(types, "LazyImportType", None)


def is_lazy(value: Any) -> bool:
    """Return whether a value is the placeholder of a lazy import."""
    return type(value) is _PLACEHOLDER


def resolve(value: Any) -> Any:
    """Return what a placeholder stands for, which may import a module. Any other value is returned as it is."""
    return value.resolve() if is_lazy(value) else value


def peek(value: Any, _outer: tuple[int, ...] = ()) -> Any:
    """Do what `resolve` does, unless that would import a module."""
    if is_lazy(value) and id(value) not in _outer:  # `lazy from . import x` in a package names its own variable.
        name = repr(value).split("'")[1]  # The placeholder has no attribute with its name.
        module, _, member = name.rpartition(".")
        members = vars(sys.modules[module]) if module in sys.modules else {}
        with suppress(ImportError):
            if name in sys.modules or (member in members and not is_lazy(peek(members[member], (*_outer, id(value))))):
                return value.resolve()
    return value
