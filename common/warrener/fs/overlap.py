"""Does a second piece of blocking work on a large file while the first is under way."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context

MIN_OVERLAPPED_BYTES = 16 * 1024 * 1024


@contextmanager
def meanwhile(work: Callable[[], object], size_bytes: int) -> Iterator[None]:
    """Call a function in a thread during a block, or after it for a small file. Its error is raised at the end."""
    if size_bytes < MIN_OVERLAPPED_BYTES:
        yield
        work()
        return
    errors = list[BaseException]()

    def run() -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001 - it is raised below
            errors.append(error)

    thread = threading.Thread(target=copy_context().run, args=(run,), name="overlap")
    thread.start()
    try:
        yield
    finally:
        thread.join()
    if errors:
        raise errors[0]
