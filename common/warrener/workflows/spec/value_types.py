"""The types that a configuration has in YAML and loses in JSON: keys that are numbers, and dates.

Parameters are stored and rendered as JSON, in which both are text. The reader of values notes where they were, and a
script gets them back. A note is about a place and not about one value, so it also holds for what a later layer puts
there. It applies only to a text of the right form.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

from jinja2 import nodes

from warrener.core.json_utils import Json
from warrener.core.validation_messages import JsonPath
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_template, iter_strings
from warrener.workflows.templates.filters import TemplateError

VALUE_TYPES_FIELD = "value_types"
"""The field that has the notes: in a definition for its parameters, and in a script's task for what that gets."""
DATE_PATTERN = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}(?:[Tt ][0-9]{2}:[0-9]{2}:[0-9]{2}[-+.:0-9Z]{0,20})?")
Kind = Literal["keys", "date", "text"]
TypePath = tuple[str | None, ...]


class ValueType(NamedTuple):
    """A note about a place.

    Attributes:
        kind: `keys` for a mapping with keys that are numbers or booleans, `date` for a day or a time, and `text` for
            a text that only looks like an infinite number.
        path: The keys that lead there. None stands for every item of a list or a mapping.
    """

    kind: Kind
    path: TypePath

    @classmethod
    def create(cls, kind: Kind, path: Iterable[str | int | None]) -> ValueType:
        """Return the note for a path that has the positions of list items."""
        return cls(kind, tuple(None if isinstance(key, int) else key for key in path))


def dump_value_types(types: Iterable[Sequence[Json]]) -> list[Json]:
    """Return notes as JSON, in a fixed order and without repetitions."""
    return [[kind, [*path]] for kind, path in sorted({(kind, (*path,)) for kind, path in types}, key=repr)]


def add_value_types(definition: Mapping[str, Json], types: Collection[ValueType]) -> dict[str, Json]:
    """Return a definition or a task with further notes."""
    known = definition.get(VALUE_TYPES_FIELD, [])
    if not types or not all(map(_is_note, known if isinstance(known, list) else [None])):
        return dict(definition)
    return {**definition, VALUE_TYPES_FIELD: dump_value_types([*known, *types])}


def _is_note(note: Json) -> bool:
    match note:
        case [str(), [*path]]:
            return all(isinstance(key, str | None) for key in path)
    return False


def list_script_types(job: Mapping[str, Json], types: Collection[ValueType]) -> list[ValueType]:
    """Return the notes for the `params` and the `config` of a script, given those for the workflow's parameters."""
    found = []
    for path, text in iter_strings({name: job.get(name) for name in ("params", "config")}, ()):
        try:
            pieces = compile_template(text).pieces if text.startswith(TEMPLATE_OPEN) else ()
        except TemplateError:  # The check of all templates reports this.
            continue
        for inner, source in _iter_sources(pieces[0]) if len(pieces) == 1 else ():
            for kind, noted in types:
                if len(noted) >= len(source) and all(map(_may_be_same, source, noted)):
                    found.append(ValueType.create(kind, (*path, *inner, *noted[len(source) :])))
    return found


def _may_be_same(key: str | None, noted: str | None) -> bool:
    return key == noted or None in (key, noted)


def _iter_sources(node: object) -> Iterator[tuple[JsonPath, TypePath]]:
    """Yield each part of an expression's value that may be a parameter unchanged, with the path of that parameter."""
    match node:
        case nodes.Name(name="params"):
            yield (), ()
        case nodes.Getattr(node=owner, attr=key) | nodes.Getitem(node=owner, arg=nodes.Const(value=key)):
            yield from (((), (*source, str(key))) for inner, source in _iter_sources(owner) if not inner)
        case nodes.Getitem(node=owner):
            yield from (((), (*source, None)) for inner, source in _iter_sources(owner) if not inner)
        case (
            nodes.Filter(name="default", node=one, args=[other])
            | nodes.CondExpr(expr1=one, expr2=other)
            | nodes.Or(left=one, right=other)
        ):
            yield from _iter_sources(one)
            yield from _iter_sources(other)
        case nodes.List(items=items):
            yield from (((0, *inner), source) for item in items for inner, source in _iter_sources(item))
        case nodes.Dict(items=pairs):
            for pair in (pair for pair in pairs if isinstance(pair.key, nodes.Const)):
                yield from (((str(pair.key.as_const()), *inner), source) for inner, source in _iter_sources(pair.value))
