from pathlib import Path

from warrener import task, workflow


@task
def book() -> set[str]:
    with Path("ledger.txt").open("a") as ledger:
        ledger.write("booked\n")
    return {"booking"}  # JSON cannot represent this value.


@task
def send(bookings: set[str]) -> str:
    if not Path("repaired").exists():
        raise ConnectionError("the bank is down")
    return f"sent {min(bookings)}"


@workflow
def payment() -> str:
    return send(book())
