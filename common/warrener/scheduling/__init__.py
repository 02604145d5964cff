"""The scheduling rules that the workflow language or plug-ins refer to, as pure functions without I/O or clocks.

- `ordering.py`: the order of ready tasks, priority ageing, starvation protection and fair share.
- `scheduling_key.py`: the key that groups ready tasks into ready queues.
- `critical_paths.py`: critical paths and reachability in a task graph.
- `limits.py`: named concurrency limits and rate limits.
- `task_policy.py`: the rules for running one task, as its workflow, class and target define them.
- `wait_state.py`: the progress of a task through `awaits`, the result cache and `defer`.
- `joins.py`: whether a task runs, given the results of its dependencies.
- `maps.py`: when a map starts more items, and whether it succeeds.
- `retries.py`: whether and when a failed task is retried.
- `timetables/`: cron expressions, intervals and time windows.
- `placement/`: which worker runs a task.
"""
