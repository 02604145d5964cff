"""Finds the iteration of a `for` loop in which a workflow function makes a call, for the rows of a run's grid.

Neither the names nor the order of the calls tell that: if a loop skips `fit` for its second sample, then `fit-2`
belongs to the third. So the stack is searched for the outermost loop, and a new iteration begins whenever that loop's
variables have other values. Only pages use the result. It is no part of a call's name, signature or cache key.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import islice
from pathlib import PurePath
from types import CodeType
from typing import Any, NamedTuple

from warrener.sdk.values.secret_arguments import is_secret_name

_MAX_LABEL_LENGTH = 200
_Position = tuple[int, int]
"""A line and a column."""


class _Body(NamedTuple):
    """Code that a loop repeats, with the names of the loop's variables."""

    start: _Position
    end: _Position
    names: tuple[str, ...]


class Iteration:
    """One iteration of a loop, with those `variables` that can name it. Its first task determines the `label`."""

    def __init__(self, variables: Mapping[str, Any]) -> None:
        self.variables = {name: one for name, one in variables.items() if isinstance(one, (int, float, str, PurePath))}
        self.label = ""


class LoopIterations:
    """The iterations of one run's loops. A replay finds the same ones.

    Args:
        entry: The code that calls workflow functions. The frames beyond it are not the function's.
    """

    def __init__(self, entry: CodeType) -> None:
        self._entry = entry
        self._latest = Iteration({})
        self._latest_variables: Mapping[str, Any] = {}
        self._shown_texts = set[str]()
        self._numbered = 0

    def find_current(self) -> Iteration | None:
        """Return the iteration that the user's code is executing, or None outside of loops."""
        variables = _read_loop_variables(self._entry)
        if not variables:
            return None
        latest = self._latest_variables
        if variables.keys() != latest.keys() or any(value is not latest[name] for name, value in variables.items()):
            self._latest = Iteration(variables)
            self._latest_variables = variables
        return self._latest

    def get_label(self, iteration: Iteration, summary: str) -> str:
        """Return a label such as `oslo`, `rate=0.1` or `iteration 3`, given the `summary` of a call in an iteration."""
        if not iteration.label:
            iteration.label = self._describe_values(iteration.variables, summary)
        if not iteration.label:
            self._numbered += 1
            iteration.label = f"iteration {self._numbered}"
        return iteration.label

    def _describe_values(self, variables: Mapping[str, Any], summary: str) -> str:
        parts = []
        for name, value in variables.items():
            if name == "_" or is_secret_name(name):
                return ""
            if isinstance(value, (int, float)):
                if abs(value) > sys.maxsize:  # Python refuses to format very long numbers.
                    return ""
                parts.append(f"{name}={value}")
            else:
                text = str(value)
                # A summary is stored anyway, and its secrets are masked. Any other text might be a secret.
                if text not in summary and text not in self._shown_texts:
                    return ""
                self._shown_texts.add(text)
                parts.append(text)
        label = ", ".join(parts)
        return label if len(label) <= _MAX_LABEL_LENGTH and label.isprintable() else ""


def _read_loop_variables(entry: CodeType) -> dict[str, Any]:
    """Return the variables of the outermost loop that the user's code is executing."""
    frames = []
    frame: Any = sys._getframe(1)  # noqa: SLF001
    while frame is not None and frame.f_code is not entry:
        if frame.f_globals.get("__name__", "").partition(".")[0] not in ("warrener", "asyncio", "threading"):
            frames.append(frame)
        frame = frame.f_back
    for frame in reversed(frames):
        for names in _list_enclosing_loops(frame.f_code.co_filename, frame.f_code, frame.f_lasti):
            values = frame.f_locals
            if all(name in values for name in names):  # Otherwise, the loop surrounds the function's definition.
                return {name: values[name] for name in names}
    return {}


@cache
def _list_enclosing_loops(filename: str, code: CodeType, offset: int) -> list[tuple[str, ...]]:
    """Return the variables of each loop around an instruction, outermost first."""
    line, end_line, column, end_column = next(islice(code.co_positions(), offset // 2, None))
    if line is None or end_line is None or column is None or end_column is None:
        return []
    start = (line, column)
    end = (end_line, end_column)
    return [body.names for body in _list_bodies(filename) if body.start <= start and end <= body.end]


@cache
def _list_bodies(filename: str) -> list[_Body]:
    import ast
    import linecache

    try:
        tree = ast.parse("".join(linecache.getlines(filename)))
    except (SyntaxError, ValueError):
        return []
    return [body for node in ast.walk(tree) for body in _iter_bodies(node)]


def _iter_bodies(node: Any) -> Iterator[_Body]:
    import ast

    if isinstance(node, (ast.For, ast.AsyncFor)):
        target = node.target
        parts: list[Any] = node.body
    elif isinstance(node, (ast.ListComp, ast.SetComp, ast.GeneratorExp, ast.DictComp)):
        target = node.generators[0].target
        elements = [node.key, node.value] if isinstance(node, ast.DictComp) else [node.elt]
        parts = [*filter(None, elements), *node.generators[0].ifs]
    else:
        return
    names = tuple(one.id for one in ast.walk(target) if isinstance(one, ast.Name))
    for part in parts:
        yield _Body((part.lineno, part.col_offset), (part.end_lineno, part.end_col_offset), names)
