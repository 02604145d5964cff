"""Targets run jobs on the local host, on a batch system or on an SSH host. `base.py` defines the interface."""
