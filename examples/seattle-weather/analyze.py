"""Split or summarize a table of daily weather. Usage: analyze.py (split | yearly | monthly) TABLE.csv OUTPUT."""

import csv
import sys
from itertools import groupby
from pathlib import Path
from statistics import fmean


def write_table(rows: list[dict], path: Path) -> None:
    with path.open("w") as file:
        writer = csv.DictWriter(file, rows[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def summarize(days: list[dict]) -> dict:
    return {
        "mean_high_c": round(fmean(float(day["temp_max"]) for day in days), 1),
        "hottest_c": max(float(day["temp_max"]) for day in days),
        "coldest_c": min(float(day["temp_min"]) for day in days),
        "rain_mm": round(sum(float(day["precipitation"]) for day in days)),
        "dry_days": sum(float(day["precipitation"]) == 0 for day in days),
    }


step, table, output = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
days = list(csv.DictReader(table.read_text().splitlines()))  # They are sorted, and have dates such as 2012/01/31.
if step == "split":
    for year, group in groupby(days, lambda day: day["date"][:4]):
        write_table(list(group), output / f"{year}.csv")
    print(f"{len(days)} days, from {days[0]['date']} to {days[-1]['date']}")
elif step == "yearly":
    write_table([{"year": table.stem, **summarize(days)}], output)
else:
    months = groupby(days, lambda day: int(day["date"][5:7]))
    write_table([{"month": month, **summarize(list(group))} for month, group in months], output)
