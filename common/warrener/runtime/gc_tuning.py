"""Garbage collector tuning. This module imports no other Warrener module, so that it can be loaded first."""

from __future__ import annotations

import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager

GC_THRESHOLDS = (10_000, 20, 20)
"""The thresholds for `gc.set_threshold`.

By default, Python collects after every 700 new objects, which takes a tenth of the CPU time at startup and in a worker.
"""


def set_gc_thresholds() -> None:
    """Make this process run the cyclic garbage collector less often than Python's default."""
    gc.set_threshold(*GC_THRESHOLDS)


def skip_collection_at_exit() -> None:
    """Leave it to the operating system to free the modules at exit. Python would spend a tenth of a command's time.

    Do not call this in a process that imports a user's module, whose open files may rely on that collection.
    """
    atexit.register(gc.freeze)


def begin_service_imports() -> None:
    """Prepare a service's process for importing its modules, which creates many objects but hardly any garbage."""
    gc.disable()


def end_service_imports() -> None:
    """Collect garbage again after `begin_service_imports`, without ever examining the objects of the modules."""
    if not gc.isenabled():
        gc.freeze()
        gc.enable()


@contextmanager
def pause_collection() -> Iterator[None]:
    """Collect no garbage during the imports within the context. If collection is already paused, it stays so."""
    was_collecting = gc.isenabled()
    begin_service_imports()
    try:
        yield
    finally:
        if was_collecting:
            end_service_imports()
