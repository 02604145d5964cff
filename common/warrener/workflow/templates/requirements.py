"""Requirements: expressions over the attributes of a worker, such as `memory >= 64GiB and not spot`.

The grammar is that of templates, with units and `like`. The logic has three values (Kleene): an absent attribute is
unknown, and so is a comparison with it, or of two different types. Only a true requirement matches.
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

from warrener.core.sizes import read_size
from warrener.core.validation import meant, printable
from warrener.scheduling.placement.costs import Attribute
from warrener.scheduling.retries import read_duration
from warrener.workflow.templates.compiler import OPEN, parse

LONGEST = 300
_NUMBER, _TEXT, _TRUTH, _LIST, _VERSION, _ANY = "a number", "text", "true or false", "a list", "a version", ""
BUILT_IN = {
    **dict.fromkeys(("cpus", "memory", "disk", "disk.free", "gpu.count", "gpu.memory", "slots", "speed"), _NUMBER),
    **dict.fromkeys(("os", "arch", "gpu.model", "host", "worker", "site", "kind", "python", "warrener"), _TEXT),
    "build": _TEXT,
    "software": _LIST,
}
"""The attributes that workers find by themselves, with their types. All others are labels."""
SIZES = ("memory", "disk", "disk.free", "gpu.memory")
_WORDS = re.compile(r"""'[^']*'|"[^"]*"|(?<![\w.])(?P<amount>\d[\d.]*[A-Za-z]\w*)|(?P<like>\b(?:not\s+)?like\b)""")
_RELEASE = re.compile(r"v?([0-9]{1,18}(?:\.[0-9]{1,18})*)(?:-([\w.-]+))?(?:\+\S*)?")
_ORDERS = {"lt": operator.lt, "lteq": operator.le, "gt": operator.gt, "gteq": operator.ge}
_Compute = Callable[[Mapping[str, Attribute]], Any]
"""Returns a value; None for an unknown one."""


@dataclass(frozen=True, slots=True, eq=False)
class Requirement:
    """A requirement as it was written, and the attributes that it reads."""

    text: str
    names: frozenset[str]
    truth: _Compute = field(repr=False)

    def holds(self, attributes: Mapping[str, Attribute], /) -> bool:
        return self.truth(attributes) is True


@lru_cache(maxsize=4096)
def requirement(text: str) -> Requirement:
    """Read a requirement; raises ValueError with what is wrong."""
    if len(text) > LONGEST:
        raise ValueError(f"a requirement has at most {LONGEST} characters; write several")
    bare = text.strip()
    if bare.startswith(OPEN) and bare.endswith("}}"):
        bare = bare[2:-2].strip()
    if OPEN in bare or "}}" in bare:
        raise ValueError("a requirement reads the attributes of workers, and has no templates")
    (output,) = parse(f"{{{{ {_WORDS.sub(_translated, bare)} }}}}")
    reader = _Reader()
    truth = reader.truth(next(output.iter_child_nodes()))
    return Requirement(_one_line(bare), frozenset(reader.names), truth)


def _one_line(text: str) -> str:
    """Return a text in one line, without signs that steer a terminal."""
    return "".join(letter if letter.isprintable() else " " for letter in text)


def _translated(word: re.Match[str]) -> str:
    if word["amount"] and _amount(word[0]) is None:
        raise ValueError(f"{printable(word[0])} has no known unit; write 64GiB, 500MB or 30m, and text in quotes")
    return repr(_amount(word[0])) if word["amount"] else f"is {word[0]}" if word["like"] else word[0]


class _Part(NamedTuple):
    """A part of a requirement, with its type as far as that is known."""

    compute: _Compute
    sort: str


class _Reader:
    """Turns the tree of a requirement into a function."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    def truth(self, node: nodes.Node) -> _Compute:
        compute, sort = self._part(node)
        if sort not in (_TRUTH, _ANY):
            raise ValueError(f"{_name(node) or 'a part of it'} is {sort}: compare it, as in gpu.count >= 1")
        return compute if sort else lambda has: value if isinstance(value := compute(has), bool) else None

    def _part(self, node: Any) -> _Part:  # noqa: PLR0911 - one for each sort of node
        match node:
            case nodes.Name() | nodes.Getattr() if _name(node):
                return self._attribute(_name(node))
            case nodes.Not():
                inner = self.truth(node.node)
                return _Part(lambda has: _negated(inner(has)), _TRUTH)
            case nodes.And() | nodes.Or():
                left, right, decides = self.truth(node.left), self.truth(node.right), isinstance(node, nodes.Or)
                return _Part(lambda has: _joined((left(has), right(has)), decides=decides), _TRUTH)
            case nodes.Compare(ops=[other]):
                return self._comparison(node.expr, other.op, other.expr)
            case nodes.Test():
                return self._test(node)
            case nodes.Filter(name="default", args=[usual]):
                part, instead = self._part(node.node), _constant(usual)
                if part.sort not in (_ANY, _sort(instead)):
                    raise ValueError(f"the default has to be {part.sort}")
                return _Part(lambda has: instead if (value := part.compute(has)) is None else value, part.sort)
            case nodes.Call(node=nodes.Name(name="version"), args=[given]):
                if isinstance(given, nodes.Const) and _version(given.value) is None:
                    raise ValueError(f"{printable(given.value)} is no version: write it in quotes, as in '12.4'")
                text = self._part(given).compute
                return _Part(lambda has: _version(text(has)), _VERSION)
        constant = _constant(node)
        return _Part(lambda _: constant, _sort(constant))

    def _attribute(self, name: str) -> _Part:
        if name.partition(".")[0] in ("params", "tasks", "run"):
            raise ValueError(f"a requirement reads the attributes of workers, and cannot know {printable(name)}")
        if name not in BUILT_IN and name.startswith(("gpu.", "disk.")):
            raise ValueError(f"there is no attribute '{printable(name)}'{meant(name, BUILT_IN)}")
        self.names.add(name)
        return _Part(lambda has: has.get(name), BUILT_IN.get(name, _ANY))

    def _test(self, node: nodes.Test) -> _Part:
        value, sort = self._part(node.node)
        match node.name, node.args:
            case "defined" | "undefined", []:
                return _Part(lambda has: (value(has) is None) == (node.name == "undefined"), _TRUTH)
            case "like", [nodes.Const(value=str(pattern))] if sort in (_TEXT, _LIST, _ANY):
                stars_only = re.sub(r"[?\[]", r"[\g<0>]", pattern)
                return _Part(lambda has: _is_like(value(has), stars_only), _TRUTH)
        raise ValueError("the tests are `x is defined`, `x is undefined`, and for text `x like 'a*'`")

    def _comparison(self, one: nodes.Node, sign: str, other: nodes.Node) -> _Part:
        left, right = self._part(one), self._part(other)
        sorts = {left.sort, right.sort}
        if sign in ("in", "notin"):
            if right.sort != _LIST:
                raise ValueError("`in` looks into a list, as in site in ['east', 'west']; for text there is `like`")
            sorts = {left.sort, *map(_sort, right.compute({}) or ())}
        if len(sorts - {_ANY}) > 1 or sorts == {_VERSION, _ANY}:
            first, second, *_ = sorted(sort or _TEXT for sort in sorts - ({_ANY} if len(sorts - {_ANY}) > 1 else set()))
            hint = "; write version(…) on both sides" if _VERSION in sorts else ""
            raise ValueError(f"it compares {first} with {second}{hint}")
        if sign in _ORDERS and sorts & {_TEXT, _TRUTH, _LIST}:
            raise ValueError("only numbers and versions have an order, as in version(cuda) >= version('12.4')")
        if _name(one) in SIZES and isinstance(other, nodes.Const) and 0 < other.value < 10**6:
            raise ValueError(f"{_name(one)} counts bytes: write the unit, as in 64GiB")
        compare = partial(_compared, sign)
        return _Part(lambda has: compare(left.compute(has), right.compute(has)), _TRUTH)


def _name(node: nodes.Node) -> str:
    """Return the dotted name that a node is; empty for any other."""
    if isinstance(node, nodes.Getattr):
        return f"{before}.{node.attr}" if (before := _name(node.node)) else ""
    return node.name if isinstance(node, nodes.Name) else ""


def _constant(node: nodes.Node) -> Any:
    match node:
        case nodes.Const(value=bool() | int() | float() | str()):
            return node.value
        case nodes.Neg(node=nodes.Const(value=int(number) | float(number))):
            return -number
        case nodes.List() | nodes.Tuple():
            return tuple(map(_constant, node.items))
    raise ValueError(
        "a requirement has attributes, constants, single comparisons, in, like, and, or, not, version() and default()"
    )


# ── values ──────────────────────────────────────────────────────────────────────────────────────────────────────


class _Version(NamedTuple):
    numbers: tuple[int, ...]
    is_final: bool
    suffix: tuple[str, ...]


@lru_cache(maxsize=4096)
def _version(text: object) -> _Version | None:
    """Read a version: 12.4 is 12.4.0, and 12.4-rc1 is lower."""
    found = _RELEASE.fullmatch(text) if isinstance(text, str) else None
    if found is None:
        return None
    numbers = [*map(int, found[1].split("."))]
    while numbers and not numbers[-1]:
        numbers.pop()
    suffix = tuple(part.zfill(20) if part.isdecimal() else part for part in re.findall(r"\d+|\D+", found[2] or ""))
    return _Version(tuple(numbers), not suffix, suffix)


@lru_cache(maxsize=4096)
def _amount(text: str) -> float | None:
    """Read a number, a size in bytes, or a duration in seconds."""
    try:
        if re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", text):
            return float(text)
        return read_size(text) if text.endswith(("B", "b")) else read_duration(text).total_seconds()
    except ValueError:
        return None


def _sort(value: object) -> str:
    return _SORTS.get(type(value), _ANY)


_SORTS: Mapping[type, str] = {bool: _TRUTH, int: _NUMBER, float: _NUMBER, str: _TEXT, tuple: _LIST, _Version: _VERSION}


def _compared(sign: str, left: Any, right: Any) -> bool | None:
    if left is None or right is None:
        return None
    if sign in ("in", "notin"):
        if not isinstance(right, tuple):
            return None
        within = _joined([_compared("eq", left, item) for item in right], decides=True)
        return within if sign == "in" else _negated(within)
    if sign in _ORDERS or _NUMBER in (_sort(left), _sort(right)):  # a label is text, also if it looks like a number
        left, right = (_amount(one) if isinstance(one, str) else one for one in (left, right))
    if left is None or _sort(left) != _sort(right):
        return None
    if sign in _ORDERS:
        return _ORDERS[sign](left, right) if _sort(left) in (_NUMBER, _VERSION) else None
    return bool((left == right) == (sign == "eq"))


def _is_like(value: object, pattern: str) -> bool | None:
    """Tell whether a text matches, or any text of a list."""
    if isinstance(value, tuple):
        return any(_is_like(item, pattern) for item in value)
    return fnmatchcase(value, pattern) if isinstance(value, str) else None


def _negated(truth: bool | None) -> bool | None:  # noqa: FBT001 - a truth value
    return None if truth is None else not truth


def _joined(truths: Iterable[bool | None], *, decides: bool) -> bool | None:
    """Return the `or` of some truths if True decides, their `and` if False does."""
    found = set(truths)
    return decides if decides in found else None if None in found else not decides
