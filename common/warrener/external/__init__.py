"""Adapters for external jobs, which are tasks that another system runs.

base.py      the interface that adapter plug-ins implement
registry.py  finds the installed plug-ins, and limits the time of their event handlers
"""
