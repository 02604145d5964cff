r"""The parameters of a workflow, and the rules that their values keep.

The same rules hold for defaults, for choices and for the values of a run. They see the form of a value alone: whether a
file is there, a host may be reached, or a secret exists, the worker finds out that uses it.

Patterns that people write for the values of parameters.

They are matched by the regular expressions of Rust, in a time that grows with the text alone, and never by Python's,
which some patterns keep busy for ever. Reading a pattern takes time, too: each repetition by a number is written out,
and a `\w` of all scripts is a large table. So `\w`, `\d` and `\s` mean ASCII, and the written-out form is bounded.

Values for each place where a workflow is used, such as prod: they replace the defaults of its parameters.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import islice
from pathlib import PurePosixPath
from typing import Annotated, Literal
from urllib.parse import urlsplit

from pydantic import Field, PlainValidator
from pydantic_core import SchemaError, SchemaValidator, ValidationError

from warrener.core.credentials import is_secret_reference
from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json
from warrener.core.validation import (
    MAX_PROBLEMS,
    JsonPath,
    Problem,
    describe_value,
    find_non_json,
    format_name,
    format_problems,
)
from warrener.workflow.spec.base import NameRule, SpecModel, validate_model, validate_name

MAX_MATCH_LENGTH = 10_000
"""The longest text that is matched."""
MAX_EXPANDED_PATTERN_LENGTH = 2_000
"""How long the patterns of a workflow may be together, once their repetitions are written out."""

_ASCII_CLASSES = {
    "w": "[0-9A-Za-z_]", "W": "[^0-9A-Za-z_]", "d": "[0-9]", "D": "[^0-9]", "s": r"[\t-\r ]", "S": r"[^\t-\r ]",
    "b": r"(?-u:\b)",
}  # fmt: skip
_ESCAPE_PATTERN = re.compile(r"\\(.)", re.DOTALL)
_REPETITION_PATTERN = re.compile(r"(.?)\{([0-9, ]{1,20})\}", re.DOTALL)
_FLAGS_PATTERN = re.compile(r"\(\?[A-Za-z-]+[:)]")


class InvalidPatternError(ValueError):
    """A pattern that cannot be taken; the text says why."""


def matches_pattern(pattern: str, text: str) -> bool:
    """Tell whether a pattern describes the whole of a text of at most `MAX_MATCH_LENGTH` characters; raises BadPattern."""
    try:
        _compile_pattern(pattern).validate_python(text)
    except ValidationError:
        return False
    return True


def validate_pattern(pattern: str) -> None:
    """Raise BadPattern unless the pattern can be used."""
    _compile_pattern(pattern)


def estimate_expanded_length(pattern: str) -> int:
    """Return an upper bound of the length of a pattern, in signs and classes, with its repetitions written out."""
    single, nested = len(pattern), 1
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
        raise InvalidPatternError("flags such as (?i) are not taken; write both cases, as in [A-Za-z]")
    if re.search(r"\\[pP]", pattern):
        raise InvalidPatternError(r"classes such as \p{L} are not taken; write the letters, as in [a-zà-ÿ]")
    _build_validator(pattern)  # alone first: `a)|(b` would be right within other parentheses
    return _build_validator(rf"\A(?:{pattern})\z")


def _build_validator(pattern: str) -> SchemaValidator:
    ascii_only = _ESCAPE_PATTERN.sub(lambda found: _ASCII_CLASSES.get(found[1], found[0]), pattern)
    try:
        return SchemaValidator({"type": "str", "pattern": ascii_only, "regex_engine": "rust-regex"})
    except SchemaError as error:
        reason = re.search(r"^error: (.+)$", str(error), re.MULTILINE)
        raise InvalidPatternError(reason[1] if reason else "it is too large") from None


_PARAM_NAME_RULE = NameRule(
    re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}"),
    "a parameter's name has 1 to 64 letters, digits and _, and begins with no digit",
)
PARAMS_PATH: JsonPath = ("params",)
ParamType = Literal["string", "integer", "number", "boolean", "list", "object", "file", "url", "secret"]
_PYTHON_TYPES: dict[ParamType, tuple[type, ...]] = {
    "boolean": (bool,),
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "list": (list, tuple),
    "object": (dict,),
    "file": (str,),
    "url": (str,),
    "secret": (str,),
}
STRING_PARAM_TYPES: frozenset[ParamType | None] = frozenset({"string", "file", "url", "secret"})
"""The types whose values are text."""
_NUMERIC_PARAM_TYPES = ("integer", "number")
_TYPE_DESCRIPTIONS = {
    "boolean": "true or false", "string": "text", "integer": "a whole number", "number": "a number",
    "list": "a list", "object": "a mapping", "file": "the path of a file", "url": "a URL",
    "secret": "a secret, as secret://NAME",
}  # fmt: skip
_MAX_LISTED_CHOICES = 10
_MAX_PATH_LENGTH = 4096
_INVALID_URL_CHAR_PATTERN = re.compile(r"[\x00-\x20\x7f]")
_VALID_PORTS = range(1, 65_536)


def _validate_bound(value: Json) -> Json:
    if not _has_type(value, (int, float)) or not math.isfinite(value):
        raise ValueError(f"expected a number, got {describe_value(value)}")
    return value


NumericBound = Annotated[int | float, PlainValidator(_validate_bound)]
"""A number as it was written: 3 stays 3 in a sentence."""


class ParamSpec(SpecModel):
    """A parameter. Without a default and without `required: false`, each run must give it."""

    type: ParamType | None = None
    default: Json = None
    required: bool = Field(default=False, strict=True)
    description: str = ""
    choices: tuple[Json, ...] | None = Field(default=None, min_length=1, max_length=1_000)
    min: NumericBound | None = None
    max: NumericBound | None = None
    pattern: str | None = Field(default=None, min_length=1, max_length=MAX_EXPANDED_PATTERN_LENGTH)


def parse_params(
    raw_params: Mapping[str, Json], problems: list[Problem], base_path: JsonPath = PARAMS_PATH
) -> dict[str, ParamSpec]:
    """Read the parameters of a workflow, or other values that keep the same rules; `place`: where they stand."""
    patterns = [spec.get("pattern") for spec in raw_params.values() if isinstance(spec, dict)]
    if (
        sum(estimate_expanded_length(pattern) for pattern in patterns if isinstance(pattern, str))
        > MAX_EXPANDED_PATTERN_LENGTH
    ):
        message = (
            f"the patterns are too long together: {MAX_EXPANDED_PATTERN_LENGTH:,} signs, "
            "with their repetitions written out"
        )
        problems.append(Problem(base_path, f"{message}; write + or * instead of large numbers"))
        return {name: ParamSpec() for name in raw_params}
    return {name: _parse_param(name, spec, problems, base_path) for name, spec in raw_params.items()}


def resolve_params(
    specs: Mapping[str, ParamSpec],
    given: Mapping[str, Json],
    base_path: JsonPath = PARAMS_PATH,
    label: str = "parameter",
) -> dict[str, Json]:
    """Return values with the defaults of the others; raises InvalidWorkflow with all their problems.

    `place` and `word`: what the sentences say of them.
    """
    filled: dict[str, Json] = {}
    problems = [
        Problem(
            (*base_path, str(name)),
            "the workflow has no such parameter" if base_path is PARAMS_PATH else f"there is no such {label}",
            str(name),
            specs,
        )
        for name in [name for name in given if name not in specs][:MAX_PROBLEMS]
    ]
    for name, spec in specs.items():
        if name in given:
            problems.extend(find_non_json(given[name], (*base_path, name)))
            problems.extend(validate_param_value(spec, given[name], (*base_path, name)))
            filled[name] = given[name]
        elif spec.required:
            problems.append(Problem((*base_path, name), f"this {label} is required, and none was given"))
        else:
            filled[name] = spec.default
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return filled


def _parse_param(name: str, spec: Json, problems: list[Problem], base_path: JsonPath) -> ParamSpec:
    """Read a parameter: a mapping describes it, any other value is its default and fixes its type."""
    path: JsonPath = (*base_path, name)
    validate_name(name, _PARAM_NAME_RULE, path, problems)
    if not isinstance(spec, dict):
        return ParamSpec(type=_infer_type(spec), default=spec)
    param = validate_model(ParamSpec, spec, path, problems)
    if param is None:
        return ParamSpec()
    param = param.model_copy(update={"type": param.type or _infer_type_from_rules(param)})
    if contradictions := list(_find_contradictions(param, path)):
        problems.extend(contradictions)
        return param
    for n, choice in enumerate(param.choices or ()):
        problems.extend(validate_param_value(param.model_copy(update={"choices": None}), choice, (*path, "choices", n)))
    if "default" in spec:
        if param.required:
            problems.append(Problem(path, "required: true and a default contradict each other; keep one"))
        if spec["default"] is not None:
            problems.extend(validate_param_value(param, spec["default"], (*path, "default")))
        return param
    return param if "required" in spec else param.model_copy(update={"required": True})


def _infer_type_from_rules(param: ParamSpec) -> ParamType | None:
    if param.pattern is not None:
        return "string"
    return None if param.min is param.max is None else "number"


def _find_contradictions(param: ParamSpec, path: JsonPath) -> list[Problem]:
    """Return the rules of a parameter that cannot be kept."""
    found: list[Problem] = []
    if param.type not in _NUMERIC_PARAM_TYPES:
        found += [
            Problem((*path, name), f"{name} is for numbers, and this parameter is {_describe_type(param)}")
            for name in ("min", "max")
            if getattr(param, name) is not None
        ]
    if not found and param.min is not None and param.max is not None and param.min > param.max:
        found.append(Problem(path, f"min ({param.min}) is larger than max ({param.max}), so no value would do"))
    if param.pattern is not None and param.type not in STRING_PARAM_TYPES:
        found.append(Problem((*path, "pattern"), f"pattern is for text, and this parameter is {_describe_type(param)}"))
    elif param.pattern is not None:
        try:
            validate_pattern(param.pattern)
        except InvalidPatternError as error:
            found.append(Problem((*path, "pattern"), f"cannot be used: {error}"))
    return found


def _describe_type(param: ParamSpec) -> str:
    return _TYPE_DESCRIPTIONS[param.type] if param.type else "of any type"


def _infer_type(value: Json) -> ParamType | None:
    for name, types in _PYTHON_TYPES.items():
        if _has_type(value, types):
            return name
    return None


def _has_type(value: Json, types: tuple[type, ...]) -> bool:
    return isinstance(value, types) and (bool in types or not isinstance(value, bool))


def validate_param_value(spec: ParamSpec, value: Json, path: JsonPath) -> list[Problem]:
    """Return how a value breaks the rules of its parameter; null is taken if the parameter is not required."""
    if value is None and not spec.required:
        return []
    if spec.type is not None and not _has_type(value, _PYTHON_TYPES[spec.type]):
        got = "" if spec.type == "secret" else f", got {describe_value(value)}"
        return [Problem(path, f"expected {_TYPE_DESCRIPTIONS[spec.type]}{got}")]
    if message := _find_violation(spec, value):
        return [Problem(path, message)]
    return [] if spec.choices is None else _validate_choice(spec.choices, value, path)


def _find_violation(spec: ParamSpec, value: Json) -> str | None:
    """Return the first rule that a value of the right type breaks."""
    if spec.type in _VALUE_VALIDATORS and (message := _VALUE_VALIDATORS[spec.type](value)):
        return message
    if spec.min is not None and value < spec.min:
        return f"must be at least {spec.min}, not {format_name(value)}"
    if spec.max is not None and value > spec.max:
        return f"must be at most {spec.max}, not {format_name(value)}"
    return None if spec.pattern is None else _validate_pattern_match(spec.pattern, value)


def _validate_pattern_match(pattern: str, value: str) -> str | None:
    if len(value) > MAX_MATCH_LENGTH:
        return f"has {len(value):,} characters; a text with a pattern has {MAX_MATCH_LENGTH:,} at most"
    return (
        None
        if matches_pattern(pattern, value)
        else f"{describe_value(value)} does not match the pattern {format_name(pattern)}"
    )


def _validate_choice(choices: tuple[Json, ...], value: Json, path: JsonPath) -> list[Problem]:
    encoded = dump_json(value)  # tells 1 from true, and 1 from "1"
    if any(dump_json(choice) == encoded for choice in choices):
        return []
    listed = ", ".join(
        format_name(choice if isinstance(choice, str) else dump_json(choice))
        for choice in islice(choices, _MAX_LISTED_CHOICES)
    )
    more = f" and {len(choices) - _MAX_LISTED_CHOICES} more" if len(choices) > _MAX_LISTED_CHOICES else ""
    return [Problem(path, f"expected one of {listed}{more}, got {describe_value(value)}", value, choices)]


# ── the forms of files, URLs and secrets ────────────────────────────────────────────────────────────────────────


def _validate_file_value(value: str) -> str | None:
    path = PurePosixPath(value)
    if path.is_absolute() and ".." not in path.parts and value.isprintable() and not value.endswith(("/", "/.")):
        return None if len(value) <= _MAX_PATH_LENGTH else f"a path has {_MAX_PATH_LENGTH:,} characters at most"
    return f"expected the whole path of a file on the workers, such as /data/rain.csv, got {describe_value(value)}"


def _validate_url_value(value: str) -> str | None:
    """Check what the worker's transfer checks first; the addresses of the host are known there alone."""
    try:
        url = urlsplit(value)
        if url.username is not None or url.password is not None:
            return "a URL with a user or password is not taken: parameters are stored and shown"
        is_valid = url.scheme in ("http", "https") and url.hostname and (url.port is None or url.port in _VALID_PORTS)
    except ValueError:
        is_valid = False
    if is_valid and not _INVALID_URL_CHAR_PATTERN.search(value):
        return None
    got = "" if "@" in value else f", got {describe_value(value)}"  # before that sign may be a password
    return f"expected a URL, as https://host/path{got}"


def _validate_secret_value(value: str) -> str | None:
    """Never repeat the value: somebody may have written the secret itself."""
    if is_secret_reference(value):
        return None
    return "expected the name of a secret, as secret://NAME: its value stays in a file of the workers"


_VALUE_VALIDATORS: dict[ParamType | None, Callable[[str], str | None]] = {
    "file": _validate_file_value,
    "url": _validate_url_value,
    "secret": _validate_secret_value,
}


def apply_env_values(
    params: dict[str, ParamSpec], values: Mapping[str, Mapping[str, Json]], chosen: str | None, problems: list[Problem]
) -> dict[str, ParamSpec]:
    """Return the parameters with the chosen values. All are checked: a mistake for prod shows on a laptop."""
    for env, given in values.items():
        for name, value in given.items():
            if name in params:
                problems.extend(validate_param_value(params[name], value, ("values", env, name)))
            else:
                problems.append(Problem(("values", env, name), "the workflow has no such parameter", name, params))
    if chosen is None:
        return params
    if chosen not in values:
        problems.append(Problem(("values",), f"the workflow has no values for '{format_name(chosen)}'", chosen, values))
        return params
    return params | {
        name: params[name].model_copy(update={"default": value, "required": False})
        for name, value in values[chosen].items()
        if name in params
    }
