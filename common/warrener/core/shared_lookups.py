"""Lets the jobs of one list share what is equal for all of them, such as the real path of their project.

Nothing is kept beyond the preparation of that list, so a later job never sees an outdated answer. The checks that a
command makes before it submits a run share their work in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

T = TypeVar("T")

_found = ContextVar[dict[Hashable, Any] | None]("shared_lookups", default=None)


@contextmanager
def sharing_lookups(found: dict[Hashable, Any]) -> Iterator[None]:
    """Let `share` keep its results in a dictionary during a block, and in the threads that the block waits for."""
    token = _found.set(found)
    try:
        yield
    finally:
        _found.reset(token)


def share(key: Hashable, find: Callable[[], T]) -> T:
    """Return the result of `find`, which is called once for a key while lookups are shared. Errors are not kept."""
    found = _found.get()
    if found is None:
        return find()
    if key not in found:
        found[key] = find()
    result: T = found[key]
    return result
