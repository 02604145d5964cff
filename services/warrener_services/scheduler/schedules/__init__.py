"""Runs that the clock starts.

looks.py      when a scheduler looks for them
starts.py     submitted runs that wait for their time, or expire
schedules.py  the look at the schedules that are due, or stirred
ledger.py     the fires of one tick, and their runs
fires.py      the logical times of one schedule: missed, waiting, or started
backfills.py  the same for a range of the past
"""
