"""Workflows as plain Python: the decorators, the serialization of values, and the entry point of function jobs.

Workers copy this package to wherever a function runs, so its modules import only the standard library.
"""
