"""Workloads that do what a user does, on Warrener and on the orchestrators that a user would choose instead.

`workloads` defines the work and checks its results, and `adapters` expresses it in each system's public API. `driver`
measures one system. These modules run in that system's virtual environment, so apart from the adapters they may import
only the standard library. Because they use none of Warrener's internals, they also measure earlier commits.

`command` runs the driver for each of the `systems`, and `results` and `chart` format the comparison.
"""
