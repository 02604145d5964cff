"""The fields that say when a workflow runs.

fields.py     `schedule`, as people write it
calendars.py  the days that a schedule leaves out
reading.py    from these fields to a schedule
params.py     the parameters of a fire
traps.py      warnings of templates that overlook the zone
"""
