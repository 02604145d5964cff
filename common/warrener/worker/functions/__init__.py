"""Workers that run users' Python functions for `call` tasks. The functions never run in the worker's own process.

In the worker:

worker.py        `Worker`, which serves the functions of one app
app_code.py      the versions of the user's modules, and restarting them
kept_sources.py  gives later processes the same version of those modules
processes.py     the shared process and the isolated ones, also for the workers that a run starts
subprocesses.py  starts and kills a process, and exchanges messages with it
forks.py         starts the processes of a Django site as forks
log_pipes.py     reads what a process writes to its descriptors
call_files.py    moves the large values of a call to and from the run's store
workflow_turns.py  the turns of the workflows that have the option `worker`

In the processes of the functions:

app_process.py   converts the arguments, results and exceptions
call_starts.py   surrounds a function with hooks, a soft timeout, and the closing of Django's connections
workflow_host.py executes the function of such a workflow
registry.py      finds the functions in the user's modules
"""
