"""Coordinators and bundles: a coordinator becomes a workflow with a schedule, which awaits data and runs another one.

scope.py        properties and functions, as expressions see them
schedules.py    frequency and controls
instances.py    data sets, and the instances that an event names
inputs.py       the tasks that wait for them
coordinator.py  the definition
bundles.py      several coordinators; and the import of any file of Oozie
"""
