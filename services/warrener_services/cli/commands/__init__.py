"""The commands of the core. The `warrener.commands` entry points in pyproject.toml say where each one appears."""
