"""Watches which files the user's code uses, in a workflow function as in a task."""
