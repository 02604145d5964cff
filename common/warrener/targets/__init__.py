"""Targets run jobs. `base.py` and `provider.py` define the plug-in interface, and `local.py` runs jobs on this host."""
