"""Build the read models (views) that the REST API returns from database rows.

There is one module each for runs, task lists, data sets, limits and workers.
"""
