"""Temporary servers for `scripts/demo --slurm` and `scripts/demo --fleet`."""
