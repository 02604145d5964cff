"""The scheduling rules, as pure functions without I/O, clocks or asyncio.

- `ordering.py`: the order of ready tasks, priority ageing, starvation protection and fair share.
- `scheduling_key.py`: the key that groups ready tasks into ready queues.
- `critical_paths.py`: critical paths and reachability in a task graph.
- `item_chains.py`: the order of items that follow each other through several maps.
- `dispatch_credit.py`: how many tasks a scheduler dispatches, and in what batch sizes.
- `limits.py`: named concurrency limits and rate limits.
- `run_throttle.py`: how many tasks of one run may be active at the same time.
- `task_policy.py`: the rules for running one task, as its workflow, class and target define them.
- `wait_state.py`: the progress of a task through `awaits`, the result cache and `defer`.
- `joins.py`: whether a task runs, given the results of its dependencies.
- `maps.py`: when a map starts more items, and whether it succeeds.
- `retries.py`: whether and when a failed task is retried.
- `circuits.py`: circuit breakers for unavailable targets.
- `dataset_partitions.py`: data set paths and version states.
- `attempt_progress.py`: progress reports and estimates of the remaining time.
- `alerts.py`: alert kinds, and the sanitizing of alert text.
- `timetables/`: cron expressions, intervals and time windows.
- `placement/`: which worker runs a task.
- `fleet/`: shard assignment and host quarantine.
"""
