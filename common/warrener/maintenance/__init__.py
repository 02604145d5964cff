"""Archiving and cleanup, which keep an installation small without losing important data.

archive.py       writes finished runs to compressed files
collector.py     deletes the stored contents that no kept run uses
site_cleanup.py  deletes the directories and environments of old runs at a site
"""
