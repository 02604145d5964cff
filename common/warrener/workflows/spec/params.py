r"""The parameters of a workflow, and the validation of their values.

The same rules apply to defaults, to choices and to the values given for a run. They check only the form of a value.
Whether a file exists, a host may be contacted or a secret is available is determined by the worker that uses it.

User-defined patterns are matched by Rust's regex engine, which runs in linear time. Python's engine is never used,
because some patterns make it backtrack indefinitely. Compiling a pattern also takes time: counted repetitions are
expanded, and a Unicode `\w` is a large table. `\w`, `\d` and `\s` therefore match only ASCII, and the expanded length
is limited.

The top-level `values` field holds named sets of values, such as `prod`, which override the parameter defaults.
"""

from __future__ import annotations

import math
import posixpath
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date
from functools import lru_cache
from itertools import islice
from typing import Annotated, Literal
from urllib.parse import urlsplit

from pydantic import Field, PlainValidator
from pydantic_core import SchemaError, SchemaValidator, ValidationError

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json
from warrener.core.redaction import is_secret_reference
from warrener.core.shell_and_paths import is_url
from warrener.core.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_name,
    format_problems,
    has_scheme,
)
from warrener.files.transfers.base import validate_object_url
from warrener.workflows.spec.base import NameSyntaxRule, SpecModel, validate_model, validate_name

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
PARAMS_PATH: JsonPath = ("params",)
ParamType = Literal["string", "integer", "number", "boolean", "list", "object", "date", "file", "url", "secret"]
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
_TYPE_DESCRIPTIONS = {
    "boolean": "true or false", "string": "text", "integer": "a whole number", "number": "a number",
    "list": "a list", "object": "a mapping", "file": "the path of a file", "url": "a URL",
    "date": "a date such as 2026-03-31", "secret": "a secret, as secret://NAME",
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


ParamDeclarations = dict[str, ParamSpec | str | float | bool | list[Json] | None]
"""What `parse_params` accepts: for each parameter, either a declaration or just its default."""


def parse_params(
    raw_params: Mapping[str, Json], problems: list[ValidationProblem], base_path: JsonPath = PARAMS_PATH
) -> dict[str, ParamSpec]:
    """Parse the parameter declarations of a workflow, or the input fields of an approval, which have the same form.

    `base_path` is their location in the definition, for error messages.
    """
    patterns = [spec.get("pattern") for spec in raw_params.values() if isinstance(spec, dict)]
    if (
        sum(estimate_expanded_length(pattern) for pattern in patterns if isinstance(pattern, str))
        > MAX_EXPANDED_PATTERN_LENGTH
    ):
        message = (
            f"the patterns exceed {MAX_EXPANDED_PATTERN_LENGTH:,} characters in total after expanding their repetitions"
        )
        problems.append(ValidationProblem(base_path, f"{message}; use + or * instead of large counts"))
        return {name: ParamSpec() for name in raw_params}
    return {name: _parse_param(name, spec, problems, base_path) for name, spec in raw_params.items()}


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
    filled: dict[str, Json] = {}
    problems = [
        ValidationProblem(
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
            problems.append(ValidationProblem((*base_path, name), f"this {label} is required, and none was given"))
        else:
            filled[name] = spec.default
        if (
            spec.type == "file"
            and isinstance(path := filled.get(name), str)
            and not (path.startswith("/") or is_url(path))
        ):
            if directory is None:
                message = (
                    f"expected an absolute path, got {describe_value(path)}: "
                    "there is no workflow directory that it could be relative to"
                )
                problems.append(ValidationProblem((*base_path, name), message))
            filled[name] = posixpath.normpath(f"{directory}/{path}")
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return filled


def get_project_paths(
    specs: Mapping[str, ParamSpec], values: Mapping[str, Json], directory: str | None
) -> dict[str, str]:
    """Return the `file` parameters that are inside the workflow's directory, as paths relative to it.

    Commands get them in this form, which is valid on every target.
    """
    prefix = f"{directory}/"
    files = {name: values[name] for name, spec in specs.items() if spec.type == "file"}
    return {
        name: "./" * path.startswith("-", len(prefix)) + path.removeprefix(prefix)
        for name, path in files.items()
        if directory is not None and isinstance(path, str) and path.startswith(prefix)
    }


def _parse_param(name: str, spec: Json, problems: list[ValidationProblem], base_path: JsonPath) -> ParamSpec:
    """Parse one parameter. A mapping is a full declaration. Any other value is the default, and implies the type."""
    path: JsonPath = (*base_path, name)
    validate_name(name, _PARAM_NAME_RULE, path, problems)
    if not isinstance(spec, dict):
        return ParamSpec(type=_infer_type(spec), default=spec)
    param = validate_model(ParamSpec, spec, path, problems)
    if param is None:
        return ParamSpec()
    param = param.model_copy(update={"type": param.type or _infer_type_from_rules(param)})
    if contradictions := _find_contradictions(param, path):
        problems.extend(contradictions)
        return param
    for n, choice in enumerate(param.choices or ()):
        problems.extend(validate_param_value(param.model_copy(update={"choices": None}), choice, (*path, "choices", n)))
    if "default" in spec:
        if param.required:
            problems.append(ValidationProblem(path, "required: true and a default contradict each other; keep one"))
        if spec["default"] is not None:
            problems.extend(validate_param_value(param, spec["default"], (*path, "default")))
        return param
    return param if "required" in spec else param.model_copy(update={"required": True})


def _infer_type_from_rules(param: ParamSpec) -> ParamType | None:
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
    return _TYPE_DESCRIPTIONS[param.type] if param.type else "of any type"


def _infer_type(value: Json) -> ParamType | None:
    for name, types in _PYTHON_TYPES.items():
        if _has_type(value, types):
            return name
    return None


def _has_type(value: Json, types: tuple[type, ...]) -> bool:
    return isinstance(value, types) and (bool in types or not isinstance(value, bool))


def validate_param_value(spec: ParamSpec, value: Json, path: JsonPath) -> list[ValidationProblem]:
    """Return the problems of a value for a parameter. None is valid unless the parameter is required."""
    if value is None and not spec.required:
        return []
    if spec.type is not None and not _has_type(value, _PYTHON_TYPES[spec.type]):
        got = "" if spec.type == "secret" else f", got {describe_value(value)}"
        return [ValidationProblem(path, f"expected {_TYPE_DESCRIPTIONS[spec.type]}{got}")]
    if message := _find_violation(spec, value):
        return [ValidationProblem(path, message)]
    return [] if spec.choices is None else _validate_choice(spec.choices, value, path)


def _find_violation(spec: ParamSpec, value: Json) -> str | None:
    """Return the message for the first constraint that a correctly typed value violates, or None."""
    if spec.type in _VALUE_VALIDATORS and (message := _VALUE_VALIDATORS[spec.type](value)):
        return message
    if spec.min is not None and value < spec.min:
        return f"must be at least {spec.min}, not {format_name(value)}"
    if spec.max is not None and value > spec.max:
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
    return f"expected {_TYPE_DESCRIPTIONS['date']}, got {describe_value(value)}"


def _validate_file_value(value: str) -> str | None:
    if is_url(value) and not value.endswith("/"):
        with suppress(ValueError):
            validate_object_url(value)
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


def apply_env_values(
    params: dict[str, ParamSpec],
    values: Mapping[str, Mapping[str, Json]],
    chosen: str | None,
    problems: list[ValidationProblem],
) -> dict[str, ParamSpec]:
    """Return the parameter declarations with their defaults replaced by the entry `chosen` of the `values` field.

    All sets are validated, so that a mistake in the production values already shows up on a laptop.
    """
    for env, given in values.items():
        for name, value in given.items():
            if name in params:
                problems.extend(validate_param_value(params[name], value, ("values", env, name)))
            else:
                problems.append(
                    ValidationProblem(("values", env, name), "the workflow has no such parameter", name, params)
                )
    if chosen is None:
        return params
    if chosen not in values:
        problems.append(
            ValidationProblem(("values",), f"the workflow has no values for '{format_name(chosen)}'", chosen, values)
        )
        return params
    return params | {
        name: params[name].model_copy(update={"default": value, "required": False})
        for name, value in values[chosen].items()
        if name in params
    }
