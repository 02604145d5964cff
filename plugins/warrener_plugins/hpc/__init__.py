"""The targets for batch systems and SSH hosts.

providers.py      the plug-ins that create the targets from a worker's settings
batch/            the target that submits jobs to a batch system
remote/           the target on an SSH host, and the file transfers of cross-site jobs
batch_systems.py  finds the adapter of a batch system, and reads the site's templates
batch_checks.py   checks that a batch system responds, its limits, and the options that jobs may choose
host_probe.py     queries the job host for `warrener admin doctor`
"""
