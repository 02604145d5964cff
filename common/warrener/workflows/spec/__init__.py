"""The models and parsers for the fields that users write in a workflow.

base.py             the base model, and the checks that all fields share
workflow.py         the top-level fields, such as the name, parameters, defaults and tasks
task.py             the fields that are common to all tasks
task_parser.py      parses tasks, and applies the defaults
task_kinds.py       the section for each kind of task, such as `env`, `stage`, `job` and `call`
paths.py            the types of the fields that hold paths
resources.py        a job's `resources`
batch_options.py    a job's `target_options`
job_files.py        the ways to write a job's `inputs` and `outputs`
control_flow.py     `needs` and `for_each`
placement.py        `requires`, `prefer`, `spread` and `together`
params.py           parameters, with their types and constraints
secrets.py          references to secrets
data_fields.py      waits, data sets and result caching
external_jobs.py    jobs that another system runs
schedule.py         the schedule of a workflow
triggers.py         the event trigger of a workflow
template_checks.py  checks for common mistakes in templates
json_schema.py      generates the JSON Schema for editors from these models
"""
