"""Explain what tasks and runs are waiting for (`warrener why`)."""
