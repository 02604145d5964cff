"""Generators for the parts of docs/ that are derived from the code. A test checks that their output is up to date."""
