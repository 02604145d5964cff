"""Housekeeping: a deployment stays small, and loses no important data.

archive.py     finished runs leave the store for compressed files
backup.py      copies of a whole deployment
cleaning.py    one cleaning of a site's folders, made of the next two
retention.py   the folders that go, by age, size and free space; pure
leftovers.py   the folders at a site, and which of them are needed
far_cleaning.py, cleaner.py   the two ends of a cleaning on a host behind SSH
run_ends.py    which runs are over, for workers that clean a site
"""
