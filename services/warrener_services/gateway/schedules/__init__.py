"""Deployed workflows.

found.py      a deployed workflow by its name, and a run of it
deploying.py  new versions
backfills.py  new backfills
shown.py      the views
"""
