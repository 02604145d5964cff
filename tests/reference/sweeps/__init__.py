"""Generated sweeps over a matrix and a sheet, whose results are compared with those of nested loops in bash."""
