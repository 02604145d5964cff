"""Requirements: expressions over the attributes of a worker, such as `memory >= 64GiB and not spot`.

The grammar is the template grammar, plus units and `like`. Evaluation uses three-valued (Kleene) logic. A missing
attribute is unknown, and so is a comparison with it or between values of different types. A worker matches only if the
requirement is true.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from typing import Any, NamedTuple

from jinja2 import nodes

from warrener.formats.durations import parse_duration
from warrener.formats.sizes import parse_size
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.scheduling.placement.costs import AttributeValue
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import parse_template

MAX_REQUIREMENT_LENGTH = 300
_NUMBER = "a number"
_TEXT = "text"
_BOOLEAN = "true or false"
_LIST = "a list"
_VERSION = "a version"
_ANY = ""
BUILT_IN_ATTRIBUTES = {
    **dict.fromkeys(("cpus", "memory", "disk", "disk.free", "gpu.count", "gpu.memory", "slots", "speed"), _NUMBER),
    **dict.fromkeys(("os", "arch", "gpu.model", "host", "worker", "site", "kind", "python", "warrener"), _TEXT),
    "build": _TEXT,
    "software": _LIST,
}
"""The attributes that workers detect automatically, with their types. All other attributes are labels."""
SIZE_ATTRIBUTES = ("memory", "disk", "disk.free", "gpu.memory")
_TOKEN_PATTERN = re.compile(
    r"""'[^']*'|"[^"]*"|(?<![\w.])(?P<amount>\d[\d.]*[A-Za-z]\w*)|(?P<like>\b(?:not\s+)?like\b)"""
)
_VERSION_PATTERN = re.compile(r"v?([0-9]{1,18}(?:\.[0-9]{1,18})*)(?:-([\w.-]+))?(?:\+\S*)?")
_ORDERING_OPERATORS = {"lt": operator.lt, "lteq": operator.le, "gt": operator.gt, "gteq": operator.ge}
_Evaluator = Callable[[Mapping[str, AttributeValue]], Any]
"""A function that computes a value from a worker's attributes. It returns None if the value is unknown."""


@dataclass(frozen=True, slots=True, eq=False)
class CompiledRequirement:
    """A compiled condition on a worker's attributes, with its source text and the attribute names that it reads."""

    text: str
    names: frozenset[str]
    evaluate: _Evaluator = field(repr=False)

    def matches(self, attributes: Mapping[str, AttributeValue], /) -> bool:
        return self.evaluate(attributes) is True


@lru_cache(maxsize=4096)
def parse_requirement(text: str) -> CompiledRequirement:
    """Compile a condition on a worker's attributes, such as `memory >= 64GiB`. Raise `ValueError` if it is invalid."""
    if len(text) > MAX_REQUIREMENT_LENGTH:
        raise ValueError(f"a requirement can have at most {MAX_REQUIREMENT_LENGTH} characters; split it into several")
    bare = text.strip()
    if bare.startswith(TEMPLATE_OPEN) and bare.endswith("}}"):
        bare = bare[2:-2].strip()
    if TEMPLATE_OPEN in bare or "}}" in bare:
        raise ValueError("a requirement can use only worker attributes, not templates")
    (output,) = parse_template(f"{{{{ {_TOKEN_PATTERN.sub(_rewrite_token, bare)} }}}}")
    compiler = _RequirementCompiler()
    evaluator = compiler.compile_condition(next(output.iter_child_nodes()))
    return CompiledRequirement(_to_single_line(bare), frozenset(compiler.names), evaluator)


def _to_single_line(text: str) -> str:
    """Replace line breaks and other control characters with spaces."""
    return "".join(char if char.isprintable() else " " for char in text)


def _rewrite_token(token: re.Match[str]) -> str:
    if token["amount"] and _parse_amount(token[0]) is None:
        raise ValueError(
            f"{format_name(token[0])} has an unknown unit; write 64GiB, 500MB or 30m, and put text in quotes"
        )
    return repr(_parse_amount(token[0])) if token["amount"] else f"is {token[0]}" if token["like"] else token[0]


class _CompiledSubexpression(NamedTuple):
    """A compiled subexpression of a requirement, with its type if that is known."""

    compute: _Evaluator
    value_type: str


class _RequirementCompiler:
    """Compiles the syntax tree of a requirement to a function."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    def compile_condition(self, node: nodes.Node) -> _Evaluator:
        compute, value_type = self._compile_node(node)
        if value_type not in (_BOOLEAN, _ANY):
            raise ValueError(
                f"{_get_dotted_name(node) or 'part of the requirement'} is {value_type}, not a condition; "
                "compare it, as in gpu.count >= 1"
            )
        return (
            compute
            if value_type
            else lambda attributes: value if isinstance(value := compute(attributes), bool) else None
        )

    def _compile_node(self, node: Any) -> _CompiledSubexpression:  # noqa: PLR0911 - one return per node type
        match node:
            case nodes.Name() | nodes.Getattr() if _get_dotted_name(node):
                return self._compile_attribute(_get_dotted_name(node))
            case nodes.Not():
                inner = self.compile_condition(node.node)
                return _CompiledSubexpression(lambda attributes: _negate(inner(attributes)), _BOOLEAN)
            case nodes.And() | nodes.Or():
                left = self.compile_condition(node.left)
                right = self.compile_condition(node.right)
                is_or = isinstance(node, nodes.Or)
                return _CompiledSubexpression(
                    lambda attributes: _combine((left(attributes), right(attributes)), is_or=is_or), _BOOLEAN
                )
            case nodes.Compare(ops=[other]):
                return self._compile_comparison(node.expr, other.op, other.expr)
            case nodes.Test():
                return self._compile_test(node)
            case nodes.Filter(name="default", args=[default_node]):
                part = self._compile_node(node.node)
                default = _parse_constant(default_node)
                if part.value_type not in (_ANY, _get_type(default)):
                    raise ValueError(f"the default has to be {part.value_type}")
                return _CompiledSubexpression(
                    lambda attributes: default if (value := part.compute(attributes)) is None else value,
                    part.value_type,
                )
            case nodes.Call(node=nodes.Name(name="version"), args=[given]):
                if isinstance(given, nodes.Const) and _parse_version(given.value) is None:
                    raise ValueError(f"{format_name(given.value)} is not a version; write it in quotes, as in '12.4'")
                text = self._compile_node(given).compute
                return _CompiledSubexpression(lambda attributes: _parse_version(text(attributes)), _VERSION)
        constant = _parse_constant(node)
        return _CompiledSubexpression(lambda _: constant, _get_type(constant))

    def _compile_attribute(self, name: str) -> _CompiledSubexpression:
        if name.partition(".")[0] in ("params", "tasks", "run"):
            raise ValueError(f"a requirement can use only worker attributes, not {format_name(name)}")
        if name not in BUILT_IN_ATTRIBUTES and name.startswith(("gpu.", "disk.")):
            raise ValueError(f"there is no attribute '{format_name(name)}'{suggest_name(name, BUILT_IN_ATTRIBUTES)}")
        self.names.add(name)
        return _CompiledSubexpression(lambda attributes: attributes.get(name), BUILT_IN_ATTRIBUTES.get(name, _ANY))

    def _compile_test(self, node: nodes.Test) -> _CompiledSubexpression:
        value, value_type = self._compile_node(node.node)
        match node.name, node.args:
            case "defined" | "undefined", []:
                return _CompiledSubexpression(
                    lambda attributes: (value(attributes) is None) == (node.name == "undefined"), _BOOLEAN
                )
            case "like", [nodes.Const(value=str(pattern))] if value_type in (_TEXT, _LIST, _ANY):
                stars_only = re.sub(r"[?\[]", r"[\g<0>]", pattern)
                return _CompiledSubexpression(lambda attributes: _is_like(value(attributes), stars_only), _BOOLEAN)
        raise ValueError("the supported tests are `x is defined`, `x is undefined`, and for text `x like 'a*'`")

    def _compile_comparison(self, left_node: nodes.Node, op: str, right_node: nodes.Node) -> _CompiledSubexpression:
        left = self._compile_node(left_node)
        right = self._compile_node(right_node)
        types = {left.value_type, right.value_type}
        if op in ("in", "notin"):
            if right.value_type != _LIST:
                raise ValueError("`in` needs a list, as in site in ['east', 'west']; use `like` for text")
            types = {left.value_type, *map(_get_type, right.compute({}) or ())}
        if len(types - {_ANY}) > 1 or types == {_VERSION, _ANY}:
            first, second, *_ = sorted(
                value_type or _TEXT for value_type in types - ({_ANY} if len(types - {_ANY}) > 1 else set())
            )
            hint = "; write version(…) on both sides" if _VERSION in types else ""
            raise ValueError(f"cannot compare {first} with {second}{hint}")
        if op in _ORDERING_OPERATORS and types & {_TEXT, _BOOLEAN, _LIST}:
            raise ValueError(
                "only numbers and versions can be compared with < or >, as in version(cuda) >= version('12.4')"
            )
        if (
            _get_dotted_name(left_node) in SIZE_ATTRIBUTES
            and isinstance(right_node, nodes.Const)
            and 0 < right_node.value < 10**6
        ):
            raise ValueError(f"{_get_dotted_name(left_node)} is in bytes; add a unit, as in 64GiB")
        compare = partial(_compare, op)
        return _CompiledSubexpression(
            lambda attributes: compare(left.compute(attributes), right.compute(attributes)), _BOOLEAN
        )


def _get_dotted_name(node: nodes.Node) -> str:
    """Return the dotted name that a node represents, or an empty string for any other node."""
    if isinstance(node, nodes.Getattr):
        prefix = _get_dotted_name(node.node)
        return f"{prefix}.{node.attr}" if prefix else ""
    return node.name if isinstance(node, nodes.Name) else ""


def _parse_constant(node: nodes.Node) -> Any:
    match node:
        case nodes.Const(value=bool() | int() | float() | str()):
            return node.value
        case nodes.Neg(node=nodes.Const(value=int(number) | float(number))):
            return -number
        case nodes.List() | nodes.Tuple():
            return tuple(map(_parse_constant, node.items))
    raise ValueError(
        "a requirement can contain only attributes, constants, single comparisons, in, like, and, or, not, "
        "version() and default()"
    )


# ── Values ──────────────────────────────────────────────────────────────────────────────────────────────────


class _SoftwareVersion(NamedTuple):
    numbers: tuple[int, ...]
    is_final: bool
    suffix: tuple[str, ...]


@lru_cache(maxsize=4096)
def _parse_version(text: object) -> _SoftwareVersion | None:
    """Parse a version. `12.4` equals `12.4.0`, and `12.4-rc1` is lower than both."""
    found = _VERSION_PATTERN.fullmatch(text) if isinstance(text, str) else None
    if found is None:
        return None
    numbers = [*map(int, found[1].split("."))]
    while numbers and not numbers[-1]:
        numbers.pop()
    suffix = tuple(part.zfill(20) if part.isdecimal() else part for part in re.findall(r"\d+|\D+", found[2] or ""))
    return _SoftwareVersion(tuple(numbers), not suffix, suffix)


@lru_cache(maxsize=4096)
def _parse_amount(text: str) -> float | None:
    """Parse a number, a size (to bytes) or a duration (to seconds). Return None for anything else."""
    try:
        if re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", text):
            return float(text)
        return parse_size(text) if text.endswith(("B", "b")) else parse_duration(text).total_seconds()
    except ValueError:
        return None


def _get_type(value: object) -> str:
    return _TYPE_NAMES.get(type(value), _ANY)


_TYPE_NAMES: Mapping[type, str] = {
    bool: _BOOLEAN,
    int: _NUMBER,
    float: _NUMBER,
    str: _TEXT,
    tuple: _LIST,
    _SoftwareVersion: _VERSION,
}


def _compare(op: str, left: Any, right: Any) -> bool | None:
    if left is None or right is None:
        return None
    if op in ("in", "notin"):
        if not isinstance(right, tuple):
            return None
        is_member = _combine([_compare("eq", left, item) for item in right], is_or=True)
        return is_member if op == "in" else _negate(is_member)
    # A label is always a string, even if it looks like a number, so it has to be parsed here.
    if op in _ORDERING_OPERATORS or _NUMBER in (_get_type(left), _get_type(right)):
        left, right = (_parse_amount(operand) if isinstance(operand, str) else operand for operand in (left, right))
    if left is None or _get_type(left) != _get_type(right):
        return None
    if op in _ORDERING_OPERATORS:
        return _ORDERING_OPERATORS[op](left, right) if _get_type(left) in (_NUMBER, _VERSION) else None
    return bool((left == right) == (op == "eq"))


def _is_like(value: object, pattern: str) -> bool | None:
    """Return whether a string, or any string in a list, matches the pattern."""
    if isinstance(value, tuple):
        return any(_is_like(item, pattern) for item in value)
    return fnmatchcase(value, pattern) if isinstance(value, str) else None


def _negate(truth: bool | None) -> bool | None:  # noqa: FBT001 - the argument is a value, not a flag
    return None if truth is None else not truth


def _combine(conditions: Iterable[bool | None], *, is_or: bool) -> bool | None:
    """Combine conditions with `or` if `is_or` is true, and otherwise with `and`. None stands for "unknown"."""
    found = set(conditions)
    return is_or if is_or in found else None if None in found else not is_or
