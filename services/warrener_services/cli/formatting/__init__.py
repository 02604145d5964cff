"""Runs, tasks and logs on the screen."""
