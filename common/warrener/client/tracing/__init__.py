"""Turns a function that is decorated with `@workflow` into an ordinary workflow definition.

The function is run once on the client. Each call of a task adds a job to the definition and returns a *pending value*,
which stands for the job's result. For a single run, the function gets the real values of its parameters, so any Python
code can use them. For a deployment, which serves many runs, the parameters are pending values too.

    compiler.py      traces a workflow, and builds and validates the whole definition
    tracer.py        records the calls of tasks, commands, branches and other workflows
    task_fields.py   converts the options of one call to the fields of a task
    placeholders.py  fills placeholders such as `{day}` in commands and paths
    parameters.py    derives the workflow's parameters from its signature
    pending.py       pending values, which reject every operation that needs the real value
    blind_spots.py   finds the misuses that a pending value cannot notice, such as `is None`
    errors.py        locates errors in the user's code
"""
