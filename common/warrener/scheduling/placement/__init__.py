"""Placement decides which worker runs a task. A task is modelled as a *candidate*, and a worker as a *node*.

- `costs.py`: candidates, nodes, and the cost of running a candidate on a node.
- `greedy_placement.py`: greedy placement, and reservations for large tasks.
- `strategies.py`: the plug-in interface for strategies that improve the greedy placement of many tasks.
"""

DEFAULT_PLACEMENT_STRATEGY = "mincost"
