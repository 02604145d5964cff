from warrener import approve, task, workflow


@task
def square(n: int) -> int:
    return n * n


@task
def add(numbers: list[int]) -> int:
    return sum(numbers)


@workflow
def squares() -> int:
    numbers = square.map([2, 3])
    return add(numbers) if approve("Add them?") else 0
