"""Counts what the local server does for each task. Unlike times, counts can be checked on a busy machine.

    job        an item of a map of shell commands, with one input and one output
    call       an item of `step.map(...)`
    step       one more `x = step(x)` in a workflow function
    unchanged  an item of the first case that is a cache hit

Each case runs at two sizes on a server that has already run it. A figure is the difference between them, divided by the
difference in tasks, so the start of the server and of a run do not count.

`calls` are the calls of Python functions in all threads of the server. Heartbeats and leases depend on the time that a
run takes, so `calls`, `ticks`, `commits` and the system calls rise on a busy machine. `core` hardly does. It counts
only Warrener's own functions outside the periodic packages, and only whole calls: one that is called 2.3 times for
each task counts twice, and one that is called 0.4 times not at all. It cannot see libraries, runners or jobs.
"""
