"""Ends a process that has run a user's code, faster than an exiting interpreter would."""

from __future__ import annotations

import atexit
import gc
import io
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile

_FILE_CLASSES = frozenset({io.IOBase, io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom})


def freeze_process() -> None:
    """Make `finalize` leave alone all modules and objects that exist now. A collection would copy their pages."""
    sys.modules[__name__] = sys.modules.pop(__name__)
    gc.freeze()


def run_exit_handlers() -> None:
    """Wait for the threads that are no daemons, and call what has been registered with `atexit`."""
    threading._shutdown()  # type: ignore[attr-defined]  # noqa: SLF001 - `multiprocessing` does the same
    atexit._run_exitfuncs()  # noqa: SLF001


def finalize(release_frozen: Callable[[set[type]], None] = lambda _: None) -> None:
    """Do what an exiting interpreter does for the job's own threads, exit handlers and open files.

    A real exit would also take all libraries apart, which takes several times as long as a short job.
    `release_frozen` is called with the classes of the job's objects, just before the last collection.
    """
    run_exit_handlers()
    objects = gc.get_objects()  # These are only the job's objects, because the others are frozen.
    classes = {*map(type, objects)}
    # `issubclass` would ask all subclasses of `io.IOBase`.
    files = {one for one in classes if not _FILE_CLASSES.isdisjoint(one.__mro__)}
    for item in objects if files else ():
        if type(item) in files:
            with suppress(Exception):
                item.flush()
    objects = item = []
    for name in [*takewhile(__name__.__ne__, reversed(sys.modules))]:
        del sys.modules[name]
    release_frozen(classes)
    del classes, files
    gc.collect()
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
