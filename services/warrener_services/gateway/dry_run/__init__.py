"""Predicts what each task of a run would do, without storing or running anything.

The tasks are visited in dependency order, on the assumption that each one that runs succeeds. Joins, conditions, items,
templates, layers and keys come from the functions that real runs use, and `resolve` decides what is reused. A cached
task provides its output and its manifest to the tasks after it. A task that would run provides neither, so whatever
uses them *depends on* it. The lookups of tasks that do not depend on each other are done together.
As in a real run, a job whose last result has a trace that still holds is not rendered.

predictor.py       visits the tasks; `predict_run` is the entry point
conditions.py      whether a task would start
map_items.py       the items of a map
assumed_tables.py  the tables that tasks would write again, which are assumed to stay the same
rendering.py       a task's spec
cache_lookups.py   whether a task would use a cached result
dependents.py      whether a job after a task that runs will run, or only may
recreation.py      the cached tasks that would run again for their temporary outputs
touch.py           whether `--touch` accepts a job's outputs
job_starts.py      what the jobs get copied, or why they could not start
stops.py           which failures are certain to fail the run
environments.py    the environments of earlier runs
publishing.py      what becomes of earlier results

These read what has been predicted so far from `outcomes.py` and `upstream_files.py`.
"""
