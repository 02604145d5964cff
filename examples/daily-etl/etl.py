"""Load each trading day's share price into SQLite, and write a report whenever a day has been loaded."""

import csv
import sqlite3
from contextlib import closing
from dataclasses import astuple, dataclass
from datetime import date
from pathlib import Path

from warrener import File, task, workflow

DATABASE = "prices.db"


@dataclass
class Price:
    symbol: str
    close: float
    volume: int


@task(awaits=File("incoming/{day}.csv", every="2s", timeout="6h"))
def extract(day: date) -> list[Price]:
    with Path(f"incoming/{day}.csv").open(newline="") as file:
        return [Price(row["symbol"], float(row["close"]), int(row["volume"])) for row in csv.DictReader(file)]


@task(retries=2, produces="prices/{day}")
def load(day: date, prices: list[Price]) -> None:
    # One transaction replaces the whole day, so a retry or a backfill never duplicates a row.
    with closing(sqlite3.connect(DATABASE)) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS prices (day TEXT, symbol TEXT, close REAL, volume INTEGER)")
        db.execute("DELETE FROM prices WHERE day = ?", [str(day)])
        db.executemany("INSERT INTO prices VALUES (?, ?, ?, ?)", [(str(day), *astuple(price)) for price in prices])


@task
def compare(day: date) -> list[str]:
    query = """
        SELECT symbol, close, 100 * (close / previous - 1)
        FROM (SELECT *, lag(close) OVER (PARTITION BY symbol ORDER BY day) AS previous FROM prices)
        WHERE day = ?
    """
    with closing(sqlite3.connect(DATABASE)) as db:
        return [
            f"{day}: {symbol} closed at {close:.2f}" + ("" if change is None else f" ({change:+.1f}%)")
            for symbol, close, change in db.execute(query, [str(day)])
        ]


@task(outputs="reports/{day}.txt")
def write_report(day: date, lines: list[str]) -> None:
    Path(f"reports/{day}.txt").write_text("".join(f"{line}\n" for line in lines))


@workflow(schedule="0 18 * * MON-FRI", zone="America/New_York", logical_date="day")
def load_prices(day: date) -> None:
    load(day, extract(day))


@workflow(on="prices/{day}", publish="reports/")
def report_prices(day: date) -> None:
    write_report(day, compare(day))
