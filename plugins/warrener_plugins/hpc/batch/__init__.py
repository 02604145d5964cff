"""A target that submits jobs to a batch system.

The worker runs on a login node, which shares the attempt directories with the compute nodes. Attempts are submitted in
batches (job arrays), and each element of a batch is called a member.

target.py               `BatchTarget`, which combines the modules below
base.py                 the types of commands and their results
system.py               `BatchSystem`, the interface of the adapters that build commands and parse their output
slurm.py                the adapter for Slurm; `slurm_limits.py` checks a cluster's configuration
sge.py                  the adapter for Grid Engine
htcondor.py             the adapter for HTCondor
command_output.py       the parsing that adapters share
adapter_code.py         carries an adapter to an SSH host
command_runner.py       runs the batch system's commands, with rate limits
attempt_starter.py      assigns attempts to batches, and avoids nodes on which a task was lost
submitter.py            groups attempts into batches and submits them
job_array_files.py      the files of submitted batches
compute_node_script.py  the script that runs on a compute node
job_list_cache.py       a cache of the batch system's job list
status_files.py         reads the files that jobs write on the compute nodes
poller.py               derives the status of attempts from the job list and the status files
canceller.py            stops attempts and cancels their jobs
pilot_target.py         `PilotTarget`, which queues attempts for pilots: allocations that run many of them
pilot_group.py           submits and cancels the pilots of a project
pilot_script.py         the script that a pilot runs
call_batcher.py         combines concurrent file operations or remote requests
"""
