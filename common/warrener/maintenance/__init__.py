"""Cleanup, which keeps an installation small without losing important data.

collector.py     deletes the stored contents that no kept run uses
site_cleanup.py  deletes the directories and environments of old runs at a site
"""
