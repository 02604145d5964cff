"""Reports the progress of a run. That covers the tasks' states, their output, and why they wait.

The work per update is bounded, whatever the size of the run. A map is one entry with counts, only a window of the
other tasks is fetched, and output and explanations are fetched for a few tasks.

A `RunFollower` (`follower.py`) polls the server, adds what `task_output.py` and `wait_reasons.py` find, and passes a
`RunProgress` (`updates.py`) to a callback, such as the one in `printer.py`.
"""
