"""The scheduler service, which expands runs into tasks, dispatches them to workers and records their results.

Start reading at `engine.py`, which explains the phases of a tick, and at `tick/tick.py`, which explains what a tick is.
"""
