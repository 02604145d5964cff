"""The Slurm and SSH targets.

providers.py     the plug-ins `slurm` and `ssh`, which create the targets from a worker's settings
batch/           the target that submits jobs to a batch system
remote/          the target on an SSH host, and the file transfers of cross-site jobs
host_probe.py    queries the job host for `warrener admin doctor`
slurm_checks.py  checks that Slurm responds, its limits, and the options that jobs may choose
"""
