"""Arrays as texts that PostgreSQL reads: `{1,NULL}`, `{"a","b"}`.

A text is one parameter, however many values it has. asyncpg would look at each value of an array by itself, which costs
more than the rest of writing a tick. https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO
"""

from __future__ import annotations

from collections.abc import Sequence

from pydantic_core import to_json

_GAP = "\0"  # PostgreSQL takes no text with this character
_BETWEEN = '","'


def numbers_text(values: Sequence[float | None]) -> str:
    """Write an array of numbers or truth values. PostgreSQL reads them as JSON spells them, `null` too."""
    return f"{{{to_json(values, inf_nan_mode='constants').decode()[1:-1]}}}"


def texts_text(values: Sequence[str | None]) -> str:
    """Write an array of texts. PostgreSQL itself refuses invalid ones."""
    if None not in values:
        joined = _GAP.join(values)  # type: ignore[arg-type]
        if joined.count(_GAP) == len(values) - 1:
            return f'{{"{_escaped(joined).replace(_GAP, _BETWEEN)}"}}'
    return f"{{{','.join(['NULL' if value is None else _quoted(value) for value in values])}}}"


def _quoted(text: str) -> str:
    return f'"{_escaped(text)}"'


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"')
