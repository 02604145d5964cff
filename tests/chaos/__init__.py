"""Chaos tests: run a fleet on virtual hosts under continuous load, inject seeded faults, and check the history."""
