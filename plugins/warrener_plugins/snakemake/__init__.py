"""Runs the jobs of a Snakemake workflow as the tasks of one run."""
