"""Looks at the user's modules, functions and objects."""
