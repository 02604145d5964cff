"""Finds global variables that have another value in this process than they will have in a job.

A job imports its function's module afresh. It does not see what the `__main__` block, a driver script or a test has
assigned since the import, and would silently compute with the original value. Importing a module again to compare would
repeat its side effects, so this module examines the source, and reports only the cases that are clear from it.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

_READING_METHODS = frozenset({"get", "items", "keys", "values", "copy", "index", "count"})
_CHANGING_METHODS = frozenset({"append", "extend", "insert", "add", "update", "setdefault", "pop", "remove", "clear"})
_DYNAMIC_ASSIGNMENTS = frozenset({"globals", "vars", "exec", "setattr", "__dict__"})


class JobCode:
    """The code that a job can execute, when it imports its modules or calls its function.

    Args:
        statements: The top-level statements of all modules, without `__main__` blocks.
    """

    def __init__(self, statements: Iterable[ast.stmt]) -> None:
        nodes = [node for statement in statements for node in ast.walk(statement)]
        parents = {child: node for node in nodes for child in ast.iter_child_nodes(node)}
        mentions = [(name, node) for node in nodes if (name := _get_name(node))]
        self._is_dynamic = any(name in _DYNAMIC_ASSIGNMENTS for name, _ in mentions)
        self._assigned_attributes = {name for name, node in mentions if type(node) is ast.Attribute and _is_store(node)}
        self._maybe_mutated = {name for name, node in mentions if not _is_only_read(node, parents)}
        functions = (node for node in nodes if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)))
        self._read = {name for function in functions for name in _list_reads(function)}

    def iter_changed(
        self, statements: Sequence[ast.stmt], main_blocks: Sequence[ast.stmt], namespace: Mapping[str, Any]
    ) -> Iterator[tuple[int, str]]:
        """Yield a line and the name of each variable of a module that functions read and that has been changed.

        Args:
            statements: The module's part of the job's code.
            main_blocks: The module's `__main__` blocks, if they have been executed.
            namespace: The variables of the loaded module.
        """
        nodes = [node for statement in statements for node in ast.walk(statement)]
        bindings = Counter(name for node in nodes if (name := _get_bound_name(node)))
        if self._is_dynamic or "*" in bindings:
            return
        values = dict(_iter_assignments(statements))
        changes = dict(_iter_changes(main_blocks))
        for name in sorted(self._read.intersection(values, namespace) - self._assigned_attributes):
            if bindings[name] > 1:  # The job's own code assigns it again.
                continue
            try:
                literal = ast.literal_eval(values[name])
            except (ValueError, TypeError, RecursionError):
                yield from [(changes[name], name)] if name in changes else []
                continue
            is_mutable = any(
                isinstance(node, (ast.List, ast.Dict, ast.Set, ast.Call)) for node in ast.walk(values[name])
            )
            is_explained = is_mutable and name in self._maybe_mutated and name not in changes
            if not is_explained and not _is_same(literal, namespace[name]):
                yield changes.get(name, values[name].lineno), name


def _is_same(literal: Any, value: Any) -> bool:
    try:
        return type(literal) is type(value) and bool(literal == value)
    except (ValueError, TypeError):  # It now contains an array.
        return False


def _get_name(node: ast.AST) -> str | None:
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else None


def _is_store(node: ast.AST) -> bool:
    return isinstance(getattr(node, "ctx", None), (ast.Store, ast.Del))


def _get_bound_name(node: ast.AST) -> str | None:
    if isinstance(node, ast.alias):
        return node.asname or node.name
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
        return node.name
    return node.id if isinstance(node, ast.Name) and _is_store(node) else None


def _is_only_read(node: ast.AST, parents: Mapping[ast.AST, ast.AST]) -> bool:
    """Return whether a mention of a variable certainly leaves the container in it unchanged."""
    parent = parents.get(node)
    if isinstance(parent, ast.Subscript) and parent.value is node:
        outer = parents.get(parent)
        is_chained = isinstance(outer, (ast.Subscript, ast.Attribute))
        return not _is_store(parent) and (not is_chained or _is_only_read(parent, parents))
    if isinstance(parent, ast.Attribute):
        return parent.attr in _READING_METHODS
    return _is_store(node) or isinstance(parent, (ast.Compare, ast.For, ast.comprehension, ast.FormattedValue))


def _list_reads(function: ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda) -> set[str]:
    """Return the attributes and the variables other than its own that the body of a function mentions."""
    body = function.body if isinstance(function.body, list) else [function.body]
    nodes = [node for statement in body for node in ast.walk(statement)]
    own = {node.arg for node in ast.walk(function) if isinstance(node, ast.arg)} | {*map(_get_bound_name, nodes)}
    return {name for node in nodes if (name := _get_name(node)) and (type(node) is ast.Attribute or name not in own)}


def _iter_assignments(statements: Iterable[ast.stmt]) -> Iterator[tuple[str, ast.expr]]:
    for node in statements:
        match node:
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=value)
                | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value)
            ):
                yield name, value


def _iter_changes(nodes: Iterable[ast.AST]) -> Iterator[tuple[str, int]]:
    """Yield the name and the line of each global variable that some top-level code assigns or changes in place."""
    for node in nodes:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda, ast.comprehension)):
            continue
        if _is_store(node) or (isinstance(node, ast.Attribute) and node.attr in _CHANGING_METHODS):
            root = node
            while isinstance(root, (ast.Subscript, ast.Attribute)):
                root = root.value
            if isinstance(root, ast.Name):
                yield root.id, root.lineno
        yield from _iter_changes(ast.iter_child_nodes(node))
