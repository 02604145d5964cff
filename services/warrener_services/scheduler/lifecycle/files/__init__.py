"""Passes files from task to task. A module imports only those above it.

layers.py             lists the manifests of a task's upstream tasks
linked_items.py       decides which files a task gets from the items to which it is linked
helper_waits.py       makes a task wait for a helper task
recreation.py         creates missing outputs again
preparation.py        holds a task back until its upstream files are available
temporary_outputs.py  deletes temporary outputs after their last reader
"""
