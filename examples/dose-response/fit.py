"""Fit a four-parameter logistic curve to one compound's measurements, and print the result as JSON.

The model is that of `LL.4` in the R package drc (Ritz et al. 2015, doi:10.1371/journal.pone.0146021):

    response = bottom + (top - bottom) / (1 + (dose / ic50) ** slope)

Usage: python fit.py COMPOUND MEASUREMENTS.csv
"""

import json
import math
import statistics
import sys
from typing import NamedTuple

from measurements import Points, read_files

MIN_SLOPE = 0.2
MAX_SLOPE = 8.0


class Curve(NamedTuple):
    """A fitted curve. The sum of its squared errors comes first, so that `min` finds the best curve."""

    squared_error: float
    ic50: float
    slope: float
    bottom: float
    top: float


def compute_fraction(dose: float, ic50: float, slope: float) -> float:
    """Return how far the response at a dose is from the bottom (0) to the top (1)."""
    return 1 / (1 + math.pow(dose / ic50, slope))


def fit_plateaus(points: Points, ic50: float, slope: float) -> Curve:
    """Find the best bottom and top for a given IC50 and slope, which is a linear regression."""
    fractions = [compute_fraction(dose, ic50, slope) for dose, _ in points]
    responses = [response for _, response in points]
    span, bottom = statistics.linear_regression(fractions, responses)
    errors = [bottom + span * fraction - response for fraction, response in zip(fractions, responses, strict=True)]
    return Curve(sum(error**2 for error in errors), ic50, slope, bottom, bottom + span)


def list_candidates(center: float, factor: float, low: float, high: float) -> list[float]:
    """List values from `center / factor` to `center * factor`, evenly on a logarithmic scale, and within the limits."""
    values = [center * factor ** (step / 6) for step in range(-6, 7)]
    return [min(max(value, low), high) for value in values]


def fit_curve(points: Points) -> Curve:
    """Find the curve with the least squared error on ever finer grids. Its IC50 is within the tested doses."""
    low = min(dose for dose, _ in points)
    high = max(dose for dose, _ in points)
    best = fit_plateaus(points, math.sqrt(low * high), 1.0)
    ic50_factor = math.sqrt(high / low)
    slope_factor = MAX_SLOPE
    for _ in range(16):
        ic50s = list_candidates(best.ic50, ic50_factor, low, high)
        slopes = list_candidates(best.slope, slope_factor, MIN_SLOPE, MAX_SLOPE)
        best = min(fit_plateaus(points, ic50, slope) for ic50 in ic50s for slope in slopes)
        ic50_factor = math.sqrt(ic50_factor)
        slope_factor = math.sqrt(slope_factor)
    return best


def main(compound: str, path: str) -> None:
    """Print the curve, its coefficient of determination and the measurements."""
    (points,) = read_files(path)
    curve = fit_curve(points)
    total_squares = statistics.pvariance([response for _, response in points]) * len(points)
    r_squared = 1 - curve.squared_error / total_squares
    print(json.dumps({"compound": compound, **curve._asdict(), "r_squared": r_squared, "points": points}))


if __name__ == "__main__":
    main(*sys.argv[1:])
