"""The language of workflows, from a person's text to the plan of a run.

No I/O but reading files, no clock.

reading/       YAML, with the line of every problem, and the files that it names
python/        workflows written in Python
imports/       workflows and executions of other systems
fields/        the fields of a workflow and of its tasks, with their defaults
sections.py    the sections `env`, `stage`, `job` and `call`
templates/     `{{ … }}` inside a section
time/          the schedule of a workflow
graph/         what the needs of tasks lead to: circles, dead ends, clean-ups
definition.py  a workflow that passed its checks
planning.py    the plan of one run
mending/       another definition for a run that goes on; what a run has done, for the next one
throttles.py   how many tasks of a run may go on at once
submission.py  a submission becomes the row and the plan of a run
targets_file/  what admins say of targets and programs, and whether a job fits that
schema.py      the JSON Schema for editors
"""
