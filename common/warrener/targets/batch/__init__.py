"""A batch system as a target, for a worker on its login node: nodes and login node share the folder of the attempts.

system.py       the contract of a batch system's dialect: questions, and how their answers read
systems/        the dialects: Slurm's
reach.py        where its commands run
folders.py      the files of a batch; member.py is the program of a batch's members on their nodes
submitting.py   attempts that come together are submitted together
starting.py     from an attempt to its place in a batch
bad_nodes.py    the nodes that have lost attempts
queue.py        what the batch system says of the jobs; budget.py bounds how often it is asked
signs.py        what the files of an attempt say; news.py says of which to read them
looking.py      the states of attempts, from both
ends.py         how an end is decided
target.py       `BatchTarget`: starts, looks and ends by all of these
"""
