"""The fields of a workflow, as people write them.

workflow.py  the top: name, version, parameters, defaults, tasks
tasks.py     tasks, with what the defaults add: their fields (task_fields.py) and sections (task_sections.py)
needs.py     the tasks that a task needs; with chains.py
for_each.py  the items of a task
repeat.py    a task that runs again and again
policy.py    the rules for running a task
params.py    parameters, their types and rules; with patterns.py
date_formats.py  formats of `date` that have no field
checks.py    checks that all fields share
"""
