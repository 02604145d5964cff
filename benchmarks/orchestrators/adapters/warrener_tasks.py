"""The function tasks as Warrener's `@task` and `@workflow`."""

from warrener import task, workflow


@task(cache=False)
def increment(value: int) -> int:
    return value + 1


@workflow
def single(value: int) -> int:
    return increment(value)


@workflow
def chain(size: int) -> list[int]:
    value = 0
    return [value := increment(value) for _ in range(size)]
