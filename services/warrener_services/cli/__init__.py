"""The `warrener` command-line interface."""
