"""Entry point that makes `python -m warrener` equivalent to the `warrener` command."""

from __future__ import annotations

from importlib.metadata import entry_points

if __name__ == "__main__":
    (command,) = entry_points(group="console_scripts", name="warrener")
    command.load()()
