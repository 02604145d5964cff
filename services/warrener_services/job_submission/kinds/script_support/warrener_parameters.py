"""Gives a notebook the `params` of its task as variables, in a new cell, as papermill does.

A notebook that reads `snakemake.params` gets only the variables that its `parameters` cell sets, because its other
`params` may have any form and any name, even that of a built-in function. Any other notebook has no second way to get a
value, so one that would be lost is an error.

The job's own Python runs this module. It must work with Python 3.9.
"""

from __future__ import annotations

import ast
import difflib
import keyword
import math
import re
from collections.abc import Collection, Iterable, Sequence
from datetime import date
from typing import Any, NamedTuple

_PARAMETERS_TAG = "parameters"
_INJECTED_TAG = "injected-parameters"
_OBJECT_PATTERN = re.compile(r"\bsnakemake\b(?!\.(?!params\b))")
"""Matches `snakemake.params`, and the whole object, which a function may get."""
_EXPANSION_PATTERN = re.compile(r"[{$](\w+)")
"""Matches a variable in a command such as `!head -n {count} $path`."""
_MIN_SIMILARITY = 0.8


class ParameterError(Exception):
    """It is not clear which values a notebook should get."""


class NumberedCell(NamedTuple):
    """A cell with its position in the user's file, counted from 1. The injected cell has the number 0."""

    number: int
    cell: Any

    def has_tag(self, tag: str) -> bool:
        return self.cell.cell_type == "code" and tag in self.cell.metadata.get("tags", ())


def inject_parameters(cells: Sequence[NumberedCell], params: dict[str, Any] | list[Any]) -> list[NumberedCell]:
    """Return the cells with one that sets the `params`, and without that of an earlier execution.

    The new cell follows the first one with the tag `parameters`. Without that tag, it is the first cell.

    Raises:
        ParameterError: If a value would be lost.
    """
    current = [one for one in cells if not one.has_tag(_INJECTED_TAG)]
    executed = [one for one in current if one.cell.cell_type == "code" and not one.has_tag("skip-execution")]
    tagged = next((one for one in executed if one.has_tag(_PARAMETERS_TAG)), None)
    values = _choose_values(executed, tagged, params) if params else {}
    if not values:
        _reject_old_values(cells)
        return current
    position = 0 if tagged is None else current.index(tagged) + 1
    return [*current[:position], NumberedCell(0, _build_cell(values)), *current[position:]]


def _choose_values(
    executed: Sequence[NumberedCell], tagged: NumberedCell | None, params: dict[str, Any] | list[Any]
) -> dict[str, Any]:
    trees = {one.number: _parse_cell(one.cell.source) for one in executed}
    named = params if isinstance(params, dict) else {}
    values = {name: value for name, value in named.items() if _is_variable_name(name)}
    defaults = set() if tagged is None else _list_names([trees[tagged.number]], ast.Store)
    code = "\n".join(map(ast.unparse, trees.values()))  # This has no comments.
    if _OBJECT_PATTERN.search(code):
        used = {*re.findall(r"[\w-]+", code)}
        _reject_misspellings(named, defaults, used)
        return {name: value for name, value in values.items() if name in defaults}
    if tagged is not None:
        _reject_unusable_names(params)
    used = _list_names(trees.values(), ast.Load).union(_EXPANSION_PATTERN.findall(code))
    _reject_misspellings(values, defaults, used - _list_names(trees.values(), ast.Store))
    later = {number: tree for number, tree in trees.items() if tagged is None or number > tagged.number}
    _reject_overwriting(values, later)
    return values


def _parse_cell(source: str) -> ast.Module:
    from IPython.core.inputtransformer2 import TransformerManager

    try:
        code: str = TransformerManager().transform_cell(source)
        return ast.parse(code)
    except (SyntaxError, ValueError):  # The kernel reports this.
        return ast.parse("")


def _is_variable_name(name: object) -> bool:
    return isinstance(name, str) and name.isidentifier() and not keyword.iskeyword(name)


def _list_names(trees: Iterable[ast.AST], context: type[ast.expr_context]) -> set[str]:
    nodes = (node for tree in trees for node in ast.walk(tree))
    return {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, context)}


def _reject_old_values(cells: Iterable[NumberedCell]) -> None:
    for one in cells:
        if one.has_tag(_INJECTED_TAG):
            raise ParameterError(
                f"cell {one.number} has the values of an earlier execution (tag `{_INJECTED_TAG}`), and no `params` "
                "replace them; delete that cell to use the defaults, or remove its tag to use its values"
            )


def _reject_unusable_names(params: dict[str, Any] | list[Any]) -> None:
    if isinstance(params, list):
        raise ParameterError(
            f"the task's `params` are a list, but the cell with the tag `{_PARAMETERS_TAG}` needs names; "
            "write them as in params: {NAME: VALUE}"
        )
    for name in params:
        if not _is_variable_name(name):
            raise ParameterError(
                f"{name!r} in the task's `params` cannot be a variable in Python; rename it, or read it as "
                f"snakemake.params[{name!r}]"
            )


def _reject_misspellings(given: Collection[str], defaults: set[str], used: Collection[str]) -> None:
    """Raise an error for a name that the notebook does not use, and that resembles one whose default would apply."""
    unset = {name.lower(): name for name in sorted(defaults.difference(given))}
    for name in map(str, given):
        if name in defaults or name in used:
            continue
        for similar in difflib.get_close_matches(name.lower(), unset, n=1, cutoff=_MIN_SIMILARITY):
            raise ParameterError(
                f"the task's `params` have {name!r}, but the cell with the tag `{_PARAMETERS_TAG}` sets "
                f"{unset[similar]!r}; correct the name, or set {name!r} in that cell too"
            )


def _reject_overwriting(names: Iterable[str], trees: dict[int, ast.Module]) -> None:
    """Raise an error if the first statement that mentions a variable gives it another value."""
    unread = {*names}
    for number, tree in trees.items():
        for statement in tree.body:
            if isinstance(statement, (ast.Assign, ast.AnnAssign)) and statement.value is not None:
                unread.difference_update(_list_words(statement.value), _list_names([statement], ast.Load))
                for name in sorted(unread & _list_names([statement], ast.Store)):
                    raise ParameterError(
                        f"cell {number} sets {name!r} before the value from the task's `params` is used; set its "
                        f"default only in one cell, and give that cell the tag `{_PARAMETERS_TAG}`"
                    )
            unread.difference_update(_list_words(statement))


def _list_words(node: ast.AST) -> list[str]:
    """Return the words of some code, including those in its strings, which IPython's commands have become."""
    return re.findall(r"\w+", ast.unparse(node))


def _build_cell(values: dict[str, Any]) -> Any:
    from nbformat.v4 import new_code_cell

    lines = [f"{name} = {_format_value(value)}\n" for name, value in values.items()]
    return new_code_cell("# Parameters\n" + "".join(lines), metadata={"tags": [_INJECTED_TAG]})


def _format_value(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_format_value(key)}: {_format_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_format_value, value)) + "]"
    if isinstance(value, float) and not math.isfinite(value):
        return f"float('{value}')"
    if isinstance(value, date):  # Only a key can be one.
        return repr(value.isoformat())
    return repr(value)
