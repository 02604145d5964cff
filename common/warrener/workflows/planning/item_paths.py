"""Renders the declared paths of items before they start, and finds the items that write a path."""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

from jinja2 import nodes

from warrener.core.shell_and_paths import normalize_path
from warrener.files.patterns import is_selected, iter_parents, may_overlap
from warrener.formats.json_utils import Json
from warrener.workflows.planning.path_patterns import PathIndex
from warrener.workflows.spec.control_flow import RESERVED_NAMES
from warrener.workflows.templates.compiler import Template, compile_template
from warrener.workflows.templates.filters import (
    TemplateError,
    TemplateOutputBudget,
    check_cpu_limit,
    to_text,
)

UNKNOWN: Final = "\0*"
"""The value of a variable that has none, such as the chunk of a split that has failed. It becomes `*` in a path."""


def list_variables(text: str) -> list[str]:
    """Return the item variables that a template uses, in order. An invalid template has none."""
    try:
        pieces = compile_template(text).pieces if "{{" in text else ()
    except TemplateError:
        return []
    found = nodes.Output([piece for piece in pieces if not isinstance(piece, str)]).find_all(nodes.Name)
    return [*dict.fromkeys(node.name for node in found if node.name not in RESERVED_NAMES)]


def has_empty_name(template: Template, variables: Mapping[str, Json]) -> bool:
    """Return whether the file name in a path is an empty variable, as the second read of a single-end sample is."""
    match ("/", *template.pieces):
        case (*_, str(before), nodes.Name(name=name)):
            return before.endswith("/") and variables.get(name) == ""
    return False


class ItemPath:
    """An entry of `inputs` or `outputs`. `context` has `params` and `run`."""

    def __init__(self, text: str, context: Mapping[str, Json]) -> None:
        self.text = text
        self.names = list_variables(text)
        self._context = context
        self._template = compile_template(text)
        self._known: dict[tuple[int, str], Json] = {}
        """The results of the templates that use one number. A matrix repeats each of its numbers many times."""
        self._pieces = [p if isinstance(p, str) else Template.from_expression(p) for p in self._template.pieces]
        for n, piece in enumerate(self._pieces):
            if isinstance(piece, Template) and not piece.references.names:
                value = self._evaluate(piece, {})
                self._pieces[n] = value if isinstance(value, str) else piece

    def render(self, variables: Mapping[str, Json]) -> list[str]:
        """Return the normalized paths for an item. A template that cannot be evaluated yet becomes `*`."""
        parts = [piece if isinstance(piece, str) else self._evaluate(piece, variables) for piece in self._pieces]
        if parts and isinstance(parts[0], list):
            return [normalize_path(path) for path in parts[0] if isinstance(path, str)]
        if "" in parts and has_empty_name(self._template, variables):
            return []
        return [normalize_path("".join(parts))]

    def list_values(self, variables: Mapping[str, Json]) -> dict[str, Json]:
        """Return the value of each template that uses the item, by a text that identifies the template."""
        return {label: self._evaluate(piece, variables) for label, piece in self._varying}

    @cached_property
    def _varying(self) -> list[tuple[str, Template]]:
        return [(repr(p.pieces), p) for p in self._pieces if isinstance(p, Template) and p.references.names]

    def _evaluate(self, piece: Template, variables: Mapping[str, Json]) -> Json:
        node = piece.pieces[0]
        if isinstance(node, nodes.Name) and isinstance(value := variables.get(node.name), str):
            return "*" if value == UNKNOWN else value
        values = [*map(variables.get, piece.references.names)]
        if len(values) != 1 or not isinstance(values[0], (int, float)):
            return self._render_piece(piece, variables)
        key = (id(piece), repr(values[0]))
        if key not in self._known:
            self._known[key] = self._render_piece(piece, variables)
        return self._known[key]

    def _render_piece(self, piece: Template, variables: Mapping[str, Json]) -> Json:
        if any(variables.get(name) == UNKNOWN for name in piece.references.names):
            return "*"
        budget = TemplateOutputBudget()
        try:
            value = piece.render({**self._context, **variables}, budget)
            is_list = len(self._template.pieces) == 1 and isinstance(value, (list, tuple))
            return [*value] if is_list else to_text(value, budget)
        except TemplateError:  # The item fails with this error when it starts.
            check_cpu_limit()
            return "*"


class OutputIndex:
    """Finds the items that may write a path. Add all outputs before the first search."""

    def __init__(self) -> None:
        self._writers: defaultdict[str, list[int]] = defaultdict(list)
        self._found: dict[str, list[int]] = {}

    def add(self, index: int, outputs: Iterable[str]) -> None:
        """Add the paths and patterns that an item writes."""
        for path in outputs:
            self._writers[path].append(index)

    @cached_property
    def _paths(self) -> list[str]:
        return sorted(path for path in self._writers if "*" not in path)

    @cached_property
    def _patterns(self) -> PathIndex | None:
        patterns = [path for path in self._writers if "*" in path]
        return PathIndex(patterns) if patterns else None

    def find(self, path: str) -> list[int]:
        """Return the items with an output that a path or pattern selects, or that is a directory above it."""
        if path not in self._found:
            prefix = f"{path}/".partition("*")[0]
            parents = [*iter_parents(path)]
            start = bisect_left(self._paths, prefix)
            found = self._paths[start : bisect_left(self._paths, prefix + chr(sys.maxunicode), start)]
            if "*" in path:
                depth = path.count("/")
                text = max(path.split("*")[1:], key=len)
                has_directories = "*" in "".join(parents[:1]) and self._min_depth < depth
                above = [p for p in found if p.count("/") < depth and may_overlap(p, path)] if has_directories else []
                found = [one for one in found if text in one and is_selected(one, path)] + above
            if self._patterns is not None:
                found += (p for p in map(str, self._patterns.iter_candidates(path)) if may_overlap(p, path))
            self._found[path] = sorted({n for one in (path, *parents, *found) for n in self._writers.get(one, ())})
        return self._found[path]

    @cached_property
    def _min_depth(self) -> int:
        return min((path.count("/") for path in self._paths), default=0)


class PatternIndex:
    """Finds the patterns that match a path, among many that come from one template, without trying each of them.

    They are indexed by the text between two `*` that differs most among them. That text must occur in the path.
    """

    def __init__(self, patterns: Collection[str]) -> None:
        pieces = zip(*(pattern.split("*") for pattern in patterns), strict=False)
        texts = max(pieces, key=lambda texts: len({*texts}), default=())
        self._by_text: dict[str, list[str]] = {}
        for text, pattern in zip(texts, patterns, strict=True):
            self._by_text.setdefault(text, []).append(pattern)
        self._lengths = sorted({*map(len, self._by_text)})

    def find(self, path: str) -> list[str]:
        """Return the patterns that select a path, other than the path itself."""
        texts = {path[start : start + length] for length in self._lengths for start in range(len(path) - length + 1)}
        candidates = (pattern for text in texts for pattern in self._by_text.get(text, ()))
        return sorted(pattern for pattern in candidates if pattern != path and is_selected(path, pattern))


class ItemSelector:
    """Tests items against the fields of an `ItemSelection`."""

    def __init__(self, values: Sequence[Mapping[str, Json]], paths: Iterable[str], names: Iterable[str] = ()) -> None:
        self.names = frozenset(names)
        self._values = values
        self._paths = OutputIndex()
        self._paths.add(0, paths)

    def iter_values(self, variables: Mapping[str, Json]) -> Iterator[Mapping[str, Json]]:
        """Yield the `values` that the variables of an item do not contradict."""
        for values in self._values:
            if all(str(variables.get(name, UNKNOWN)) in (str(value), UNKNOWN) for name, value in values.items()):
                yield values

    def matches(self, variables: Mapping[str, Json] | None, outputs: Iterable[str], key: str = "") -> bool:
        """Return whether an item is selected by its outputs, or by its variables or its key if they are given."""
        if key in self.names:
            return True
        return any(map(self._paths.find, outputs)) or (variables is not None and any(self.iter_values(variables)))
