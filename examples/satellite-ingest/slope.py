"""Compute slopes in degrees from a grid of elevations. Usage: slope.py ELEVATIONS.npy SLOPES.npy."""

import sys

import numpy as np

ROW_SPACING_M, COLUMN_SPACING_M = 92.5, 74.4  # Three arc seconds, at 36.6 degrees north.

north, east = np.gradient(np.load(sys.argv[1]), ROW_SPACING_M, COLUMN_SPACING_M)
slopes = np.degrees(np.arctan(np.hypot(north, east)))
np.save(sys.argv[2], slopes)
print(f"The steepest slope is {slopes.max():.0f} degrees.")
