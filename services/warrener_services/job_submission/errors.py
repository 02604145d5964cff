"""Turns errors of the operating system into failures of a task."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from warrener.core.errors import FailureCause, TaskFailedError


@contextmanager
def translate_os_errors(operation: str) -> Iterator[None]:
    """Turn an `OSError` into a `TaskFailedError` whose message starts with `operation`."""
    try:
        yield
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{operation}: {error}") from error
