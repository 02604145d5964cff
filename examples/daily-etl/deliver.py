"""Play the data vendor: add the prices up to a day to vendor.db. Usage: deliver.py DAY

The prices are Google's, from August 2004 to 14 October 2008. Matplotlib ships them as sample data.
"""

import sqlite3
import sys
from contextlib import closing
from datetime import UTC, datetime

from matplotlib.cbook import get_sample_data

prices, updated_at = get_sample_data("goog.npz")["price_data"], datetime.now(UTC).isoformat()
rows = [(str(row["date"]), float(row["close"]), int(row["volume"]), updated_at) for row in prices]
with closing(sqlite3.connect("vendor.db")) as db, db:
    db.execute("CREATE TABLE IF NOT EXISTS prices (day TEXT PRIMARY KEY, close REAL, volume INTEGER, updated_at TEXT)")
    db.executemany("INSERT OR IGNORE INTO prices VALUES (?, ?, ?, ?)", [row for row in rows if row[0] <= sys.argv[1]])
    print(f"Delivered {db.total_changes} prices.")
