"""The types that a configuration has in YAML and loses in JSON: keys that are numbers, and dates.

Parameters are stored and rendered as JSON, in which both are text. The reader of values notes where they were, and a
script gets them back. A note is about a place and not about one value, so it also holds for what a later layer puts
there. It applies only to a text of the right form.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Literal, NamedTuple

from warrener.formats.json_utils import Json

VALUE_TYPES_FIELD = "value_types"
"""The field that has the notes: in a definition for its parameters, and in a script's task for what that gets."""
DATE_PATTERN = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}(?:[Tt ][0-9]{2}:[0-9]{2}:[0-9]{2}[-+.:0-9Z]{0,20})?")
Kind = Literal["keys", "key", "date", "text"]
TypePath = tuple[str | None, ...]


class ValueType(NamedTuple):
    """A note about a place.

    Attributes:
        kind: `keys` for a mapping with keys that are numbers, booleans or dates, and `key` for one such key. `date` is
            for a day or a time, and `text` for a text that only looks like an infinite number.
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
