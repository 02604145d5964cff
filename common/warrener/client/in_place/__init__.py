"""Keeps a project's directory on an SSH host in step with the one on this machine, for runs that work *in place*.

With `--on`, a run is in place if one of its jobs has `workdir: project`, or if it has `--touch`. Its directory is then
the project's own on the host. Before the submission, the client sends the files that have changed here, and afterwards
it receives the requested results. Both go over one channel of the agent's SSH session.

    definitions.py      which workflows run in place, and what their definitions become
    sources.py          which files of the project may be sent
    comparison.py       the three-way comparison, and the times that transferred files get, as pure functions
    record.py           the version of each file at its last transfer
    tree.py             reads and changes one side's files
    channel.py          makes the host's tree available to the client
    synchronization.py  plans and makes the transfers

A file is replaced only if it still has the recorded version, which is checked again just before the rename. Any other
file that has to go is moved to the backups of its side, unless it is a result of which the local store has a copy.
"""
