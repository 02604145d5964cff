"""Compute slopes in degrees from a grid of elevations. Usage: slope.py ELEVATIONS.npy SLOPES.npy."""

import sys

import numpy as np

ROW_SPACING_M, COLUMN_SPACING_M = 92.5, 74.4  # Three arc seconds, at 36.6 degrees north.
LOWEST_M, HIGHEST_M = -11_000, 9_000  # This excludes NaN, and codes for a missing value such as -32768.

try:
    elevations = np.load(sys.argv[1]).astype(float)
except (ValueError, EOFError):
    sys.exit(f"{sys.argv[1]} is not a complete .npy file of numbers. Fetch the granule again.")
if elevations.ndim != 2 or min(elevations.shape) < 2:
    sys.exit(f"{sys.argv[1]} must be a grid of at least 2 by 2 elevations, but has the shape {elevations.shape}.")
if len(gaps := np.argwhere(~((elevations >= LOWEST_M) & (elevations <= HIGHEST_M)))):
    sys.exit(f"{sys.argv[1]} lacks a valid elevation in {len(gaps)} of its cells, first at {gaps[0].tolist()}.")

north, east = np.gradient(elevations, ROW_SPACING_M, COLUMN_SPACING_M)
slopes = np.degrees(np.arctan(np.hypot(north, east)))
np.save(sys.argv[2], slopes)
print(f"The steepest slope is {slopes.max():.0f} degrees.")
