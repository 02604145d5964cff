"""Reads and writes the texts that people see: times, sizes, error messages and JSON."""
