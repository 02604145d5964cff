"""Workers that run users' Python functions for `call` tasks.

worker.py           `Worker`, which serves the functions of one app
registry.py         finds those functions, and converts their arguments and results
event_loops.py      runs coroutine functions on a separate event loop
thread_pool.py      runs blocking functions in threads
process_pool.py     runs isolated functions in subprocesses
subprocess_main.py  the main module of those subprocesses
progress.py         progress reporting for functions and Python jobs
log_capture.py      redirects a function's output to its task's log
"""
