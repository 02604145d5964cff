"""Plot the weather of a range of years, and write a short report. Usage: analyze.py TABLE.csv FIRST LAST."""

import json
import os
import sys
from pathlib import Path

import pandas as pd
from matplotlib.figure import Figure

first, last = int(sys.argv[2]), int(sys.argv[3])
table = pd.read_csv(sys.argv[1], parse_dates=["date"])
table = table[table.date.dt.year.between(first, last)]
if table.empty:
    sys.exit(f"The table has no day between {first} and {last}.")
print(f"{len(table)} days, {table.date.min():%Y-%m-%d} to {table.date.max():%Y-%m-%d}")

months = table.groupby(table.date.dt.month)
temperature = months[["temp_max", "temp_min"]].mean()
rain = months.precipitation.sum() / table.date.dt.year.nunique()
names = [pd.Timestamp(2000, month, 1).strftime("%b") for month in temperature.index]

figure = Figure(figsize=(9, 5), layout="constrained")
axes = figure.subplots()
axes.bar(names, rain, color="#9ecae1", label="rain, mm a month")
axes.set_ylabel("rain, mm a month")
degrees = axes.twinx()
degrees.fill_between(names, temperature.temp_min, temperature.temp_max, color="#e6550d", alpha=0.2)
degrees.plot(names, temperature.temp_max, color="#e6550d", marker="o", label="mean daily maximum, °C")
degrees.plot(names, temperature.temp_min, color="#756bb1", marker="o", label="mean daily minimum, °C")
degrees.set_ylabel("temperature, °C")
axes.set_title(f"Seattle, {first} to {last}" if first < last else f"Seattle, {first}")
figure.legend(loc="outside lower center", ncols=3, frameon=False)
figure.savefig("out/seattle-weather.png", dpi=120)

warmest = table.loc[table.temp_max.idxmax()]
wettest = table.loc[table.precipitation.idxmax()]
facts = {
    "days": len(table),
    "warmest_day": f"{warmest.date:%Y-%m-%d}",
    "warmest_c": float(warmest.temp_max),
    "wettest_day": f"{wettest.date:%Y-%m-%d}",
    "wettest_mm": float(wettest.precipitation),
    "dry_days": int((table.precipitation == 0).sum()),
}
lines = [
    f"# Seattle's weather, {first} to {last}",
    "",
    f"- {facts['days']} days, {facts['dry_days']} of them without rain",
    f"- warmest: {facts['warmest_day']}, {facts['warmest_c']:.1f} °C",
    f"- wettest: {facts['wettest_day']}, {facts['wettest_mm']:.1f} mm",
    "",
    "Source: NOAA, as carried by the Python package vega-datasets.",
]
Path("out/report.md").write_text("\n".join(lines) + "\n")
Path(os.environ["WARRENER_OUTPUT"]).write_text(json.dumps(facts))
