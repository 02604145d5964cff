"""Tells the user's own modules from those of Python, of Warrener and of libraries."""

from __future__ import annotations

import os
from functools import lru_cache
from types import ModuleType
from typing import Any


def is_user_module(module: Any) -> bool:
    """Return whether a module is a notebook, or belongs neither to Python, nor to Warrener, nor to a library."""
    if not issubclass(type(module), ModuleType):
        return False
    return module.__name__ == "__main__" or _is_user_file(module.__name__, vars(module).get("__file__") or "")


@lru_cache(maxsize=None)  # noqa: UP033 - each module is asked about very often
def _is_user_file(module: str, path: str) -> bool:
    is_installed = "/site-packages/" in path or "/dist-packages/" in path
    is_own = module.partition(".")[0] in ("warrener", "warrener_services", "warrener_plugins", "cloudpickle")
    is_standard = path.startswith(os.__file__.rpartition("/")[0] + "/")
    return path.endswith(".py") and not (is_installed or is_own or is_standard)
