"""The targets, behind `warrener.target`: this host, a batch system, an SSH host."""
