"""The life of a generated project under Warrener, compared with its life under Snakemake and with fresh runs of bash.

Bash says what the results of a run are, and Snakemake says which earlier results must still exist. `pipeline` draws a
pipeline and writes it for all three, `snakemake_runner` runs Snakemake, `history` applies the same steps to both
projects, and `comparison` judges the files after each step.
"""
