# Plots four years of Seattle weather data. The workflow builds a Python environment, stages in a CSV file and verifies
# its checksum, runs a script that draws the plot and writes a report, and stages out both files.
#
#     warrener run examples/seattle-weather.yaml
#     warrener run examples/seattle-weather.yaml --param first_year=2014

workflow: seattle-weather
version: "1"
description: Monthly temperatures and rain in Seattle, 2012 to 2015, as a picture and a small report.

params:
  first_year: 2012
  last_year: 2015
  results: {type: string, default: results, description: "The output directory, relative to this file."}

defaults:
  timeout: 5m
  retry: {count: 2, delay: 5s}

tasks:
  python:
    env:
      requirements: [matplotlib==3.11.2, pandas==3.1.1, vega-datasets==0.9.0]

  table:
    stage:
      - from: "file:{{ tasks.python.output.site_packages }}/vega_datasets/_data/seattle-weather.csv"
        to: data/seattle-weather.csv
        sha256: 62f0609f787158128aa2bd102967173a4953122dd4f872bf1d502cae1037df0b

  plot:
    needs: [table]
    priority: 6
    environment: python
    argv: [python, plot.py, "{{ params.first_year }}", "{{ params.last_year }}"]
    files:
      plot.py: |
        """Plot the weather for a range of years, and write a short report."""

        import json
        import os
        import sys
        from pathlib import Path

        import matplotlib

        matplotlib.use("Agg")
        import matplotlib.pyplot as plt
        import pandas as pd

        first, last = int(sys.argv[1]), int(sys.argv[2])
        table = pd.read_csv("data/seattle-weather.csv", parse_dates=["date"])
        table = table[table.date.dt.year.between(first, last)]
        if table.empty:
            sys.exit(f"the table has no day between {first} and {last}")
        print(f"{len(table)} days, {table.date.min():%Y-%m-%d} to {table.date.max():%Y-%m-%d}")

        months = table.groupby(table.date.dt.month)
        temperature = months[["temp_max", "temp_min"]].mean()
        rain = months.precipitation.sum() / table.date.dt.year.nunique()
        names = [pd.Timestamp(2000, month, 1).strftime("%b") for month in temperature.index]

        figure, axes = plt.subplots(figsize=(9, 5), layout="constrained")
        axes.bar(names, rain, color="#9ecae1", label="rain, mm a month")
        axes.set_ylabel("rain, mm a month")
        degrees = axes.twinx()
        degrees.fill_between(names, temperature.temp_min, temperature.temp_max, color="#e6550d", alpha=0.2)
        degrees.plot(names, temperature.temp_max, color="#e6550d", marker="o", label="mean daily maximum, °C")
        degrees.plot(names, temperature.temp_min, color="#756bb1", marker="o", label="mean daily minimum, °C")
        degrees.set_ylabel("temperature, °C")
        axes.set_title(f"Seattle, {first} to {last}" if first < last else f"Seattle, {first}")
        figure.legend(loc="outside lower center", ncols=3, frameon=False)
        Path("out").mkdir(exist_ok=True)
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

  results:
    needs: [plot]
    stage:
      - {from: out/seattle-weather.png, to: "file:{{ params.results }}/seattle-weather.png"}
      - {from: out/report.md, to: "file:{{ params.results }}/report.md"}
