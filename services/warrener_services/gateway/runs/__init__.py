"""Starts, continues and controls runs."""
