r"""The parameters of a workflow, and the validation of their values.

The same rules apply to defaults, to choices and to the values given for a run. They check only the form of a value.
Whether a file exists, a host may be contacted or a secret is available is determined by the worker that uses it.

User-defined patterns are matched by Rust's regex engine, which runs in linear time. Python's engine is never used,
because some patterns make it backtrack indefinitely. Compiling a pattern also takes time: counted repetitions are
expanded, and a Unicode `\w` is a large table. `\w`, `\d` and `\s` therefore match only ASCII, and the expanded length
is limited.

A declaration with `fields` declares the keys of a mapping, in the same way. The value of a parameter is its default,
merged with the workflow's `config`, with the chosen set of its `values`, and with what a run is given, in that order.
`param_layers.py` has the rule for merging.
"""

from __future__ import annotations

import math
import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import lru_cache
from itertools import islice
from typing import Annotated, Final, Literal
from urllib.parse import urlsplit
from uuid import UUID

from pydantic import Field, PlainValidator
from pydantic.json_schema import SkipJsonSchema
from pydantic_core import SchemaError, SchemaValidator, ValidationError

from warrener.core.errors import InvalidWorkflowError
from warrener.core.shell_and_paths import is_url
from warrener.files.transfers.base import validate_input_url
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.redaction import is_secret_reference
from warrener.formats.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_name,
    format_problems,
    has_scheme,
    suggest_name,
)
from warrener.workflows.param_layers import REPLACE_KEY, as_replacement, drop_markers, merge_values
from warrener.workflows.spec.base import NameSyntaxRule, SpecModel, validate_model, validate_name
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import iter_strings

MAX_MATCH_LENGTH = 10_000
"""The maximum length of a string that is matched against a pattern."""
MAX_EXPANDED_PATTERN_LENGTH = 2_000
"""The maximum total length of a workflow's patterns after their counted repetitions are expanded."""

_ASCII_CLASSES = {
    "w": "[0-9A-Za-z_]", "W": "[^0-9A-Za-z_]", "d": "[0-9]", "D": "[^0-9]", "s": r"[\t-\r ]", "S": r"[^\t-\r ]",
    "b": r"(?-u:\b)",
}  # fmt: skip
_ESCAPE_PATTERN = re.compile(r"\\(.)", re.DOTALL)
_REPETITION_PATTERN = re.compile(r"(.?)\{([0-9, ]{1,20})\}", re.DOTALL)
_FLAGS_PATTERN = re.compile(r"\(\?[A-Za-z-]+[:)]")


class InvalidPatternError(ValueError):
    """A pattern is invalid or not supported. The message gives the reason."""


def matches_pattern(pattern: str, text: str) -> bool:
    """Return whether `pattern` matches all of `text`, which has at most `MAX_MATCH_LENGTH` characters.

    Raises:
        InvalidPatternError: If the pattern is invalid or not supported.
    """
    try:
        _compile_pattern(pattern).validate_python(text)
    except ValidationError:
        return False
    return True


def validate_pattern(pattern: str) -> None:
    """Raise `InvalidPatternError` if the pattern is invalid or not supported."""
    _compile_pattern(pattern)


def estimate_expanded_length(pattern: str) -> int:
    """Return an upper bound for a pattern's length, in characters and classes, with counted repetitions expanded."""
    single = len(pattern)
    nested = 1
    for before, numbers in _REPETITION_PATTERN.findall(pattern):
        max_repeats = max((int(number) for number in re.findall("[0-9]+", numbers)), default=1)
        if before in (")", "}"):
            nested *= max(max_repeats, 1)
        else:
            single += max_repeats
    return single * nested


@lru_cache(maxsize=64)
def _compile_pattern(pattern: str) -> SchemaValidator:
    if _FLAGS_PATTERN.search(pattern):
        raise InvalidPatternError("flags such as (?i) are not supported; write both cases, as in [A-Za-z]")
    if re.search(r"\\[pP]", pattern):
        raise InvalidPatternError(r"classes such as \p{L} are not supported; list the letters, as in [a-zà-ÿ]")
    # Compile it on its own first, because `a)|(b` would be valid inside the added parentheses.
    _build_validator(pattern)
    return _build_validator(rf"\A(?:{pattern})\z")


def _build_validator(pattern: str) -> SchemaValidator:
    ascii_only = _ESCAPE_PATTERN.sub(lambda found: _ASCII_CLASSES.get(found[1], found[0]), pattern)
    try:
        return SchemaValidator({"type": "str", "pattern": ascii_only, "regex_engine": "rust-regex"})
    except SchemaError as error:
        reason = re.search(r"^error: (.+)$", str(error), re.MULTILINE)
        raise InvalidPatternError(reason[1] if reason else "it is too large") from None


_PARAM_NAME_RULE = NameSyntaxRule(
    re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}"),
    "a parameter name must have 1 to 64 letters, digits and _, and must not begin with a digit",
)
_FIELD_NAME_RULE = NameSyntaxRule(
    re.compile(r"[\w-]{1,64}|\*"), 'a field name must have 1 to 64 letters, digits, - and _, or be "*" for all others'
)
OTHER_FIELDS: Final = "*"
"""The entry of `fields` that declares all keys that have no entry of their own."""
PARAMS_PATH: JsonPath = ("params",)
ParamType = Literal["string", "integer", "number", "boolean", "list", "object", "date", "file", "url", "secret", "any"]
NON_FINITE_NUMBERS: Final = frozenset({"+Infinity", "-Infinity", "+NaN"})
"""The texts that stand for the numbers which JSON lacks. Python, R and C parse them."""
_PYTHON_TYPES: dict[ParamType, tuple[type, ...]] = {
    "boolean": (bool,),
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "list": (list, tuple),
    "object": (dict,),
    "date": (str,),
    "file": (str,),
    "url": (str,),
    "secret": (str,),
}
STRING_PARAM_TYPES: frozenset[ParamType | None] = frozenset({"string", "date", "file", "url", "secret"})
"""The parameter types whose values are strings."""
_NUMERIC_PARAM_TYPES = ("integer", "number")
TYPE_DESCRIPTIONS = {
    "boolean": "true or false", "string": "text", "integer": "a whole number", "number": "a number",
    "list": "a list", "object": "a mapping", "file": "the path of a file", "url": "a URL",
    "date": "a date such as 2026-03-31", "secret": "a secret, as secret://NAME", "any": "of any type",
}  # fmt: skip
_MAX_LISTED_CHOICES = 10
_MAX_PATH_LENGTH = 4096
_INVALID_URL_CHAR_PATTERN = re.compile(r"[\x00-\x20\x7f]")
_VALID_PORTS = range(1, 65_536)


def _validate_bound(value: Json) -> Json:
    if not _has_type(value, (int, float)) or not math.isfinite(value):
        raise ValueError(f"expected a number, got {describe_value(value)}")
    return value


NumericBound = Annotated[int | float, PlainValidator(_validate_bound, json_schema_input_type=float)]
"""A number that keeps its type, so that 3 is not shown as 3.0 in error messages."""


class ParamSpec(SpecModel):
    """A parameter declaration. The parameter is required unless it has a default or `required: false`."""

    type: ParamType | None = None
    """The type. A `date` is YYYY-MM-DD, a `file` is a path, a `url` uses HTTP(S), and a `secret` is `secret://NAME`."""
    default: Json = None
    """The default value."""
    required: bool = Field(default=False, strict=True)
    """Whether a value must be given. Without a default, this is true unless it is set to false."""
    description: str = ""
    """A description of the parameter."""
    choices: tuple[Json, ...] | None = Field(default=None, min_length=1, max_length=1_000)
    """The allowed values."""
    min: NumericBound | None = None
    """The minimum value."""
    max: NumericBound | None = None
    """The maximum value."""
    pattern: str | None = Field(default=None, min_length=1, max_length=MAX_EXPANDED_PATTERN_LENGTH)
    """A regular expression that the whole value must match, such as `[a-z]+`."""
    fields: dict[str, ParamSpec] | None = None
    """The keys of a mapping, each declared like a parameter. Other keys are errors, unless `"*"` declares them."""
    items: ParamSpec | None = None
    """The declaration of each item of a list, such as `{type: string}`."""
    is_inferred: SkipJsonSchema[bool] = False
    """Whether `type` is only that of a plain default."""
    dates: SkipJsonSchema[tuple[tuple[str | None, ...], ...]] = ()
    """The places in the value at which the workflow's `config` has dates; see `value_types`."""
    shape: SkipJsonSchema[ParamSpec | None] = None
    """What a Python annotation says about the inside of the value. It supplies no defaults, as the class has them."""
    options: SkipJsonSchema[tuple[ParamSpec, ...] | None] = None
    """In a `shape`, the members of a union."""
    positions: SkipJsonSchema[tuple[ParamSpec, ...] | None] = None
    """In a `shape`, the items of a tuple."""
    text_form: SkipJsonSchema[Literal["datetime", "time", "uuid", "decimal"] | None] = None
    """In a `shape`, the class that must be able to parse a text."""


ParamDeclarations = dict[str, ParamSpec | str | float | bool | list[Json] | None]
"""What `parse_params` accepts: for each parameter, either a declaration or just its default."""


def parse_params(
    raw_params: Mapping[str, Json], problems: list[ValidationProblem], base_path: JsonPath = PARAMS_PATH
) -> dict[str, ParamSpec]:
    """Parse the parameter declarations of a workflow, or the input fields of an approval, which have the same form.

    `base_path` is their location in the definition, for error messages.
    """
    if sum(map(estimate_expanded_length, _iter_patterns(raw_params))) > MAX_EXPANDED_PATTERN_LENGTH:
        message = (
            f"the patterns exceed {MAX_EXPANDED_PATTERN_LENGTH:,} characters in total after expanding their repetitions"
        )
        problems.append(ValidationProblem(base_path, f"{message}; use + or * instead of large counts"))
        return {name: ParamSpec() for name in raw_params}
    for name in raw_params:
        validate_name(name, _PARAM_NAME_RULE, (*base_path, name), problems)
    return {name: _parse_param(spec, (*base_path, name), problems) for name, spec in raw_params.items()}


def _iter_patterns(declarations: Mapping[str, Json]) -> Iterator[str]:
    for spec in (spec for spec in declarations.values() if isinstance(spec, dict)):
        if isinstance(spec.get("pattern"), str):
            yield spec["pattern"]
        if isinstance(spec.get("fields"), dict):
            yield from _iter_patterns(spec["fields"])
        yield from _iter_patterns({"items": spec.get("items")})


def parse_workflow_params(definition: Mapping[str, Json], problems: list[ValidationProblem]) -> dict[str, ParamSpec]:
    """Return the parameters of a definition, with its `config` and the chosen set of its `values` in their defaults.

    All sets are validated, so that a mistake in the production values already shows up on a laptop.
    """
    params = parse_params(definition.get("params") or {}, problems)
    config = definition.get("config") or {}
    for name, value in config.items():
        params.setdefault(name, ParamSpec(type="object") if isinstance(value, dict) else ParamSpec())
    problems.extend(validate_layer(params, config, ("config",)))
    params = _replace_defaults(params, config)
    dates = defaultdict[str, list[tuple[str | None, ...]]](list)
    for kind, path in definition.get("value_types") or ():
        if kind == "date" and path and path[0] in params:
            dates[path[0]].append((*path[1:],))
    params |= {name: params[name].model_copy(update={"dates": (*paths,)}) for name, paths in dates.items()}
    values = definition.get("values") or {}
    for env, given in values.items():
        problems.extend(validate_layer(params, given, ("values", env)))
    chosen = definition.get("values_for")
    if chosen is not None and chosen not in values:
        message = f"the workflow has no values for '{format_name(chosen)}'"
        problems.append(ValidationProblem(("values",), message, chosen, values))
    return _replace_defaults(params, values.get(chosen, {}))


def _replace_defaults(specs: Mapping[str, ParamSpec], layer: Mapping[str, Json]) -> dict[str, ParamSpec]:
    replaced = dict(specs)
    for name in layer.keys() & specs.keys():
        default = merge_values(specs[name].default, layer[name])
        replaced[name] = specs[name].model_copy(update={"default": default, "required": False})
    return replaced


def find_param(specs: Mapping[str, ParamSpec], name: str) -> ParamSpec | None:
    """Return the declaration of the value with a dotted name, such as `trim.quality`, if it has one."""
    fields = specs
    found = None
    for key in name.split("."):
        found = get_field(fields, key)
        if found is None:
            return None
        fields = (found.shape or found).fields or {}
    return found


def get_field(fields: Mapping[str, ParamSpec], key: str) -> ParamSpec | None:
    """Return the declaration of one key of a mapping, if it has one."""
    return fields.get(key) or fields.get(OTHER_FIELDS)


def flatten_params(specs: Mapping[str, ParamSpec]) -> dict[str, ParamSpec]:
    """Return the declarations by dotted name, each with its whole default, for a form or a list.

    A mapping stays in one piece if its keys are not fixed, or if it may be absent.
    """
    return dict(_iter_leaves(specs, fill_defaults(specs, {}), ""))


def _iter_leaves(
    specs: Mapping[str, ParamSpec], defaults: Mapping[str, Json], prefix: str
) -> Iterator[tuple[str, ParamSpec]]:
    for name, spec in specs.items():
        default = defaults.get(name)
        if spec.fields and OTHER_FIELDS not in spec.fields and isinstance(default, dict):
            yield from _iter_leaves(spec.fields, default, f"{prefix}{name}.")
        else:
            yield prefix + name, spec.model_copy(update={"default": default, "required": name not in defaults})


def fill_defaults(specs: Mapping[str, ParamSpec], given: Mapping[str, Json]) -> dict[str, Json]:
    """Merge values with the defaults, without validating them. A required value that is not given stays missing."""
    values: dict[str, Json] = {}
    names = dict.fromkeys([*(name for name in specs if name != OTHER_FIELDS), *given])
    for name in names:
        spec = get_field(specs, name)
        if spec is None:
            values[name] = given[name]
        elif name in given:
            values[name] = _complete(spec, merge_values(spec.default, given[name]))
        elif not spec.required:
            values[name] = _complete(spec, spec.default)
    return values


def _complete(spec: ParamSpec, value: Json) -> Json:
    if spec.items is not None and isinstance(value, list):
        return [_complete(spec.items, item) for item in value]
    if spec.fields is None or not isinstance(value, dict):
        return drop_markers(value)
    return fill_defaults(spec.fields, {key: item for key, item in value.items() if key != REPLACE_KEY})


def to_exact_layer(specs: Mapping[str, ParamSpec], values: Mapping[str, Json]) -> dict[str, Json]:
    """Return the layer that gives parameters exactly these values, to which the defaults must add no keys."""
    merged = fill_defaults(specs, values)
    return {
        name: as_replacement(value) if isinstance(value, dict) and merged[name] != value else value
        for name, value in values.items()
    }


def resolve_params(
    specs: Mapping[str, ParamSpec],
    given: Mapping[str, Json],
    base_path: JsonPath = PARAMS_PATH,
    label: str = "parameter",
    *,
    directory: str | None = None,
) -> dict[str, Json]:
    """Validate the given values, and return them together with the defaults of the other parameters.

    `base_path` and `label` determine how error messages refer to the values. The relative path of a `file`
    is made absolute with the workflow's `directory`.

    Raises:
        InvalidWorkflowError: If a value is unknown, invalid or missing. The error lists all problems.
    """
    if problems := list(find_non_json(dict(given), base_path)):
        raise InvalidWorkflowError(format_problems(problems))
    values = fill_defaults(specs, given)
    problems += _validate_fields(specs, values, base_path, label)
    problems += find_missing_params(specs, values, base_path, label)

    def to_absolute(path: str, location: JsonPath) -> str:
        if path.startswith("/") or is_url(path):
            return path
        if directory is None:
            message = (
                f"expected an absolute path, got {describe_value(path)}: "
                "there is no workflow directory that it could be relative to"
            )
            problems.append(ValidationProblem((*base_path, *location), message))
        return posixpath.normpath(f"{directory}/{path}")

    values |= _convert_files(specs, values, to_absolute, ())
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return values


def find_missing_params(
    specs: Mapping[str, ParamSpec], values: Mapping[str, Json], path: JsonPath = PARAMS_PATH, label: str = "parameter"
) -> Iterator[ValidationProblem]:
    """Yield a problem for each required value that the result of `fill_defaults` lacks."""
    for name, declared in specs.items():
        if name not in values and name != OTHER_FIELDS and declared.required:
            yield ValidationProblem((*path, name), f"this {label} is required, and none was given")
    for name, value in values.items():
        spec = get_field(specs, name)
        yield from () if spec is None else _find_missing_keys(spec.shape or spec, value, (*path, name), label)


def _find_missing_keys(spec: ParamSpec, value: Json, path: JsonPath, label: str) -> Iterator[ValidationProblem]:
    if spec.fields and isinstance(value, dict):
        yield from find_missing_params(spec.fields, value, path, label)
    for n, item in enumerate(value) if spec.items and spec.items.fields and isinstance(value, list) else ():
        yield from _find_missing_keys(spec.items or spec, item, (*path, n), label)


def _convert_files(
    specs: Mapping[str, ParamSpec], values: Mapping[str, Json], convert: Callable[[str, JsonPath], str], path: JsonPath
) -> dict[str, Json]:
    """Apply `convert` to each value of the type `file`, and return the entries of `values` that this changes."""
    changed: dict[str, Json] = {}
    for name, value in values.items():
        spec = get_field(specs, name) or ParamSpec()
        if spec.type == "file" and isinstance(value, str):
            changed[name] = convert(value, (*path, name))
        elif spec.fields and isinstance(value, dict):
            changed[name] = value | _convert_files(spec.fields, value, convert, (*path, name))
    return {name: value for name, value in changed.items() if value != values[name]}


def get_project_paths(
    specs: Mapping[str, ParamSpec], values: Mapping[str, Json], directory: str | None
) -> dict[str, Json]:
    """Return the parameters that have a `file` inside the workflow's directory, with paths relative to it.

    Commands get them in this form, which is valid on every target.
    """
    prefix = f"{directory}/"

    def to_relative(path: str, _: JsonPath) -> str:
        if not path.startswith(prefix):
            return path
        return "./" * path.startswith("-", len(prefix)) + path.removeprefix(prefix)

    return {} if directory is None else _convert_files(specs, values, to_relative, ())


def _parse_param(spec: Json, path: JsonPath, problems: list[ValidationProblem]) -> ParamSpec:
    """Parse one parameter. A mapping is a full declaration. Any other value is the default, and implies the type."""
    if not isinstance(spec, dict):
        return ParamSpec(type=infer_kind(spec), default=spec, is_inferred=True)
    param = _parse_declaration(spec, path, problems)
    if param is None:
        return ParamSpec()
    param = param.model_copy(update={"type": param.type or _infer_type_from_rules(param)})
    if contradictions := _find_contradictions(param, path):
        problems.extend(contradictions)
        return ParamSpec()
    for n, choice in enumerate(param.choices or ()):
        problems.extend(validate_param_value(param.model_copy(update={"choices": None}), choice, (*path, "choices", n)))
    if "default" in spec:
        if param.required:
            problems.append(ValidationProblem(path, "required: true and a default contradict each other; keep one"))
        if spec["default"] is not None:
            problems.extend(validate_param_value(param, spec["default"], (*path, "default")))
        return param
    if "required" in spec:
        return param
    return param.model_copy(update={"required": True} if param.fields is None else {"default": {}})


def _parse_declaration(spec: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]) -> ParamSpec | None:
    if spec and not any(suggest_name(name, ParamSpec.model_fields) for name in islice(spec, MAX_PROBLEMS)):
        message = "a mapping here is a declaration; put the keys of a nested parameter under fields, or under default"
        problems.append(ValidationProblem(path, message))
        return None
    if isinstance(spec.get("fields"), dict):
        spec = {**spec, "fields": _parse_fields(spec["fields"], (*path, "fields"), problems)}
    if isinstance(spec.get("items"), dict):
        spec = {**spec, "items": _parse_items(spec["items"], (*path, "items"), problems)}
    param = validate_model(ParamSpec, spec, path, problems)
    derived = () if param is None else filter(None, (param.shape, *(param.options or ()), *(param.positions or ())))
    parts = (part for one in derived for part in _iter_declarations(one))
    if any((part.pattern, part.min, part.max) != (None, None, None) for part in parts):  # Nothing has checked these.
        problems.append(ValidationProblem(path, "shape, options and positions are set by Warrener; omit them"))
        return None
    return param


def _parse_items(raw: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]) -> ParamSpec:
    items = _parse_param(raw, path, problems)
    if any(part.type in ("file", "secret") for part in _iter_declarations(items)):
        problems.append(ValidationProblem(path, "a list cannot have the types file and secret; use string"))
    return items.model_copy(update={"required": raw.get("required", True)})


def _iter_declarations(spec: ParamSpec) -> Iterator[ParamSpec]:
    """Yield a declaration, and all that are nested in it."""
    yield spec
    inner = (spec.items, spec.shape, *(spec.fields or {}).values(), *(spec.options or ()), *(spec.positions or ()))
    for part in filter(None, inner):
        yield from _iter_declarations(part)


def _parse_fields(raw: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]) -> dict[str, ParamSpec]:
    fields = {}
    for name, spec in raw.items():
        validate_name(name, _FIELD_NAME_RULE, (*path, name), problems)
        fields[name] = _parse_param(spec, (*path, name), problems)
        if fields[name].type == "secret":
            problems.append(ValidationProblem((*path, name), "a secret cannot be nested; make it a parameter itself"))
    return fields


def _infer_type_from_rules(param: ParamSpec) -> ParamType | None:
    if param.fields is not None:
        return "object"
    if param.items is not None:
        return "list"
    if param.pattern is not None:
        return "string"
    return None if param.min is param.max is None else "number"


def _find_contradictions(param: ParamSpec, path: JsonPath) -> list[ValidationProblem]:
    """Return a problem for each constraint of a parameter that is invalid or cannot be satisfied."""
    found: list[ValidationProblem] = []
    if param.type not in _NUMERIC_PARAM_TYPES:
        found += [
            ValidationProblem((*path, name), f"{name} is for numbers, and this parameter is {_describe_type(param)}")
            for name in ("min", "max")
            if getattr(param, name) is not None
        ]
    if param.fields is not None and param.type != "object":
        message = f"fields is for mappings, and this parameter is {_describe_type(param)}"
        found.append(ValidationProblem((*path, "fields"), message))
    if param.items is not None and param.type != "list":
        message = f"items is for lists, and this parameter is {_describe_type(param)}"
        found.append(ValidationProblem((*path, "items"), message))
    if not found and param.min is not None and param.max is not None and param.min > param.max:
        found.append(
            ValidationProblem(path, f"min ({param.min}) is larger than max ({param.max}), so no value is valid")
        )
    if param.pattern is not None and param.type not in STRING_PARAM_TYPES:
        found.append(
            ValidationProblem((*path, "pattern"), f"pattern is for text, and this parameter is {_describe_type(param)}")
        )
    elif param.pattern is not None:
        try:
            validate_pattern(param.pattern)
        except InvalidPatternError as error:
            found.append(ValidationProblem((*path, "pattern"), f"cannot be used: {error}"))
    return found


def _describe_type(param: ParamSpec) -> str:
    return TYPE_DESCRIPTIONS[param.type] if param.type else "of any type"


def infer_type(value: Json) -> ParamType | None:
    """Return the basic type of a value, or None for null."""
    for name, types in _PYTHON_TYPES.items():
        if _has_type(value, types):
            return name
    return None


def infer_kind(value: Json) -> ParamType | None:
    """Like `infer_type`, but without telling whole numbers from others, because any number can replace another."""
    kind = infer_type(value)
    return "number" if kind == "integer" or (kind == "string" and value in NON_FINITE_NUMBERS) else kind


def _has_type(value: Json, types: tuple[type, ...]) -> bool:
    return isinstance(value, types) and (bool in types or not isinstance(value, bool))


def validate_layer(
    specs: Mapping[str, ParamSpec], layer: Mapping[str, Json], path: JsonPath = PARAMS_PATH
) -> list[ValidationProblem]:
    """Return a problem for each unknown or invalid value among some of a workflow's parameters."""
    return _validate_fields(specs, layer, path, "parameter")


def validate_templated_layer(
    specs: Mapping[str, ParamSpec], layer: Mapping[str, Json], path: JsonPath
) -> Iterator[ValidationProblem]:
    """Like `validate_layer`, but a value that contains a template is not checked against its type and constraints."""
    templates = [location for location, text in iter_strings(layer, path) if TEMPLATE_OPEN in text]
    for problem in validate_layer(specs, layer, path):
        is_unknown_name = problem.unknown_name == problem.path[-1]
        if is_unknown_name or not any(location[: len(problem.path)] == problem.path for location in templates):
            yield problem


def _validate_fields(
    specs: Mapping[str, ParamSpec], values: Mapping[str, Json], path: JsonPath, label: str
) -> list[ValidationProblem]:
    message = "the workflow has no such parameter" if label == "parameter" else f"there is no such {label}"
    unknown = [name for name in values if get_field(specs, name) is None]
    problems = [ValidationProblem((*path, name), message, name, specs) for name in unknown[:MAX_PROBLEMS]]
    for name, value in values.items():
        spec = get_field(specs, name)
        if spec is not None:
            problems += validate_param_value(spec, value, (*path, name))
    return problems


def validate_param_value(spec: ParamSpec, value: Json, path: JsonPath) -> list[ValidationProblem]:
    """Return the problems of a value. None is valid unless the parameter is required, and a mapping may lack keys."""
    if value is None and not spec.required:
        return []
    if spec.type == "number" and isinstance(value, str) and value in NON_FINITE_NUMBERS:
        message = _find_violation(spec, float(value))
    elif spec.text_form == "decimal" and _has_type(value, (int, float)):
        message = None
    elif spec.type in _PYTHON_TYPES and not _has_type(value, _PYTHON_TYPES[spec.type]):
        got = "" if spec.type == "secret" else f", got {describe_value(value)}"
        message = f"expected {TYPE_DESCRIPTIONS[spec.type]}{got}{_suggest_spelling(spec, value)}"
    else:
        message = _find_violation(spec, value)
    if message:
        return [ValidationProblem(path, message)]
    problems = [] if spec.choices is None else _validate_choice(spec.choices, drop_markers(value), path)
    return problems or [*islice(_validate_inside(spec, value, path), MAX_PROBLEMS)]


def _suggest_spelling(spec: ParamSpec, value: Json) -> str:
    if spec.type == "string" and isinstance(value, float):
        return "; put it in quotes"
    is_padded = isinstance(value, str) and value.startswith("0") and value.isdigit() and value != "0"
    return "; remove its leading zeros" if is_padded and spec.type in _NUMERIC_PARAM_TYPES else ""


def _validate_inside(spec: ParamSpec, value: Json, path: JsonPath) -> Iterator[ValidationProblem]:
    if spec.shape is not None:
        yield from validate_param_value(spec.shape, value, path)
    elif spec.options:
        if all(validate_param_value(option, value, path) for option in spec.options):
            expected = " or ".join(dict.fromkeys(map(_describe_type, spec.options)))
            yield ValidationProblem(path, f"expected {expected} of the annotated form, got {describe_value(value)}")
    elif spec.fields is not None and isinstance(value, dict):
        yield from _validate_fields(spec.fields, drop_markers(value), path, "key")
    elif isinstance(value, (list, tuple)):
        if spec.positions is not None and len(value) != len(spec.positions):
            yield ValidationProblem(path, f"expected {len(spec.positions)} items, got {len(value)}")
        for n, item in enumerate(value if spec.items or spec.positions else ()):
            yield from validate_param_value(get_item_spec(spec, n) or ParamSpec(), item, (*path, n))


def get_item_spec(spec: ParamSpec, position: int) -> ParamSpec | None:
    """Return the declaration of one item of a list, if it has one."""
    return spec.positions[position] if spec.positions and position < len(spec.positions) else spec.items


def _find_violation(spec: ParamSpec, value: Json) -> str | None:
    """Return the message for the first constraint that a correctly typed value violates, or None."""
    if spec.type in _VALUE_VALIDATORS and (message := _VALUE_VALIDATORS[spec.type](value)):
        return message
    if spec.text_form is not None and (message := _validate_text_form(spec.text_form, value)):
        return message
    if spec.min is not None and not value >= spec.min:
        return f"must be at least {spec.min}, not {format_name(value)}"
    if spec.max is not None and not value <= spec.max:
        return f"must be at most {spec.max}, not {format_name(value)}"
    return None if spec.pattern is None else _validate_pattern_match(spec.pattern, value)


def _validate_pattern_match(pattern: str, value: str) -> str | None:
    if len(value) > MAX_MATCH_LENGTH:
        return f"has {len(value):,} characters; a value with a pattern can have at most {MAX_MATCH_LENGTH:,}"
    return (
        None
        if matches_pattern(pattern, value)
        else f"{describe_value(value)} does not match the pattern {format_name(pattern)}"
    )


def _validate_choice(choices: tuple[Json, ...], value: Json, path: JsonPath) -> list[ValidationProblem]:
    encoded = dump_json(value)  # Comparing JSON distinguishes 1 from true and from "1".
    if any(dump_json(choice) == encoded for choice in choices):
        return []
    listed = ", ".join(
        format_name(choice if isinstance(choice, str) else dump_json(choice))
        for choice in islice(choices, _MAX_LISTED_CHOICES)
    )
    more = f" and {len(choices) - _MAX_LISTED_CHOICES} more" if len(choices) > _MAX_LISTED_CHOICES else ""
    return [ValidationProblem(path, f"expected one of {listed}{more}, got {describe_value(value)}", value, choices)]


# ── Validation of file, URL and secret values ───────────────────────────────────────────────────────────────


def _validate_date_value(value: str) -> str | None:
    with suppress(ValueError):
        # `fromisoformat` also accepts other forms, such as 20260331.
        if date.fromisoformat(value).isoformat() == value:
            return None
    return f"expected {TYPE_DESCRIPTIONS['date']}, got {describe_value(value)}"


_TEXT_FORMS: dict[str, tuple[Callable[[str], object], str]] = {
    "datetime": (datetime.fromisoformat, "a date and time such as 2026-03-31T09:30"),
    "time": (time.fromisoformat, "a time such as 09:30"),
    "uuid": (UUID, "a UUID"),
    "decimal": (Decimal, "a number such as 12.50"),
}


def _validate_text_form(form: str, value: Json) -> str | None:
    parse, description = _TEXT_FORMS[form]
    with suppress(ValueError, ArithmeticError):
        parse(str(value))
        return None
    return f"expected {description}, got {describe_value(value)}"


def _validate_file_value(value: str) -> str | None:
    if is_url(value) and not value.endswith("/"):
        with suppress(ValueError):
            validate_input_url(value)
            return None
    parts = re.sub(r"^(?:\.\./)+", "", value).split("/")
    if ".." not in parts and parts[-1] not in ("", ".") and value.isprintable() and not has_scheme(value):
        return None if len(value) <= _MAX_PATH_LENGTH else f"a path can have at most {_MAX_PATH_LENGTH:,} characters"
    return f"expected the path of a file, such as data/rain.csv or /data/rain.csv, got {describe_value(value)}"


def _validate_url_value(value: str) -> str | None:
    """Apply the same initial checks as a worker's transfer. Only the worker can check the host's addresses."""
    try:
        url = urlsplit(value)
        if url.username is not None or url.password is not None:
            return "the URL must not contain a user name or password, because parameters are stored and displayed"
        is_valid = url.scheme in ("http", "https") and url.hostname and (url.port is None or url.port in _VALID_PORTS)
    except ValueError:
        is_valid = False
    if is_valid and not _INVALID_URL_CHAR_PATTERN.search(value):
        return None
    got = "" if "@" in value else f", got {describe_value(value)}"  # The text before an "@" may be a password.
    return f"expected a URL such as https://host/path{got}"


def _validate_secret_value(value: str) -> str | None:
    """Validate a secret reference. The message never includes the value, which may be the secret itself."""
    if is_secret_reference(value):
        return None
    return "expected a secret reference, secret://NAME; the value itself stays in a file on the workers"


_VALUE_VALIDATORS: dict[ParamType | None, Callable[[str], str | None]] = {
    "date": _validate_date_value,
    "file": _validate_file_value,
    "url": _validate_url_value,
    "secret": _validate_secret_value,
}
