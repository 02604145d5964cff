"""Reads and deletes the files and the logs of runs."""
