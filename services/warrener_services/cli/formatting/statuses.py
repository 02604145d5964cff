"""Print the statuses that the gateway has decided."""

from __future__ import annotations

from typing import TYPE_CHECKING

from warrener_services.cli.formatting.terminal import format_one_line, print_line

if TYPE_CHECKING:
    from warrener.api.status import StatusView

_MAX_REASON_CHARS = 1_000


def print_reasons(status: StatusView) -> None:
    """Print an indented line for each thing that holds an object back."""
    for reason in status.reasons:
        print_line(f"  {format_one_line(reason, _MAX_REASON_CHARS)}")
