"""References of the Python builder: expressions about values that are known later."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING:
    from warrener.values.json_text import Json

_ESCAPES = {"\\": "\\\\", "'": "\\'", "{": "\\x7b", "}": "\\x7d", "\n": "\\n", "\r": "\\r"}
"""Letters of a text that need another form inside a template's quotes; line ends would all become alike there."""
_WORD = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)


class Reference:
    """A value that is known later; `[…]` goes into it.

    A comparison such as `plot.output["bytes"] > 0` is a reference too: a condition for `when`. Join conditions by `&`
    and `|`, and turn one round by `~`; Python's own `and`, `or` and `not` would need the value now.
    """

    __slots__ = ("_expression",)

    def __init__(self, expression: str) -> None:
        self._expression = expression

    def __getitem__(self, key: str | int) -> Reference:
        return Reference(self._expression + step(key))

    def __iter__(self) -> Any:  # without this, Python would iterate by __getitem__ for ever
        raise TypeError(f"{self} is known only when the task runs; it cannot be iterated")

    def __bool__(self) -> NoReturn:
        raise TypeError(f"{self} is known only when the task runs; join conditions by & and |, and negate one by ~")

    def __str__(self) -> str:
        return f"{{{{ {self._expression} }}}}"

    def __repr__(self) -> str:
        return f"Reference({self._expression!r})"

    def __hash__(self) -> int:
        return hash(self._expression)

    def __eq__(self, other: object) -> Reference:  # type: ignore[override]
        return self._compared("==", other)

    def __ne__(self, other: object) -> Reference:  # type: ignore[override]
        return self._compared("!=", other)

    def __lt__(self, other: Reference | Json) -> Reference:
        return self._compared("<", other)

    def __le__(self, other: Reference | Json) -> Reference:
        return self._compared("<=", other)

    def __gt__(self, other: Reference | Json) -> Reference:
        return self._compared(">", other)

    def __ge__(self, other: Reference | Json) -> Reference:
        return self._compared(">=", other)

    def __and__(self, other: Reference | bool) -> Reference:
        return self._compared("and", other)

    def __or__(self, other: Reference | bool) -> Reference:
        return self._compared("or", other)

    def __invert__(self) -> Reference:
        return Reference(f"(not {self._expression})")

    def _compared(self, how: str, other: object) -> Reference:
        return Reference(f"({self._expression} {how} {_written(other)})")


def step(key: str | int) -> str:
    """Write the way into a value."""
    if isinstance(key, int):
        return f"[{key}]"
    return f".{key}" if _WORD.fullmatch(key) else f"[{_quoted(key)}]"


def _written(value: Any) -> str:
    """Write a value inside an expression."""
    if isinstance(value, Reference):
        return value._expression  # noqa: SLF001 - of the same class
    if isinstance(value, str):
        return _quoted(value)
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(_written, value))}]"
    if value is None or isinstance(value, (bool, int, float)):
        return repr(value).lower()  # none, true, false, or a number
    raise TypeError(f"an expression cannot hold {value!r}; it knows text, numbers, true, false, null and lists")


def _quoted(text: str) -> str:
    return f"'{''.join(_ESCAPES.get(letter, letter) for letter in text)}'"
