"""Warrener's worker for the function tasks."""

from warrener import task


@task(worker="bench")
def increment(value: int) -> int:
    return value + 1
