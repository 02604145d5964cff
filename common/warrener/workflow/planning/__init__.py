"""The graph of a workflow's tasks.

edges.py      the tasks that a task needs, also by its templates
circles.py    tasks that need one another, so that none could start
branches.py   joins that would always be skipped
races.py      jobs that would write a file while others write or read it
aftermath.py  tasks that clean up after others
"""
