"""Print an SVG plot of the monthly temperature and rain, with a line for each year. Usage: plot.py YEAR.csv..."""

import calendar
import csv
import sys
from itertools import cycle
from pathlib import Path

COLOURS = ["#0072b2", "#009e73", "#e69f00", "#cc79a7"]
years = {path.stem: list(csv.DictReader(path.read_text().splitlines())) for path in map(Path, sys.argv[1:])}


def draw_panel(title: str, column: str, maximum: int, left: int) -> None:
    print(f'<g transform="translate({left} 300)"><text x="176" y="-238" font-size="14">{title}</text>')
    for tick in range(4):
        y = -75 * tick
        print(f'<path d="M0 {y}h352" stroke="#ddd"/><text x="-18" y="{y + 4}">{maximum * tick // 3}</text>')
    for index, name in enumerate(calendar.month_abbr[1:]):
        print(f'<text x="{32 * index}" y="20">{name}</text>')
    for rows, colour in zip(years.values(), cycle(COLOURS)):
        points = " ".join(f"{32 * (int(row['month']) - 1)},{-225 * float(row[column]) / maximum:.1f}" for row in rows)
        print(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2.5" stroke-linejoin="round"/>')
    print("</g>")


print('<svg xmlns="http://www.w3.org/2000/svg" width="860" height="370" viewBox="0 0 860 370">')
print('<rect width="860" height="370" fill="white"/><g font-family="sans-serif" font-size="12" text-anchor="middle">')
print(f'<text x="430" y="30" font-size="18">The weather in Seattle, {min(years)} to {max(years)}</text>')
draw_panel("Mean daily high (°C)", "mean_high_c", maximum=30, left=50)
draw_panel("Rain (mm)", "rain_mm", maximum=300, left=480)
for index, (year, colour) in enumerate(zip(years, cycle(COLOURS))):
    x = 280 + 80 * index
    print(f'<path d="M{x} 348h20" stroke="{colour}" stroke-width="3"/><text x="{x + 42}" y="352">{year}</text>')
print("</g></svg>")
