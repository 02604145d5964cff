"""Data sets, events, waits and the cache, in every third seed."""
