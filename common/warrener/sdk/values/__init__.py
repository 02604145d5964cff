"""Turns arguments and results into their stored form, and back."""
