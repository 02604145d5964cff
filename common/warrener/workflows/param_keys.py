"""Finds the new keys of a layer of parameters that may be misspellings of existing ones.

A mapping without `fields` accepts new keys. But nothing reads `trim.qualty`, so a run with it would use the default of
`trim.quality`. Such a key has two readings, and is refused unless `"*"` declares that users add keys there.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Mapping

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem, format_name
from warrener.workflows.param_layers import REPLACE_KEY
from warrener.workflows.spec.params import ParamSpec, fill_defaults, get_field

_MIN_SIMILARITY = 0.8
_MAX_COMPARED_CHARS = 100
_NUMBER_PATTERN = re.compile(r"\d+")


def find_misspelled_key(
    specs: Mapping[str, ParamSpec], earlier: Mapping[str, Json], layer: Mapping[str, Json]
) -> ValidationProblem | None:
    """Return a problem for the first key of a layer that is new, and resembles one of the defaults or of `earlier`."""
    if not any(isinstance(value, dict) for value in layer.values()):
        return None
    return next(_iter_problems(specs, fill_defaults(specs, earlier), layer, ()), None)


def _iter_problems(
    fields: Mapping[str, ParamSpec] | None, existing: Mapping[str, Json], given: Mapping[str, Json], path: JsonPath
) -> Iterator[ValidationProblem]:
    if fields is None:
        yield from _iter_similar_keys(existing, given, path)
    for key, value in given.items():
        if isinstance(value, dict) and REPLACE_KEY not in value:
            spec = get_field(fields or {}, key) or ParamSpec()
            old = existing.get(key, spec.default)
            inner_fields = spec.fields or (spec.shape or spec).fields
            yield from _iter_problems(inner_fields, old if isinstance(old, dict) else {}, value, (*path, key))


def _iter_similar_keys(
    existing: Mapping[str, Json], given: Mapping[str, Json], path: JsonPath
) -> Iterator[ValidationProblem]:
    new = [key for key in given if key not in existing]
    if not new:
        return
    # Keys that differ only in their numbers, such as those of samples, are not misspellings.
    stems = {_NUMBER_PATTERN.sub("", key) for key in existing}
    folded = {_fold(key): key for key in existing}
    for key in new:
        if _NUMBER_PATTERN.sub("", key) in stems:
            continue
        for similar in difflib.get_close_matches(_fold(key), folded, n=1, cutoff=_MIN_SIMILARITY):
            advice = 'to add such keys, declare the mapping with fields: {"*": {}}, or replace it with _replace: true'
            message = f"there is no such key ({advice}); did you mean '{format_name(folded[similar])}'?"
            yield ValidationProblem((*path, key), message)


def _fold(key: str) -> str:
    return key[:_MAX_COMPARED_CHARS].casefold()
