"""Write report.html and ic50.csv from the results of fit.py.

Usage: python report.py UNIT FIT.json...
"""

import csv
import json
import math
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

MIN_R_SQUARED = 0.8

STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; color: #1f2933; background: white }
body { margin: 0 auto; padding: 1rem; max-width: 64rem }
h1 { font-size: 1.4rem; margin: 0 }
p, text { color: #616e7c; fill: #616e7c }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums }
th, td { padding: .35rem .5rem; border-bottom: 1px solid #e4e7eb; text-align: right }
@media (max-width: 30rem) { th, td { padding: .3rem .2rem; font-size: 12px } }
th:first-child, td:first-child { text-align: left }
main { display: grid; grid-template-columns: repeat(auto-fill, minmax(12rem, 1fr)); gap: 1rem; margin-top: 1.5rem }
figure { margin: 0 }
figcaption { font-weight: 600 }
text { font-size: 11px; text-anchor: middle }
line { stroke: #e4e7eb }
circle { fill: #2563eb; opacity: .55 }
polyline { fill: none; stroke: #1e3a8a; stroke-width: 2 }
.ic50 { stroke: #c2410c; stroke-dasharray: 4 3 }
"""


@dataclass
class Fit:
    """What fit.py has printed for one compound."""

    compound: str
    ic50: float
    slope: float
    bottom: float
    top: float
    squared_error: float
    r_squared: float
    points: list[list[float]]

    @property
    def doses(self) -> list[float]:
        """The tested doses, in ascending order."""
        return sorted(dose for dose, _ in self.points)

    @property
    def has_ic50(self) -> bool:
        """Whether the curve describes the measurements, and has its midpoint within the tested doses."""
        return self.r_squared >= MIN_R_SQUARED and self.doses[0] < self.ic50 < self.doses[-1]

    def predict(self, dose: float) -> float:
        """Return the curve's response at a dose."""
        return self.bottom + (self.top - self.bottom) / (1 + math.pow(dose / self.ic50, self.slope))


def format_row(fit: Fit) -> list[str]:
    """Format a compound's row of the table."""
    if not fit.has_ic50:
        return [fit.compound, "", "", "", "", f"{fit.r_squared:.3f}"]
    return [
        fit.compound,
        f"{fit.ic50:.4g}",
        f"{fit.slope:.2f}",
        f"{fit.bottom:.3g}",
        f"{fit.top:.3g}",
        f"{fit.r_squared:.3f}",
    ]


def draw_plot(fit: Fit, unit: str, lowest: float, highest: float) -> str:
    """Draw the measurements and the curve as SVG, with responses from `lowest` to `highest`."""
    first = fit.doses[0]
    last = fit.doses[-1]

    def to_x(dose: float) -> float:
        return round(36 + 200 * math.log(dose / first, last / first), 1)

    def to_y(response: float) -> float:
        return round(160 - 150 * (response - lowest) / (highest - lowest), 1)

    shapes = [f'<text x="136" y="196">Dose ({escape(unit)})</text>']
    for exponent in range(math.ceil(math.log10(first)), math.floor(math.log10(last)) + 1):
        x = to_x(10**exponent)
        shapes.append(f'<line x1="{x}" x2="{x}" y1="6" y2="164"/><text x="{x}" y="179">{10**exponent:g}</text>')
    step = 10 ** math.ceil(math.log10(highest - lowest) - 0.5) / 4
    for index in range(math.ceil(lowest / step), math.floor(highest / step) + 1):
        y = to_y(index * step)
        shapes.append(f'<line x1="32" x2="240" y1="{y}" y2="{y}"/><text x="16" y="{y + 4}">{index * step:g}</text>')
    shapes += [f'<circle cx="{to_x(dose)}" cy="{to_y(response)}" r="3"/>' for dose, response in fit.points]
    if fit.has_ic50:
        doses = [first * (last / first) ** (index / 60) for index in range(61)]
        curve = " ".join(f"{to_x(dose)},{to_y(fit.predict(dose))}" for dose in doses)
        shapes.append(f'<polyline points="{curve}"/>')
        shapes.append(f'<line class="ic50" x1="{to_x(fit.ic50)}" x2="{to_x(fit.ic50)}" y1="6" y2="164"/>')
    name = escape(fit.compound)
    svg = f'<svg viewBox="0 0 256 202" role="img" aria-label="Responses to {name}">{"".join(shapes)}</svg>'
    return f"<figure><figcaption>{name}</figcaption>{svg}</figure>"


def format_cells(tag: str, cells: list[str]) -> str:
    """Format a row of an HTML table. Compound names come from users, so every cell is escaped."""
    return "<tr>" + "".join(f"<{tag}>{escape(cell or '-')}</{tag}>" for cell in cells) + "</tr>"


def main(unit: str, *paths: str) -> None:
    """Write both files, with the most potent compound first."""
    if not paths:
        sys.exit("The sheet of compounds has no rows. Add one for each compound, below the column names.")
    fits = [Fit(**json.loads(Path(path).read_text())) for path in paths]
    fits.sort(key=lambda fit: (not fit.has_ic50, fit.ic50))
    header = ["Compound", f"IC50 ({unit})", "Slope", "Bottom", "Top", "R²"]
    rows = [format_row(fit) for fit in fits]
    with Path("ic50.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows([header, *rows])

    responses = [response for fit in fits for _, response in fit.points]
    plots = [draw_plot(fit, unit, min(responses), max(responses)) for fit in fits]
    page = f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Dose-response report</title>
<style>{STYLE}</style>
<h1>Dose-response report</h1>
<p>{sum(fit.has_ic50 for fit in fits)} of {len(fits)} compounds have an IC50 within the tested doses.</p>
<table>{format_cells("th", header)}{"".join(format_cells("td", row) for row in rows)}</table>
<main>{"".join(plots)}</main>
<p>The curves are four-parameter logistic fits by least squares.
The dashed line is the IC50, the dose halfway between the top and the bottom.
A fit with an R² below {MIN_R_SQUARED} is not reported.</p>
</html>
"""
    Path("report.html").write_text(page, encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
