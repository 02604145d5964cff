from warrener import task, workflow


@task
def load_price() -> int:
    return 7


@workflow(schedule={"cron": "0 4 * * *", "until": "2026-01-06T12:00:00", "misfire": "all"})  # One missed night.
def prices() -> int:
    return load_price()
