"""The mock orchestrator: generates runs, submits them, and checks their history.

The Compose stack runs this package, so it imports only Warrener. The chaos tests and benchmarks build on it.
"""
