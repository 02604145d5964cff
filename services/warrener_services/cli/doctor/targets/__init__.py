"""The place where jobs run: another host behind SSH, or a batch system.

looks.py       the order of the looks: a few for `doctor`, all for `targets check`
visit.py       questions to that host, whether it is this one or another
host.py        the login, the folder, the clock, the keeper, and the programs of the targets file
slurm.py       Slurm's answers, its limits, and the options that jobs may choose
one_job.py     one real job
"""
