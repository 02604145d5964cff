"""The sentence for a disk that is too small for what is to come."""

from __future__ import annotations

from warrener.errors import Cause, TaskFailed
from warrener.values.sizes import binary_size_text


def no_room(source: str, to: str, free_bytes: int, coming_bytes: int) -> TaskFailed:
    """Return the error of a transfer that does not begin, because it would not fit."""
    free, coming = binary_size_text(free_bytes), binary_size_text(coming_bytes)
    return TaskFailed(
        Cause.STAGE, f"cannot stage {source} to {to}: {free} are free there, {coming} are to come; make room"
    )
