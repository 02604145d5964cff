"""The targets, behind `warrener.targets.base`: this host, a batch system, an SSH host."""
