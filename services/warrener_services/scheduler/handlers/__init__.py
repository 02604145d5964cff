"""Handlers for the messages, run commands and timers that a tick processes."""
