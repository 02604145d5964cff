"""Load for chaos campaigns and benchmarks: the worker for function calls, and deployments in bulk."""
