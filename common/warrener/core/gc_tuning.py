"""Garbage collector tuning. Every process loads this module first, so it imports only built-in modules."""

from __future__ import annotations

import atexit
import gc

GC_THRESHOLDS = (10_000, 20, 20)
"""The thresholds for `gc.set_threshold`.

By default, Python collects after every 700 new objects, which takes a tenth of the CPU time at startup and in a worker.
"""
_has_user_modules = False


def set_gc_thresholds() -> None:
    """Make this process run the cyclic garbage collector less often than Python's default."""
    gc.set_threshold(*GC_THRESHOLDS)


def skip_collection_at_exit() -> None:
    """Leave it to the operating system to free the modules at exit. Python would spend a tenth of a command's time."""
    atexit.register(_freeze)


def begin_user_imports() -> None:
    """Make sure that all objects from now on are collected at exit, which flushes the files that are still open."""
    global _has_user_modules  # noqa: PLW0603 - it describes the process
    _has_user_modules = True
    atexit.register(gc.enable)


def has_user_modules() -> bool:
    """Return whether `begin_user_imports` was called."""
    return _has_user_modules


def _freeze() -> None:
    if not _has_user_modules:
        gc.freeze()


def begin_service_imports() -> None:
    """Prepare a service's process for importing its modules, which creates many objects but hardly any garbage."""
    gc.disable()


def end_service_imports() -> None:
    """Collect garbage again after `begin_service_imports`, without ever examining the objects of the modules."""
    if not gc.isenabled():
        _freeze()
        gc.enable()


class _CollectionPause:
    def __enter__(self) -> None:
        self._was_collecting = gc.isenabled()
        begin_service_imports()

    def __exit__(self, *_: object) -> None:
        if self._was_collecting:
            end_service_imports()


def pause_collection() -> _CollectionPause:
    """Collect no garbage during the imports within the context. If collection is already paused, it stays so."""
    return _CollectionPause()
