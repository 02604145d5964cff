"""Harnesses, private servers and other helpers that the tests and benchmarks share."""
