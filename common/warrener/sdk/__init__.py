"""Workflows as plain Python.

Workers copy this package to wherever a function runs, so its modules import only the standard library.

caller/             in the process that makes a call
workflow_function/  in the process of a workflow function
task_process/       in the process of a task
watching/           in both of these
values/             wherever a value is stored or loaded
introspection/      everywhere
snakefile/          wherever a Snakefile or one of its jobs runs

The modules at this level are the public API, the entry points with their protocol, and those whose paths stand in
stored pickles. None of them may move.
"""
