"""The checks of `warrener admin doctor`.

The `check_…` functions gather facts, and the `evaluate_…` functions turn those facts into findings without I/O.
"""
