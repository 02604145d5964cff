"""Benchmarks. Each one measures one thing within a bounded time, and prints its results as a line of JSON."""
