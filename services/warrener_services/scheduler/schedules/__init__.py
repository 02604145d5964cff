"""Starts runs at their scheduled times.

An *occurrence* is the record of one logical time of a schedule. It is either waiting, started or skipped.

- `polling.py` finds the schedules that are due, and the submitted runs that reach their `not_before` or `expires`.
- `evaluator.py` decides what happens to each logical time of one schedule.
- `occurrences.py` collects the occurrences of one tick, and creates their runs.
"""
