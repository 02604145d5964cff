"""Archiving and cleanup, which keep an installation small without losing important data.

archive.py       writes finished runs to compressed files
site_cleanup.py  removes a site's old directories by age, size and free space
run_status.py    looks up which runs have finished, for site cleanup
"""
