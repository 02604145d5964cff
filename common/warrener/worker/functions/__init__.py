"""Workers that run users' Python functions for `call` tasks.

worker.py           `Worker`, which serves the functions of one app
registry.py         finds those functions, and converts their arguments and results
call_files.py       moves the large values of a workflow function's calls to and from the run's store
event_loops.py      runs coroutine functions on a separate event loop
thread_pool.py      runs blocking functions in threads
process_pool.py     runs isolated functions in subprocesses
subprocesses.py     starts and kills a subprocess, and exchanges messages with it
subprocess_main.py  the main module of the subprocesses of isolated functions
progress.py         progress reporting for functions and Python jobs
log_capture.py      redirects a function's output to its task's log
"""
