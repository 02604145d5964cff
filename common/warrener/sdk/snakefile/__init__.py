"""Runs an unchanged Snakefile as a workflow. Snakemake decides what runs, and each of its jobs becomes a task.

in the workflow function   controller, conversation, session, snakemake_command, snakemake_process
in Snakemake               plugin/, adaptation, executor, job_identity, job_resources
around each job            job_wrapper, envvars
"""
