"""The scheduler service, which expands runs into tasks, dispatches them to workers and records their results.

Start reading at `engine.py`, which lists the steps of a tick, and at `tick/tick.py`, which explains what a tick is.
"""
