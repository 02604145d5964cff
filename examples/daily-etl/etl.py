"""Copy the new and changed share prices from a vendor's database into DuckDB, and summarize them by month."""

import sqlite3
from contextlib import closing
from datetime import datetime
from math import inf
from pathlib import Path

import duckdb
import pandas as pd

from warrener import current_run, now, task, workflow

WAREHOUSE = "warehouse.duckdb"


@task(inputs="vendor.db", retries=2)
def extract(since: datetime | None, until: datetime) -> pd.DataFrame:
    query = "SELECT * FROM prices WHERE updated_at > ? AND updated_at <= ?"
    bounds = [since.isoformat() if since else "", until.isoformat()]
    with closing(sqlite3.connect("file:vendor.db?mode=ro", uri=True)) as db:
        rows = pd.read_sql(query, db, params=bounds, parse_dates=["day", "updated_at"])
    # SQLite accepts any value in any column. After a failure, the next run reads these rows again.
    close, volume = (pd.to_numeric(rows[column], errors="coerce") for column in ("close", "volume"))
    is_valid = rows.day.notna() & close.between(0, inf, "neither") & volume.between(0, inf, "left")
    if not is_valid.all():
        raise ValueError(f"These rows of vendor.db lack a valid day, price or volume:\n{rows[~is_valid].to_string()}")
    return rows


@task(retries=2)
def load(rows: pd.DataFrame) -> None:
    # A row replaces the one for the same day, so a retry never duplicates it.
    with duckdb.connect(WAREHOUSE) as db:
        db.execute("CREATE TABLE IF NOT EXISTS prices (day DATE PRIMARY KEY, close DOUBLE, volume BIGINT)")
        db.register("delivered", rows)
        db.execute("INSERT OR REPLACE INTO prices SELECT day, close, volume FROM delivered")


@task(inputs=WAREHOUSE)
def write_report() -> None:
    query = "SELECT strftime(day, '%Y-%m'), count(*), avg(close) FROM prices GROUP BY ALL ORDER BY ALL"
    with duckdb.connect(WAREHOUSE, read_only=True) as db:
        lines = [f"{month}: {days} days, mean {mean:.2f}\n" for month, days, mean in db.sql(query).fetchall()]
    Path("report.txt").write_text("".join(lines))


@workflow(schedule="0 18 * * MON-FRI", zone="America/New_York")
def sync_prices() -> int:
    state = current_run().state  # It is saved only if the run succeeds.
    rows = extract(state.get("watermark"), until=now())
    if rows.empty:
        return 0
    load(rows)
    write_report()
    state["watermark"] = rows.updated_at.max().to_pydatetime()
    return len(rows)
