"""Keeps track of what jobs write in the workflow's directory."""
