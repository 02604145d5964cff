"""The lifecycle of runs and tasks. A module imports only those above its own group.

admission.py         decides whether a run may become active
expansion.py         builds the rows of tasks: those of a plan, items and helpers
dependency_graph.py  loads the dependencies within a run
attempts.py          the spec of each attempt, start deadlines, and lost attempts
sites.py             pins runs to sites
waits.py             `awaits`, `defer` and data sets, which the event processor handles

files/               gives tasks the outputs of their upstream tasks
environments.py      connects jobs to the tasks that build their software
python.py            the histories and calls of workflow functions
commands.py          pauses, priorities and cancellations

reuse/               the result cache

linked_runs.py       what a resumed run takes over

maps.py              `for_each`

dependencies.py      starts, skips or fails the successors of finished tasks

completion.py        `finally` tasks, and halting a run
"""
