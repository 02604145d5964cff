"""Compares declared paths that may contain `*` and templates, without looking at any file.

A path becomes a pattern: a sequence of characters, in which an `Unknown` stands for each template whose value is not
known yet. An unknown that occurs in both of two patterns has the same value in both. `data/{{ s }}.fastq` therefore
never matches `data/{{ s }}.trimmed.fastq`. Any other unknown is a wildcard.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import takewhile
from typing import Final, NamedTuple

from jinja2 import nodes

from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.patterns import ANY_DEPTH, is_recursive, matches_glob
from warrener.formats.json_utils import Json
from warrener.workflows.spec.control_flow import ItemVariable
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import Template, TemplateReferences, compile_template
from warrener.workflows.templates.filters import (
    TemplateError,
    TemplateOutputBudget,
    check_cpu_limit,
    to_text,
)

_SINGLE_NAME_FILTERS: Final = frozenset({"basename", "stem", "int"})
_MAX_COMPARISON_STEPS: Final = 250_000
"""Two patterns whose lengths have a larger product are assumed to overlap."""


class Unknown(NamedTuple):
    """A template whose value is not known before the run.

    Attributes:
        expression: The parsed expression, as text.
        source: Identifies the list of items if the value depends on the item, and is None otherwise.
        has_slashes: Whether the value may contain `/`.
    """

    expression: str
    source: str | None
    has_slashes: bool


_Part = str | Unknown
PathPattern = str | tuple[_Part, ...]
"""A normalized path. It is a plain string if all of its parts are known."""
_ANYTHING: Final = Unknown("", None, has_slashes=True)


ItemScope = tuple[ItemVariable, ...]
"""The item variables that a task's paths can use."""


def is_late(text: str) -> bool:
    """Return whether a declared path uses a value that is known only when its task starts."""
    try:
        references = compile_template(text).references
    except TemplateError:
        return False
    return references.is_deferred or references.attempt


class PathParser:
    """Converts declared paths to patterns.

    Args:
        known: The values of `params` and `run`. If they are None, each template that uses them is treated as a
            distinct constant, which equals only itself.
    """

    def __init__(self, known: Mapping[str, Json] | None) -> None:
        self._known = known
        self._cache: dict[tuple[str, ItemScope | None], list[PathPattern]] = {}
        self.needs_params = False
        """Whether any result would have been more precise with `known`."""

    def parse(self, text: str, scope: ItemScope | None) -> Sequence[PathPattern]:
        """Return the pattern of a path, or several if it is a template that gives a list. An invalid one has none."""
        if TEMPLATE_OPEN not in text:
            return [normalize_path(text)]
        if (text, scope) not in self._cache:
            self._cache[text, scope] = self.render(text, {}, scope)
        return self._cache[text, scope]

    def render(self, text: str, item: Mapping[str, Json], scope: ItemScope | None = None) -> list[PathPattern]:
        """Like `parse`, but with the values of the item variables in `item`."""
        try:
            pieces = compile_template(text).pieces
        except TemplateError:
            return []
        parts: list[_Part] = []
        for piece in pieces:
            value = piece if isinstance(piece, str) else self._evaluate(piece, item, scope, is_whole=len(pieces) == 1)
            if isinstance(value, list):
                return [normalize_path(path) for path in value if isinstance(path, str)]
            parts += value
        return [_normalize(parts)]

    def get_context(self, references: TemplateReferences, item: Collection[str] = ()) -> Mapping[str, Json] | None:
        """Return the variables to evaluate a template with, or None if it uses unknown ones besides `item`."""
        if self._known is None and (references.params or references.run):
            self.needs_params = True
            return None
        is_known = not (references.is_deferred or references.attempt or references.names.difference(item))
        return (self._known or {}) if is_known else None

    def _evaluate(
        self, node: nodes.Expr, item: Mapping[str, Json], scope: ItemScope | None, *, is_whole: bool
    ) -> PathPattern | list[Json]:
        template = Template.from_expression(node)
        references = template.references
        expression = repr(node)
        if (context := self.get_context(references, item)) is not None:
            budget = TemplateOutputBudget()
            try:
                value = template.render({**context, **item}, budget)
                return list(value) if is_whole and isinstance(value, (list, tuple)) else to_text(value, budget)
            except TemplateError:
                pass  # The error is reported where the task's spec is rendered.
        elif not (references.is_deferred or references.attempt or references.names):
            return (expression,)
        has_slashes = not (isinstance(node, nodes.Filter) and node.name in _SINGLE_NAME_FILTERS)
        if (variable := next((one for one in scope or () if one.name in references.names), None)) is None:
            return (Unknown(expression, None, has_slashes),)
        if variable.glob is not None and isinstance(node, nodes.Name):
            if f"{{{node.name}}}" in variable.glob:
                return (Unknown(expression, variable.source, has_slashes=False),)
            for pattern in self.parse(
                to_star_pattern(variable.glob), None
            ):  # The item is a path that the glob matches.
                parts = [*pattern]
                if is_deep := is_recursive(to_stars(pattern)):  # One unknown stands for all of its directories.
                    parts = [*takewhile(lambda part: part != "*", pattern), "*", *_split_names(pattern)[-1]]
                return tuple(
                    Unknown(f"*{n}", variable.source, is_deep) if part == "*" else part for n, part in enumerate(parts)
                )
        return (Unknown(expression, variable.source, has_slashes),)


def _normalize(parts: Sequence[_Part]) -> PathPattern:
    if all(isinstance(part, str) and len(part) == 1 for part in parts):
        return normalize_path("".join(map(str, parts)))
    if is_url(to_stars(tuple(parts))):
        return tuple(parts)
    joined = tuple(part for name in _split_names(parts) if name not in ([], ["."]) for part in ("/", *name))
    return joined if parts[0] == "/" else joined[1:]


def _split_names(parts: Sequence[_Part]) -> list[list[_Part]]:
    names: list[list[_Part]] = [[]]
    for part in parts:
        if part == "/":
            names.append([])
        else:
            names[-1].append(part)
    return names


def join_patterns(directory: PathPattern, path: PathPattern) -> PathPattern:
    """Return the pattern of a relative path inside a directory."""
    return _normalize((*directory, "/", *path)) if directory else path


def to_stars(pattern: PathPattern) -> str:
    """Return a pattern as text, with `*` for each part that is not known."""
    if isinstance(pattern, str):
        return pattern
    marked = "".join(part if isinstance(part, str) and len(part) == 1 else "\0" for part in pattern)
    return re.sub(r"\*?\0[*\0]*", "*", marked)  # Neighbouring wildcards must not become `**`.


def has_unknowns(pattern: PathPattern) -> bool:
    """Return whether a pattern depends on an item or on the result of a task."""
    return not isinstance(pattern, str) and any(isinstance(part, Unknown) for part in pattern)


class Overlap(IntEnum):
    """How a path that is read relates to one that is written, from the least to the most certain."""

    NONE = 0
    POSSIBLE = 1
    """They overlap only for some values of the wildcards, such as `mapped/A.bam` and `mapped/{{ s }}.bam`."""
    CONTAINS = 2
    """The input includes the output, but may include other files too, such as `data/` and `data/clean.csv`."""
    SAME_SHAPE = 3
    """They differ only in the kind of their wildcards, such as `sorted/*.bam` and `sorted/{{ s }}.bam`."""
    INSIDE = 4
    """The input is inside the output, which is a directory."""
    SAME = 5


def compare_paths(read: PathPattern, written: PathPattern) -> Overlap:
    """Return how an input relates to an output. Either of them may be a directory."""
    if read == written:
        return Overlap.SAME
    check_cpu_limit()
    if any("*" in pattern and is_recursive(to_stars(pattern)) for pattern in (read, written)):
        return _compare_recursive(read, written)
    if isinstance(read, str) and isinstance(written, str) and "*" not in written:  # The common case is much faster.
        patterns = read.split("/")
        names = written.split("/")
        if not all(map(matches_glob, patterns, names)):
            return Overlap.NONE
        if len(patterns) <= len(names):
            return Overlap.CONTAINS
        return Overlap.INSIDE if read.startswith(f"{written}/") else Overlap.POSSIBLE
    return _compare_patterns(read, written)


def _compare_recursive(read: PathPattern, written: PathPattern) -> Overlap:
    if not is_recursive(to_stars(read)):
        return min(max(compare_paths(read, one) for one in _iter_depths(written, read)), Overlap.SAME_SHAPE)
    if tuple(read[: len(written) + 1]) == (*written, "/"):
        return Overlap.INSIDE
    # Whatever the writer has, the pattern also matches files at other depths.
    return min(max(compare_paths(one, written) for one in _iter_depths(read, written)), Overlap.CONTAINS)


def _iter_depths(pattern: PathPattern, other: PathPattern) -> Iterator[PathPattern]:
    """Yield a pattern with each number of `*` in the place of its first `**` that matters beside another pattern."""
    names = _split_names(pattern)
    position = names.index([*ANY_DEPTH])
    rest = names[position + 1 :] or [["*"]]
    if rest.count([*ANY_DEPTH]) > 1:  # Trying all depths for each would take too long, so this errs towards an overlap.
        rest = rest[-1:]
    for depth in range(other.count("/") + 2):
        expanded: list[Sequence[_Part]] = [*names[:position], *("*" * depth), *rest]
        yield _normalize([part for name in expanded for part in ("/", *name)][1:])


def _compare_patterns(read: PathPattern, written: PathPattern) -> Overlap:
    shared = {part for part in read if isinstance(part, Unknown)}.intersection(written)
    first = _freeze(read, shared)
    second = _freeze(written, shared)
    if first[: len(second) + 1] == (*second, "/"):
        return Overlap.INSIDE
    if not _may_overlap(first, second) and not _may_overlap(second, first):
        return Overlap.NONE
    if _get_shape(first) == _get_shape(second):
        return Overlap.SAME_SHAPE
    stars_only = _freeze(first, {part for part in first if isinstance(part, Unknown)})
    one_output = _freeze(second, {*filter(_is_wildcard, second)})
    is_contained = any(_intersect(stars_only, path) for path in _iter_self_and_parents(one_output))
    return Overlap.CONTAINS if is_contained else Overlap.POSSIBLE


def is_same_item(read: PathPattern, written: PathPattern) -> bool:
    """Return whether an input that overlaps with an output of a map can only be the output of the same item."""
    if isinstance(read, str) or isinstance(written, str):
        return False
    of_item = {part for part in written if isinstance(part, Unknown) and part.source is not None}
    return bool(of_item) and of_item.issubset(read)


def _is_wildcard(part: _Part) -> bool:
    return part == "*" or isinstance(part, Unknown)


def _freeze(pattern: PathPattern, wildcards: Collection[_Part]) -> tuple[_Part, ...]:
    """Replace some wildcards with constants that equal only themselves."""
    return tuple(repr(part) if part in wildcards else part for part in pattern) if wildcards else tuple(pattern)


def _get_shape(pattern: Sequence[_Part]) -> list[_Part]:
    return ["*" if _is_wildcard(part) else part for part in pattern]


def _iter_self_and_parents(pattern: tuple[_Part, ...]) -> Iterator[tuple[_Part, ...]]:
    yield pattern
    yield from (pattern[:n] for n, part in enumerate(pattern) if part == "/")


def _may_overlap(outer: tuple[_Part, ...], inner: tuple[_Part, ...]) -> bool:
    """Return whether `outer` may be the same path as `inner`, or a directory that contains it."""
    if any(_intersect(outer, path) for path in _iter_self_and_parents(inner)):
        return True
    # The directory may also be part of an unknown value. That is not considered for a name with an extension, because
    # otherwise `{{ a }}.txt` would overlap with `{{ b }}.csv`.
    return (
        any(isinstance(part, Unknown) and part.has_slashes for part in inner)
        and "." not in takewhile(lambda part: part != "/", reversed(outer))
        and _intersect((*outer, "/", _ANYTHING), inner)
    )


def _intersect(first: Sequence[_Part], second: Sequence[_Part]) -> bool:
    """Return whether there is a path that matches both patterns."""
    for pairs in (zip(first, second, strict=False), zip(reversed(first), reversed(second), strict=False)):
        for one, other in pairs:
            if _is_wildcard(one) or _is_wildcard(other):
                break
            if one != other:
                return False
    if len(first) * len(second) > _MAX_COMPARISON_STEPS and any(map(_is_wildcard, (*first, *second))):
        return True
    pending = [(0, 0)]
    seen = {(0, 0)}
    while pending:
        i, j = pending.pop()
        if (i, j) == (len(first), len(second)):
            return True
        left = first[i] if i < len(first) else ""
        right = second[j] if j < len(second) else ""
        steps = [(i + 1, j + 1)] if left == right else []
        if left and (_is_wildcard(left) or _can_absorb(right, left)):
            steps.append((i + 1, j))
        if right and (_is_wildcard(right) or _can_absorb(left, right)):
            steps.append((i, j + 1))
        pending += (step for step in steps if step not in seen)
        seen.update(steps)
    return False


def _can_absorb(wildcard: _Part, part: _Part) -> bool:
    return _is_wildcard(wildcard) and (part != "/" or (isinstance(wildcard, Unknown) and wildcard.has_slashes))


class PathIndex:
    """Finds the patterns that may overlap with a path, without comparing it with all of them.

    Two patterns can overlap only if the text before the first wildcard of one is a prefix of that of the other.
    """

    def __init__(self, patterns: Iterable[PathPattern]) -> None:
        self._by_prefix: defaultdict[str, list[PathPattern]] = defaultdict(list)
        for pattern in dict.fromkeys(patterns):
            self._by_prefix[_get_prefix(pattern)].append(pattern)
        self._prefixes = sorted(self._by_prefix)
        self._lengths = sorted({*map(len, self._prefixes)})

    def iter_candidates(self, pattern: PathPattern) -> Iterator[PathPattern]:
        """Yield the indexed patterns that may overlap with this one, and possibly some others."""
        prefix = _get_prefix(pattern)
        for length in self._lengths[: bisect_left(self._lengths, len(prefix))]:
            yield from self._by_prefix.get(prefix[:length], ())
        for n in range(bisect_left(self._prefixes, prefix), len(self._prefixes)):
            if not self._prefixes[n].startswith(prefix):
                break
            yield from self._by_prefix[self._prefixes[n]]


def _get_prefix(pattern: PathPattern) -> str:
    """Return the text before the first wildcard. A path without one gets a slash, so that `t1` does not find `t10`."""
    if isinstance(pattern, str):
        return f"{pattern}/".partition("*")[0]
    return "".join(map(str, takewhile(lambda part: not _is_wildcard(part), (*pattern, "/"))))
