"""Recognizes the calls with which a workflow function cleans up."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import cache
from types import CodeType
from typing import Any

from warrener.sdk.workflow_function.calls import Call


class CleanupCalls:
    """The calls that a function has made in an `except` or `finally` block, or while leaving a `with` block.

    Args:
        entry: The code that calls workflow functions. The frames beyond it are not the function's.

    Attributes:
        first_teardown: The name of the first call in a `finally` block or at the end of a `with` block, if any.
    """

    def __init__(self, entry: CodeType) -> None:
        self._entry = entry
        self._cleanups: list[tuple[BaseException, str]] = []
        self.first_teardown = ""

    def classify(self, call: Call) -> None:
        """Note whether the call that the function is making now cleans up."""
        if (handled := sys.exc_info()[1]) is not None and call.kind != "wait":
            self._cleanups.append((handled, call.name))
            call.is_cleanup = True
        if not self.first_teardown and call.kind != "wait" and _is_in_teardown(self._entry):
            self.first_teardown = call.name

    def find_first(self, error: BaseException | None) -> str:
        """Return the name of the first call that was made while an exception or its context was handled, if any."""
        chain = [*_iter_chain(error)]
        return next((name for handled, name in self._cleanups if any(handled is one for one in chain)), "")


def _is_in_teardown(entry: CodeType) -> bool:
    """Return whether the user's code is executing a `finally` block, or is leaving a `with` block."""
    frame: Any = sys._getframe(1)  # noqa: SLF001
    while frame is not None and frame.f_code is not entry:
        if frame.f_globals.get("__name__", "").partition(".")[0] not in ("warrener", "asyncio", "threading"):
            code = frame.f_code
            if code.co_name in ("__exit__", "__aexit__") or frame.f_lineno in _list_finally_lines(code.co_filename):
                return True
        frame = frame.f_back
    return False


@cache
def _list_finally_lines(filename: str) -> frozenset[int]:
    import ast
    import linecache

    source = "".join(linecache.getlines(filename))
    try:
        nodes = ast.walk(ast.parse(source if "finally" in source else ""))
    except (SyntaxError, ValueError):
        return frozenset()
    blocks = (block for node in nodes if (block := getattr(node, "finalbody", None)))
    return frozenset(line for block in blocks for line in range(block[0].lineno, block[-1].end_lineno + 1))


def _iter_chain(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(100):  # The chain can have a cycle.
        if error is not None:
            yield error
            error = error.__context__
