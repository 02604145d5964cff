"""The workflow language: loading and validating definitions, and planning runs from them.

This package performs no I/O except reading files, and never reads the clock.

loader.py             loads YAML and the files it references, and reports each problem with its line number
sources.py            finds the files that a run would read from the workflow's directory, and those that are missing
job_inputs.py         resolves the complete inputs of a job, with command_words.py for the files that it names
script_config.py      finds the scripts that do not read the workflow's parameters
spec/                 the models for workflow and task fields, their defaults, and the JSON Schema for editors
tables/               reads CSV, TSV and Excel tables
templates/            compiles and evaluates `{{ … }}` templates
planning/             validates the task graph, and builds the plan of a run
scheduling_policy.py  the scheduling policy that administrators define
targets_config.py     the targets and programs that administrators define
"""
