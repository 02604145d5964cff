"""Warrener's worker for the function tasks."""

from warrener import Worker

worker = Worker("bench")


@worker.function
def increment(value: int) -> int:
    return value + 1


if __name__ == "__main__":
    worker.run()
