"""Split or summarize a table of daily weather. Usage: analyze.py (split | yearly | monthly) TABLE.csv OUTPUT."""

import codecs
import csv
import re
import sys
from datetime import date
from itertools import groupby
from pathlib import Path
from statistics import fmean

# The plausible values, in mm and °C. They exclude codes for a missing value, such as -9999.
RANGES = {"precipitation": (0, 999), "temp_max": (-90, 60), "temp_min": (-90, 60)}


def parse_day(names: list[str], cells: list[str]) -> dict:
    if any("\n" in cell for cell in cells):
        raise ValueError("a quote is not closed, or a cell has a line break")
    if len(cells) != len(names):
        raise ValueError(f"the row needs {len(names)} cells, but has {len(cells)}; if 1,5 is one number, write 1.5")
    row = dict(zip(names, map(str.strip, cells), strict=True))
    if not (parts := re.fullmatch(r"(\d{4})[-/](\d\d?)[-/](\d\d?)", row.get("date", ""))):
        raise ValueError(f"write the date as 2012-01-31, not as {row.get('date', '')!r}")
    day = {"date": date(*map(int, parts.groups()))}
    for column, (low, high) in RANGES.items():
        text = row.get(column, "").replace(",", ".")
        if not (re.fullmatch(r"[+-]?\d*\.?\d+([eE][+-]?\d+)?", text) and low <= float(text) <= high):
            raise ValueError(f"{column} must be a number from {low} to {high}, not {row.get(column, '')!r}")
        day[column] = float(text)
    return day


def read_days(path: Path) -> list[dict]:
    """Return the days in their order, or exit with every line that is wrong. A spreadsheet may have saved the file."""
    data = path.read_bytes()
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    lines = data.decode("utf-16" if is_utf16 else "utf-8-sig", errors="replace").splitlines()
    start = next((n for n, line in enumerate(lines) if all(name in line.lower() for name in RANGES)), None)
    if start is None:
        sys.exit(f"{path}: no line names the columns date, {', '.join(RANGES)}.")
    separator = max(",;\t", key=lines[start].count)
    header, *rows = (
        next(csv.reader([f"{line}\n"], delimiter=separator, skipinitialspace=True)) for line in lines[start:]
    )
    names = [name.strip().lower() for name in header]
    days, mistakes = {}, []
    for number, cells in enumerate(rows, start=start + 2):
        try:
            if "".join(cells).strip():
                day = parse_day(names, cells)
                if days.setdefault(day["date"], day) is not day:
                    mistakes.append(f"{path}, line {number}: an earlier line also has {day['date']}.")
        except ValueError as error:
            mistakes.append(f"{path}, line {number}: {error}.")
    if mistakes or not days:
        sys.exit("\n".join(mistakes) or f"{path} has no days below the column names.")
    return [days[key] for key in sorted(days)]


def write_table(rows: list[dict], path: Path) -> None:
    with path.open("w") as file:
        writer = csv.DictWriter(file, rows[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def summarize(days: list[dict]) -> dict:
    return {
        "mean_high_c": round(fmean(day["temp_max"] for day in days), 1),
        "hottest_c": max(day["temp_max"] for day in days),
        "coldest_c": min(day["temp_min"] for day in days),
        "rain_mm": round(sum(day["precipitation"] for day in days)),
        "dry_days": sum(day["precipitation"] == 0 for day in days),
    }


step, table, output = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
days = read_days(table)
if step == "split":
    for year, group in groupby(days, lambda day: day["date"].year):
        write_table(list(group), output / f"{year}.csv")
    print(f"{len(days)} days, from {days[0]['date']} to {days[-1]['date']}")
elif step == "yearly":
    write_table([{"year": table.stem, **summarize(days)}], output)
else:
    months = groupby(days, lambda day: day["date"].month)
    write_table([{"month": month, **summarize(list(group))} for month, group in months], output)
