"""Adapters for external jobs, which are tasks that another system runs.

base.py      the interfaces that adapter and converter plug-ins implement
adapters.py  the built-in `http` and `command` adapters
registry.py  finds the installed plug-ins, and limits the time of their event handlers
"""
