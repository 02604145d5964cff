"""Prints lines for the user. The imports are lazy, because the embedded server rarely prints anything."""

from __future__ import annotations


def show(line: str) -> None:
    """Print a line to standard output."""
    from warrener_services.cli.formatting.terminal import print_line

    print_line(line)


def warn(line: str) -> None:
    """Print a line to standard error."""
    from warrener_services.cli.formatting.terminal import print_stderr

    print_stderr(line)
