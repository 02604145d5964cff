"""Reads the numbers in texts, such as the cells of a table, and formats numbers as `printf` does."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import describe_value

NUMBER_PATTERN: Final = re.compile(r"[-+]?(?:[0-9]{1,40}\.?[0-9]{0,40}|\.[0-9]{1,40})(?:[eE][-+]?[0-9]{1,3})?")
"""Matches a text that is a number, such as a cell of a table."""
DECIMAL_COMMA_PATTERN: Final = re.compile(r"[-+]?[0-9]{1,40},[0-9]{1,40}(?:[eE][-+]?[0-9]{1,3})?")
_DIRECTIVE_PATTERN: Final = re.compile(r"%(?:%|[-+ 0]{0,4}[0-9]{0,2}(?:\.[0-9]{1,2})?[dieEfgGs])?")


def read_number(value: Json) -> Json:
    """Return the number that a text spells. Any other value is returned as it is."""
    if not isinstance(value, str) or not NUMBER_PATTERN.fullmatch(value):
        return value
    return int(value) if value.lstrip("-+").isdecimal() else float(value)


def format_numbers(pattern: str, values: Sequence[Json], to_text: Callable[[Json], str]) -> str:
    """Return a pattern with a value in the place of each directive. `to_text` converts the values for `%s`.

    Raises:
        ValueError: If a directive is not supported, or does not fit its value.
    """
    directives = [found for found in _DIRECTIVE_PATTERN.findall(pattern) if found != "%%"]
    if "%" in directives:
        raise ValueError(f"the format {describe_value(pattern)} is invalid; it can have %03d, %.2f, %e, %g, %s and %%")
    if len(directives) != len(values):
        raise ValueError(f"the format {describe_value(pattern)} needs {len(directives)} values, and has {len(values)}")
    return pattern % tuple(
        to_text(value) if directive.endswith("s") else _to_number(directive, value)
        for directive, value in zip(directives, values, strict=True)
    )


def _to_number(directive: str, value: Json) -> int | float:
    value = read_number(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise ValueError(f"{directive} needs a number, not {describe_value(value)}")  # noqa: TRY004
    if directive.endswith(("d", "i")) and value != int(value):
        raise ValueError(f"{directive} would cut off the fraction of {value}; write %g, or add | round")
    return value
