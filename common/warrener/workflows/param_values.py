"""Decides the type of every value of a parameter, whether it comes from a file, an option, a form or a request.

A value arrives as it was written (`Spelled`), or with the type that quotes or JSON have given it. The first of these
that exists says what it is:

1. The declared type.
2. The declared choices.
3. The value that it replaces. Whole and other numbers count as one type, and the items of a list as one value.
4. Its spelling.

Text stays exactly as it was written. What has two readings is refused. A value that does not fit its declaration is
passed on, because `resolve_params` reports that.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime
from typing import NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_path,
    format_problems,
)
from warrener.workflows.param_keys import find_misspelled_key
from warrener.workflows.param_layers import REPLACE_KEY, build_layer, get_nested_value
from warrener.workflows.spec.params import (
    NON_FINITE_NUMBERS,
    PARAMS_PATH,
    STRING_PARAM_TYPES,
    TYPE_DESCRIPTIONS,
    ParamSpec,
    ParamType,
    fill_defaults,
    find_param,
    get_field,
    get_item_spec,
    infer_kind,
)
from warrener.workflows.spec.value_types import DATE_PATTERN, ValueType
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.yaml_reader import (
    Locator,
    Spelled,
    SpelledNumber,
    parse_plain_scalar,
    parse_scalars,
    parse_spelled,
)

_UNDECLARED = ParamSpec()
_NON_FINITE_SPELLINGS = {".inf": "+Infinity", "+.inf": "+Infinity", "-.inf": "-Infinity", ".nan": "+NaN"}
_THOUSANDS_PATTERN = re.compile(r"[-+]?[1-9][0-9]{0,2}(?:_[0-9]{3})+(?:\.[0-9]*)?(?:[eE][-+]?[0-9]+)?")
_UNDERSCORE_PATTERN = re.compile(r"(?<=[0-9])_(?=[0-9])")
_VERSION_PATTERN = re.compile(r"[0-9]+\.[0-9]+0")
_LABEL_PATTERN = re.compile(r"[0-9]+E[0-9]+|[0-9]{2,}e[0-9]+")
_SHORT_MANTISSA_PATTERN = re.compile(r"[0-9]{1,3}e[0-9]+")
_TENTHS = frozenset(f"0.{digit}" for digit in range(10))
_BOOLEAN_WORDS = {"yes": "true", "on": "true", "no": "false", "off": "false"}
"""The words that are text in YAML 1.2, with their values in YAML 1.1."""
_PLACEHOLDERS = frozenset({"none", "null", "na", "auto", "default", "all", "off"})
"""The words with which people leave a value of any type open."""


class Place(NamedTuple):
    """Where a value is.

    Attributes:
        path: Its path among the parameters.
        siblings: If it is in a list, what `describe_list` has found.
    """

    path: JsonPath
    siblings: ListFacts | None = None


class ListFacts(NamedTuple):
    """What the items of a list say about each other.

    Attributes:
        has_text: Whether a word such as `NO` stands beside a certain text, and so is a country.
        highest_tenth: The largest one such as `0.9`, after which `0.10` may be a version.
    """

    has_text: bool
    highest_tenth: float


def describe_list(items: Sequence[Json]) -> ListFacts:
    """Return what the items of a list say about each other."""
    texts = [item for item in items if isinstance(item, str)]
    has_words = not _BOOLEAN_WORDS.keys().isdisjoint(map(str.lower, texts))
    plain = (text for text in texts if text.lower() not in _BOOLEAN_WORDS)
    has_text = has_words and any(
        not isinstance(text, Spelled) or infer_kind(_parse_spelling(text)) == "string" for text in plain
    )
    return ListFacts(has_text, max(map(float, _TENTHS.intersection(texts)), default=0.0))


def find_label(text: Spelled, siblings: ListFacts | None, *, is_config: bool = False) -> str | None:
    """Return an error message if a number may be a label or a version, whose spelling would be lost.

    A configuration has been written for a program that reads `1.50` as a number, and `25e3` as one after `float`.
    """
    if _VERSION_PATTERN.fullmatch(text) and siblings is None:
        is_ambiguous = not is_config
    elif _VERSION_PATTERN.fullmatch(text) and siblings is not None:
        is_ambiguous = not text.startswith("0.") or (siblings.highest_tenth > float(text) and not is_config)
    else:
        is_ambiguous = bool(_LABEL_PATTERN.fullmatch(text))
        is_ambiguous &= not (is_config and _SHORT_MANTISSA_PATTERN.fullmatch(text))
    value = parse_plain_scalar(text) if is_ambiguous and not isinstance(text, SpelledNumber) else None
    if not isinstance(value, float):
        return None
    return f"{text[:40]} would become {value}; put it in quotes if it is text, or write {value}"


class ValueReader:
    """Reads layers of values for some parameters. The methods raise `InvalidWorkflowError` for what they refuse.

    Args:
        specs: The declarations.
        path: Where error messages say that the values are, unless a method gets a locator.

    Attributes:
        types: What JSON cannot say about the values that have been read, for the scripts that get them.
    """

    def __init__(self, specs: Mapping[str, ParamSpec], path: JsonPath = PARAMS_PATH) -> None:
        self._specs = specs
        self._path = path
        self._replaced = fill_defaults(specs, {})
        self._problems: list[ValidationProblem] = []
        self._is_config = False
        self._is_file = False
        self._has_templates = False
        self._earlier_types = set[ValueType]()
        self.types = set[ValueType]()

    def add_earlier(self, layer: Mapping[str, Json]) -> None:
        """Note values that the following layers replace. They decide only where the earlier ones were null."""
        self._replaced = _fill_gaps(self._replaced, layer)
        self._earlier_types |= self.types

    def read_layer(
        self, layer: Mapping[str, Json], locate: Locator | None = None, *, is_config: bool = False,
        is_file: bool = False, has_templates: bool = False,
    ) -> dict[str, Json]:  # fmt: skip
        """Return a layer with the types of its values.

        Args:
            layer: The values, which may be `Spelled`.
            locate: Formats the path of a value for an error message.
            is_config: Whether it is a workflow's `config`.
            is_file: Whether it is a file of its own, whose dates are dates for a script.
            has_templates: Whether a text with a template stands for any value.
        """
        self._is_config = is_config
        self._is_file = is_file
        self._has_templates = has_templates
        self._problems = []
        values = {
            str(name): self._read(value, get_field(self._specs, name), self._replaced.get(name), Place((str(name),)))
            for name, value in layer.items()
        }
        if problems := self._problems or [*find_non_json(values)]:
            raise InvalidWorkflowError(format_problems(problems, locate or self._locate))
        return values

    def check_keys(
        self, layer: Mapping[str, Json], locate: Locator | None = None, earlier: Mapping[str, Json] | None = None
    ) -> None:
        """Refuse a whole layer that has been read, if a new key resembles one of the defaults or of `earlier`."""
        if problem := find_misspelled_key(self._specs, earlier or {}, layer):
            raise InvalidWorkflowError(format_problems([problem], locate or self._locate))

    def read_json(self, layer: Mapping[str, Json], earlier: Mapping[str, Json] | None = None) -> dict[str, Json]:
        """Like `read_layer` and `check_keys`, for values whose depth and content nothing has checked yet."""
        if problems := [*find_non_json(dict(layer), self._path)]:
            raise InvalidWorkflowError(format_problems(problems))
        values = self.read_layer(layer)
        self.check_keys(values, earlier=earlier)
        return values

    def read_text(self, name: str, text: str, label: str) -> dict[str, Json]:
        """Return the layer for what a user has typed for a dotted name. `label` starts an error message."""
        spec = find_param(self._specs, name) or _UNDECLARED
        old = get_nested_value(self._replaced, name)
        try:
            value = _parse_typed_text(text, spec, spec.default if old is None else old)
        except InvalidWorkflowError as error:
            raise InvalidWorkflowError([f"{label}: {error.problems[0]}"]) from error
        depth = name.count(".") + 1
        return self.read_layer(build_layer(name, value), lambda path: label + _format_suffix(path[depth:]))

    def _locate(self, path: JsonPath) -> str:
        return format_path((*self._path, *path))

    def _read(self, value: Json, spec: ParamSpec | None, old: Json, place: Place) -> Json:
        spec = spec or _UNDECLARED
        old = spec.default if old is None else old
        if spec.shape is not None or spec.type == "any" or spec.choices or spec.options:
            spec = spec.shape or spec
            old = None
        if isinstance(value, dict):
            value = self._read_mapping(value, spec, old if isinstance(old, dict) else {}, place.path)
        elif isinstance(value, list):
            sample = _get_sample(old) if isinstance(old, list) else None
            facts = describe_list(value)
            value = [
                self._read(item, get_item_spec(spec, n), sample, Place((*place.path, n), facts))
                for n, item in enumerate(value)
            ]
        elif self._has_templates and isinstance(value, str) and TEMPLATE_OPEN in value:
            return str(value)
        else:
            value = self._read_scalar(value, spec, old, place)
        kinds = (infer_kind(old), infer_kind(value))
        is_other = None not in kinds and kinds[0] != kinds[1] and not (kinds[0] == "string" and isinstance(value, str))
        if spec.type is None and is_other:
            expected = f"expected {TYPE_DESCRIPTIONS[str(kinds[0])]} like the value that it replaces"
            advice = _suggest_correction(value, kinds[0])
            self._refuse(place, f"{expected}, got {describe_value(value)}; {advice}, or declare `type: any` for both")
        elif value is not None and is_date(old) and not is_date(value) and self._has_date(place.path):
            self._refuse(place, f"expected a date like the {old} that it replaces, got {describe_value(value)}")
        return value

    def _has_date(self, path: JsonPath) -> bool:
        note = ValueType.create("date", path)
        spec = self._specs.get(str(path[0]), _UNDECLARED)
        return note in self._earlier_types or note.path[1:] in spec.dates

    def _read_mapping(
        self, value: Mapping[str, Json], spec: ParamSpec, old: Mapping[str, Json], path: JsonPath
    ) -> Json:
        for key in (key for key, item in value.items() if isinstance(key, Spelled) and ":" in key and item == ""):
            if isinstance(value[key], Spelled):
                self._refuse(Place(path), f"{key[:40]} is a key without a value; put a space after its colon")
        keys = (key for key in value if isinstance(key, Spelled) and (self._is_file or not is_date(key)))
        if any(map(is_typed_key, keys)) and not any(map(is_typed_key, old)):
            self.types.add(ValueType.create("keys", path))
        return {
            str(key): self._read_marker(item, Place((*path, REPLACE_KEY)))
            if key == REPLACE_KEY
            else self._read(item, get_field(spec.fields or {}, key), old.get(key), Place((*path, str(key))))
            for key, item in value.items()
        }

    def _read_marker(self, value: Json, place: Place) -> Json:
        found = parse_scalars(value)
        if found is not True:
            self._refuse(place, f"expected true, got {describe_value(found)}; to merge the mapping, omit this entry")
        return found

    def _read_scalar(self, value: Json, spec: ParamSpec, old: Json, place: Place) -> Json:
        kind = _get_expected_kind(spec, old)
        if kind == "string" and isinstance(value, int):  # Unlike other numbers, these have only one spelling in JSON.
            value = Spelled(json.dumps(value))
        if not isinstance(value, Spelled) or kind == "string":
            return self._read_text(value, spec, old, place) if isinstance(value, str) else value
        if kind == "number":
            number = _parse_spelling(_UNDERSCORE_PATTERN.sub("", value))
            return number if infer_kind(number) in ("number", None) else _parse_spelling(value)
        found = _parse_spelling(value)
        if kind is None and spec.choices:
            is_choice = any(type(choice) is type(found) and choice == found for choice in spec.choices)
            return str(value) if value in spec.choices and not is_choice else found
        if kind is None:
            self._check_spelling(value, found, place)
        return found

    def _read_text(self, text: str, spec: ParamSpec, old: Json, place: Place) -> str | None:
        """Return a value for which text is expected, or which has quotes."""
        if isinstance(text, Spelled):
            found = _parse_spelling(text)
            if found is None:
                return None
            is_undeclared = spec.type is None and isinstance(old, str)
            is_open = is_undeclared and old.lower() in _PLACEHOLDERS
            if isinstance(found, bool) and (is_undeclared or spec.is_inferred):
                self._refuse(place, _ask_for_declaration(text, old, "a boolean"))
            elif is_open and infer_kind(found) == "number":
                self._refuse(place, _ask_for_declaration(text, old, "a number"))
            elif is_open and text.lower() in _BOOLEAN_WORDS and old.lower() not in _BOOLEAN_WORDS:
                self._refuse(place, _ask_for_declaration(text, old, "a boolean"))
        if text in NON_FINITE_NUMBERS and _get_expected_kind(spec, old) != "number":
            self.types.add(ValueType.create("text", place.path))
        return str(text)

    def _check_spelling(self, text: Spelled, found: Json, place: Place) -> None:
        """Check a value whose spelling alone decides its type."""
        if message := find_label(text, place.siblings, is_config=self._is_config):
            self._refuse(place, message)
        elif text.lower() in _BOOLEAN_WORDS and not (place.siblings and place.siblings.has_text):
            self._refuse(place, f"{text} is ambiguous; write {_BOOLEAN_WORDS[text.lower()]}, or put it in quotes")
        elif self._is_file and is_date(text):
            self.types.add(ValueType.create("date", place.path))
        elif self._is_config and isinstance(found, str):
            number = parse_plain_scalar(_UNDERSCORE_PATTERN.sub("", text))
            if isinstance(number, (int, float)):
                self._refuse(place, f"{text[:40]} is ambiguous; write {number}, or put it in quotes")

    def _refuse(self, place: Place, message: str) -> None:
        if len(self._problems) <= MAX_PROBLEMS:
            self._problems.append(ValidationProblem(place.path, message))


def _parse_typed_text(text: str, spec: ParamSpec, old: Json) -> Json:
    """Return a text as a value to read. It is YAML only where a list or a mapping may be meant."""
    kind = _get_expected_kind(spec, old)
    is_undeclared = not (spec.type or spec.shape or spec.options)
    if kind == "string" and is_undeclared and text != old and text.startswith(("[", "{")) and _is_yaml(text):
        raise InvalidWorkflowError([_ask_for_declaration(text, old, "a list or a mapping")])
    is_null = parse_plain_scalar(text) is None
    if kind == "string":
        is_literal = text == old or (is_null and not (is_undeclared and text == "null"))
        return text if is_literal else Spelled(text)
    if text in (spec.choices or ()):
        return text if is_null else Spelled(text)
    if kind and not text.strip():  # It may come from a variable that is not set.
        raise InvalidWorkflowError([f"the value is empty; give {TYPE_DESCRIPTIONS[kind]}, or write null"])
    if kind in ("list", "object") or text.lstrip().startswith(("[", "{", '"', "'")):
        try:
            return parse_spelled(text, "value")[0]
        except InvalidWorkflowError as error:
            raise InvalidWorkflowError([f"invalid YAML value: {error.problems[0].partition(': ')[2]}"]) from error
    return Spelled(text.strip(" \t\r\n") if kind else text) if text else text


def _is_yaml(text: str) -> bool:
    with suppress(InvalidWorkflowError):
        parse_spelled(text, "value")
        return True
    return False


def format_param_text(spec: ParamSpec, value: Json) -> str:
    """Return the text from which `ValueReader.read_text` gets a valid value of a parameter back."""
    if isinstance(value, str):
        with suppress(InvalidWorkflowError):
            if ValueReader({"value": spec}).read_text("value", value, "") == {"value": value}:
                return value
        if _get_expected_kind(spec, spec.default) == "string":
            return value
    # JSON is YAML, except that YAML needs more characters escaped.
    text = json.dumps(value, ensure_ascii=False)
    return "".join(character if character.isprintable() else f"\\U{ord(character):08x}" for character in text)


def restore_types(value: Json, types: Collection[ValueType]) -> Json:
    """Return a value with its infinities, and with the keys and dates that some notes describe."""
    kinds = {kind for kind, path in types if not path}
    if isinstance(value, str):
        if ("date" in kinds and is_date(value)) or ("key" in kinds and is_typed_key(value)):
            return _parse_typed(value)
        return float(value) if value in NON_FINITE_NUMBERS and "text" not in kinds else value
    inner = defaultdict[str | None, list[ValueType]](list)
    for kind, path in (note for note in types if note.path):
        inner[path[0]].append(ValueType(kind, path[1:]))
    if isinstance(value, Mapping):
        return {
            _parse_typed(key) if "keys" in kinds and is_typed_key(key) else key: restore_types(
                item, [*inner[key], *inner[None]]
            )
            for key, item in value.items()
        }
    return [restore_types(item, inner[None]) for item in value] if isinstance(value, (list, tuple)) else value


def _format_suffix(path: JsonPath) -> str:
    return format_path(("_", *path))[1:]


def _ask_for_declaration(text: str, old: Json, other: str) -> str:
    return (
        f"{text[:40]} may be {other}, or text like the {str(old)[:40]!r} that it replaces; "
        "declare the parameter with `type: string` or `type: any`"
    )


def _parse_spelling(text: str) -> Json:
    """Like `parse_plain_scalar`, but also for `1_000_000` and for infinities."""
    if _THOUSANDS_PATTERN.fullmatch(text):
        text = text.replace("_", "")
    return _NON_FINITE_SPELLINGS.get(text.lower()) or parse_plain_scalar(text)


def is_typed_key(key: str) -> bool:
    """Return whether a key is a number, a boolean or a date unless it has quotes."""
    return not isinstance(_parse_typed(key), str | None)


def is_date(value: Json) -> bool:
    """Return whether a value is the text of a valid day or time."""
    return isinstance(value, str) and isinstance(_parse_typed(value), date)


def _parse_typed(text: str) -> Json:
    with suppress(ValueError):
        if DATE_PATTERN.fullmatch(text):
            return datetime.fromisoformat(text) if ":" in text else date.fromisoformat(text)
    return _parse_spelling(text)


def _suggest_correction(value: Json, kind: ParamType | None) -> str:
    if kind == "string" and infer_kind(value) == "number":
        return "put it in quotes"
    if isinstance(value, str) and infer_kind(_parse_spelling(value)) == kind:
        return "remove its quotes"
    if isinstance(value, str) and kind == "number" and "," in value:
        return "write it with a point and without commas"
    return "correct it"


def _get_expected_kind(spec: ParamSpec, old: Json) -> ParamType | None:
    spec = spec.shape or spec
    if spec.options:
        kinds = {_get_expected_kind(option, None) for option in spec.options}
        return kinds.pop() if len(kinds) == 1 else None
    if spec.type is None:
        return None if spec.choices else infer_kind(old)
    if spec.type in STRING_PARAM_TYPES:
        return "string"
    return {"integer": "number", "any": None}.get(spec.type, spec.type)


def _get_sample(items: Collection[Json]) -> Json:
    """Return a value with the types on which all items of a list agree, or None if there are none."""
    items = [item for item in items if item is not None]
    kinds = {*map(infer_kind, items)}
    if kinds == {"list"}:
        return [_get_sample([inner for item in items for inner in item])]
    if kinds == {"object"}:
        by_key = defaultdict[str, list[Json]](list)
        for item in items:
            for key, inner in item.items():
                by_key[key].append(inner)
        return {key: _get_sample(values) for key, values in by_key.items()}
    return items[0] if len(kinds) == 1 else None


def _fill_gaps(earlier: Json, later: Json) -> Json:
    if isinstance(earlier, dict) and isinstance(later, Mapping):
        return earlier | {key: _fill_gaps(earlier.get(key), value) for key, value in later.items()}
    return later if earlier is None or (earlier == [] and isinstance(later, list)) else earlier
