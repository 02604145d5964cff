"""Evaluates the expressions between `{{` and `}}`, on JSON values only.

Jinja's parser produces the syntax tree, and `NODE_EVALUATORS` defines how each node type is evaluated. Any other node
type is unsupported. A dot looks up a key in a JSON object, and never accesses an attribute of a Python object.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any

from jinja2 import nodes

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import MAX_SUGGESTION_CANDIDATES, describe_value, format_name, suggest_name
from warrener.workflows.templates.filters import (
    FILTERS,
    FileList,
    TemplateError,
    TemplateOutputBudget,
    apply_format,
    check_cpu_limit,
    reject_file_patterns,
    to_text,
    walk_values,
)
from warrener.workflows.templates.number_formats import read_number

_MAX_MAGNITUDE = 2**63
_CONTAINERS = (list, tuple, Mapping)


class _UndefinedValueError(TemplateError):
    """A key or index is missing. `default` and `is defined` catch this error, so its message is built lazily."""

    def __init__(self, build_message: Callable[[], str]) -> None:
        super().__init__()
        self._build_message = build_message

    def __str__(self) -> str:
        return self._build_message()


def evaluate(node: nodes.Node, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
    """Return the value of a syntax tree node of a compiled template. The only exception raised is `TemplateError`."""
    try:
        return NODE_EVALUATORS[type(node)](node, context, budget)
    except ZeroDivisionError:
        raise TemplateError("cannot be computed: division by zero") from None
    except (TypeError, ArithmeticError, ValueError, RecursionError) as error:
        if isinstance(error, TemplateError):
            raise
        raise TemplateError(f"cannot be computed: {error}") from error


def _evaluate_name(node: Any, context: Mapping[str, Json], _: TemplateOutputBudget) -> Json:
    if node.name not in context:
        raise TemplateError(format_unknown_name(node.name, context))
    return context[node.name]


def format_unknown_name(name: str, known: Iterable[str]) -> str:
    """Return the error message for an unknown name."""
    names = sorted({*known, "params", "run", "tasks", "attempt"})
    listed = f"{', '.join(names[:-1])} and {names[-1]}"
    return f"unknown name '{format_name(name)}'; templates can use {listed}{suggest_name(name, names)}"


def _evaluate_lookup(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
    container = evaluate(node.node, context, budget)
    key = node.attr if isinstance(node, nodes.Getattr) else evaluate(node.arg, context, budget)
    if isinstance(container, FileList) and isinstance(key, str):
        container = container.names
    if isinstance(container, Mapping) and type(key) is int:
        key = str(key)  # Keys are always text, also those that a file gives as numbers, such as years.
    if isinstance(container, Mapping) and isinstance(key, str):
        if key in container:
            return container[key]
        raise _UndefinedValueError(lambda: _format_missing_key(node.node, container, key))
    if isinstance(container, (list, tuple)) and isinstance(key, int) and not isinstance(key, bool):
        if -len(container) <= key < len(container):
            return container[key]
        raise _UndefinedValueError(
            lambda: f"{_format_node(node.node)} has no item {key}: its length is {len(container)}"
        )
    if isinstance(key, str) and _is_list_of_rows(container):
        budget.consume(len(container))
        if lacking := [row for row in container if key not in row]:
            raise _UndefinedValueError(lambda: _format_missing_key(node.node, lacking[0], key))
        return [row[key] for row in container]
    reject_file_patterns(container)
    raise _UndefinedValueError(
        lambda: f"{_format_node(node.node)} is {_describe_type(container)}, so it has no '{format_name(key)}'"
    )


def _is_list_of_rows(value: Json) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(row, Mapping) for row in value)


def _format_missing_key(node: nodes.Node, container: Mapping[str, Json], key: str) -> str:
    if isinstance(node, nodes.Name) and node.name == "tasks":
        return f"there is no output of task '{format_name(key)}'"
    if key == "output" and container.keys() == {"state"}:
        return f"{_format_node(node)} has no output, because it is {str(container['state']).replace('_', ' ')}"
    names = [*islice(container, MAX_SUGGESTION_CANDIDATES)]
    return f"{_format_node(node)} has no '{format_name(key)}'{suggest_name(key, names) or _format_keys(container)}"


def _format_keys(container: Mapping[str, Json]) -> str:
    names = [format_name(name) for name in islice(container, 8)]
    more = ", …" if len(container) > len(names) else ""
    return f"; it has {', '.join(names)}{more}" if names else "; it is empty"


def _format_node(node: nodes.Node) -> str:
    """Return the source form of an expression if it is a path, and otherwise a generic description."""
    if isinstance(node, nodes.Name):
        return node.name
    if isinstance(node, nodes.Getattr):
        return f"{_format_node(node.node)}.{node.attr}"
    if isinstance(node, nodes.Getitem):
        key = repr(node.arg.value) if isinstance(node.arg, nodes.Const) else "…"
        return f"{_format_node(node.node)}[{key}]"
    return "the value"


def _describe_type(value: Json) -> str:
    if value is None:
        return "null"
    if isinstance(value, str):
        return "text"
    if isinstance(value, bool):
        return "true or false"
    return (
        "a number" if isinstance(value, (int, float)) else "a list" if isinstance(value, (list, tuple)) else "an object"
    )


def _evaluate_filter(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
    arguments = [evaluate(argument, context, budget) for argument in node.args]
    try:
        value = evaluate(node.node, context, budget)
    except _UndefinedValueError:
        if node.name == "default":
            return arguments[0]
        raise
    check_cpu_limit()
    if not FILTERS[node.name].accepts_patterns:
        reject_file_patterns(value)
    return FILTERS[node.name].compute(budget, value, *arguments)


def _evaluate_test(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> bool:
    try:
        value = evaluate(node.node, context, budget)
    except _UndefinedValueError:
        if node.name in ("defined", "undefined"):
            return bool(node.name == "undefined")
        raise
    return TESTS[node.name](value)


TESTS: dict[str, Callable[[Json], bool]] = {
    "defined": lambda _: True,
    "undefined": lambda _: False,
    "none": lambda value: value is None,
    "string": lambda value: isinstance(value, str),
    "number": lambda value: isinstance(value, (int, float)) and not isinstance(value, bool),
}

_COMPARISONS: dict[str, Callable[[Any, Any], bool]] = {
    "eq": operator.eq,
    "ne": operator.ne,
    "lt": operator.lt,
    "lteq": operator.le,
    "gt": operator.gt,
    "gteq": operator.ge,
    "in": lambda a, b: a in b,
    "notin": lambda a, b: a not in b,
}


def _evaluate_comparison(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> bool:
    left = evaluate(node.expr, context, budget)
    for operand in node.ops:
        right = evaluate(operand.expr, context, budget)
        check_cpu_limit()
        if isinstance(left, _CONTAINERS) and isinstance(right, _CONTAINERS):
            walk_values(left, right)
        try:
            is_true = _compare(operand.op, left, right)
        except TypeError:
            raise TemplateError(_format_incomparable(operand.op, left, right)) from None
        if not is_true:
            return False
        left = right
    return True


def _compare(op: str, left: Json, right: Json) -> bool:
    """Compare two values. A text that spells a number, as a cell may, is compared with a number by its value."""
    compare = _COMPARISONS[op]
    if op in ("in", "notin"):
        if not isinstance(right, (list, tuple)):
            return compare(left, right)
        return any(_compare("eq", left, item) for item in right) == (op == "in")
    numbers = read_number(left), read_number(right)
    if not all(map(TESTS["number"], numbers)):
        return compare(left, right)
    if not (isinstance(left, str) and isinstance(right, str)):
        return compare(*numbers)
    if op not in ("eq", "ne") and compare(*numbers) != compare(left, right):
        raise TemplateError(f"{left!r} and {right!r} have another order as text than as numbers; add | float to one")
    return compare(left, right)


def _format_incomparable(op: str, left: Json, right: Json) -> str:
    if op in ("in", "notin"):
        return f"'in' cannot look for {_describe_type(left)} in {_describe_type(right)}"
    return f"{_describe_type(left)} and {_describe_type(right)} cannot be compared with < or >"


def _evaluate_concat(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> str:
    return "".join(budget.consume_text(to_text(evaluate(part, context, budget), budget)) for part in node.nodes)


def _evaluate_add(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
    left = evaluate(node.left, context, budget)
    right = evaluate(node.right, context, budget)
    if isinstance(left, str) and isinstance(right, str):
        if read_number(left) is not left and read_number(right) is not right:
            advice = "for the sum, add | int or | float to one of them; to join them, write ~"
            raise TemplateError(f"{left!r} + {right!r} has two readings; {advice}")
        return budget.consume_text(left + right)
    if isinstance(left, list) and isinstance(right, list):
        budget.consume(len(left) + len(right))
        return left + right
    return _validate_number(_require_number(left) + _require_number(right))


def _evaluate_modulo(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
    left = evaluate(node.left, context, budget)
    right = evaluate(node.right, context, budget)
    if isinstance(left, str) and "%" in left:
        return apply_format(budget, left, right if isinstance(node.right, nodes.Tuple) else [right])
    return _validate_number(_require_number(left) % _require_number(right))


def _build_arithmetic(
    compute: Callable[[Any, Any], Any],
) -> Callable[[Any, Mapping[str, Json], TemplateOutputBudget], Json]:
    def evaluator(node: Any, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
        left = evaluate(node.left, context, budget)
        right = evaluate(node.right, context, budget)
        return _validate_number(compute(_require_number(left), _require_number(right)))

    return evaluator


def _require_number(value: Json) -> int | float:
    reject_file_patterns(value)
    value = read_number(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        found = describe_value(value) if isinstance(value, str) else _describe_type(value)
        raise TemplateError(f"arithmetic needs numbers, not {found}")
    return _validate_number(value)


def validate_constant(value: Json) -> Json:
    """Return a literal value from a template unchanged. Raise `TemplateError` if JSON or a database cannot hold it."""
    if isinstance(value, str) and not value.isascii() and value.encode(errors="replace").decode() != value:
        raise TemplateError("text contains invalid Unicode (a lone surrogate); write the character itself")
    return value if value is None or isinstance(value, (str, bool)) else _validate_number(value)


def _validate_number(value: Any) -> int | float:
    if isinstance(value, float) and not math.isfinite(value):
        raise TemplateError("a number is infinite or NaN")
    if abs(value) >= _MAX_MAGNITUDE:
        raise TemplateError("a number must be between -2^63 and 2^63")
    return value  # type: ignore[no-any-return]


NODE_EVALUATORS: dict[type[nodes.Node], Callable[[Any, Mapping[str, Json], TemplateOutputBudget], Json]] = {
    nodes.Const: lambda node, _context, _budget: validate_constant(node.value),
    nodes.Name: _evaluate_name,
    nodes.Getattr: _evaluate_lookup,
    nodes.Getitem: _evaluate_lookup,
    nodes.Filter: _evaluate_filter,
    nodes.Test: _evaluate_test,
    nodes.Compare: _evaluate_comparison,
    nodes.Concat: _evaluate_concat,
    nodes.Add: _evaluate_add,
    nodes.Sub: _build_arithmetic(operator.sub),
    nodes.Mul: _build_arithmetic(operator.mul),
    nodes.Div: _build_arithmetic(operator.truediv),
    nodes.FloorDiv: _build_arithmetic(operator.floordiv),
    nodes.Mod: _evaluate_modulo,
    nodes.Neg: lambda node, c, b: -_require_number(evaluate(node.node, c, b)),
    nodes.Not: lambda node, c, b: not evaluate(node.node, c, b),
    nodes.And: lambda node, c, b: evaluate(node.left, c, b) and evaluate(node.right, c, b),
    nodes.Or: lambda node, c, b: evaluate(node.left, c, b) or evaluate(node.right, c, b),
    nodes.CondExpr: lambda node, c, b: evaluate(node.expr1 if evaluate(node.test, c, b) else node.expr2, c, b),
    nodes.List: lambda node, c, b: [evaluate(item, c, b) for item in node.items],
    nodes.Tuple: lambda node, c, b: [evaluate(item, c, b) for item in node.items],
    nodes.Dict: lambda node, c, b: {to_text(evaluate(i.key, c, b), b): evaluate(i.value, c, b) for i in node.items},
}
"""The evaluator for each node type that a template may contain. All other node types are rejected."""
