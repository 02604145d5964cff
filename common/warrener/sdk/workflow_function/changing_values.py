"""Finds where a workflow function reads a clock or a random source, which a replay would read again.

This searches the source of the function and of the plain functions that it calls by name.
"""

from __future__ import annotations

import ast
import inspect
import os
import re
import secrets
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import date, datetime
from types import ModuleType
from typing import Any, NamedTuple

CLOCKS = (
    datetime.now, datetime.utcnow, datetime.today, date.today,
    time.time, time.time_ns, time.monotonic, time.perf_counter,
)  # fmt: skip
RANDOM_SOURCES = (
    uuid.uuid1, uuid.uuid4, os.urandom,
    secrets.token_bytes, secrets.token_hex, secrets.token_urlsafe, secrets.choice, secrets.randbelow,
)  # fmt: skip
"""The module `random` is not among them, because each run seeds it."""
_LOG_PATTERN = re.compile(r"print|.*\.(debug|info|warning|error|exception)")


class Body(NamedTuple):
    """The statements of a function, with the number of the line before them in their file.

    Attributes:
        calls: Each call, with what it calls if a global name or a module leads to that.
    """

    filename: str
    offset: int
    nodes: list[ast.AST]
    calls: dict[ast.Call, object]


def iter_bodies(function: Callable[..., Any], is_own_file: Callable[[str], bool]) -> Iterator[Body]:
    """Yield the body of a function, and those of the plain functions in the user's own files that it leads to."""
    functions = [inspect.unwrap(function)]
    for caller in functions:  # The list grows.
        body = _read_body(caller)
        yield body
        for called in body.calls.values():
            if inspect.isfunction(called) and is_own_file(called.__code__.co_filename) and called not in functions:
                functions.append(called)


def uses_changing_value(body: Body) -> bool:
    """Return whether a function does more with such a value than to keep it in its variables, and to log it."""
    changing: set[ast.AST] = {call for call, called in body.calls.items() if called in (*CLOCKS, *RANDOM_SOURCES)}
    pending = [*changing]
    harmless = set[ast.AST]()
    assigned = dict[ast.AST, tuple[str, ...]]()
    shared = {name for node in body.nodes if isinstance(node, (ast.Global, ast.Nonlocal)) for name in node.names}
    for node in body.nodes:
        targets = node.targets if isinstance(node, ast.Assign) else []
        if targets and all(isinstance(target, ast.Name) and target.id not in shared for target in targets):
            assigned.update(dict.fromkeys(_iter_operands(node), tuple(map(ast.unparse, targets))))
        elif isinstance(node, ast.Call) and _LOG_PATTERN.fullmatch(ast.unparse(node.func)):
            harmless.update(_iter_operands(node))
    reads = [node for node in body.nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
    for node in pending:  # The list grows.
        if node not in harmless and node not in assigned:
            return True
        new = [read for read in reads if read.id in assigned.get(node, ()) and read not in changing]
        changing.update(new)
        pending += new
    return False


def _iter_operands(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the parts of a node, without the arguments of the calls in it, which may be tasks."""
    for child in ast.iter_child_nodes(node):
        yield child
        if not isinstance(child, ast.Call) or ast.unparse(child.func) in ("round", "int", "str"):
            yield from _iter_operands(child)
        elif isinstance(child.func, ast.Attribute):
            yield from _iter_operands(child.func)


def _read_body(function: Callable[..., Any]) -> Body:
    try:
        lines, first = inspect.getsourcelines(function)
        # The block keeps the source of an indented function valid.
        nodes = [*ast.parse("if True:\n " + " ".join(lines)).body[0].body[0].body]  # type: ignore[attr-defined]
    except (OSError, SyntaxError, AttributeError):
        return Body("", 0, [], {})
    for node in nodes:  # The list grows.
        nodes += () if getattr(node, "decorator_list", None) else ast.iter_child_nodes(node)  # It may be a task.
    calls = {node: _resolve(node.func, function.__globals__) for node in nodes if isinstance(node, ast.Call)}
    return Body(function.__code__.co_filename, first - 2, nodes, calls)


def _resolve(expression: ast.expr, namespace: dict[str, Any]) -> object:
    top, *attributes = ast.unparse(expression).split(".")
    called = namespace.get(top, sys.modules.get(top))  # The function itself may import the module.
    for attribute in attributes:
        called = getattr(called, attribute, None) if isinstance(called, (ModuleType, type)) else None
    return called if callable(called) else None
