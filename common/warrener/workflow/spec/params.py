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

from warrener.core.credentials import is_reference
from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json, compact
from warrener.core.validation import ENOUGH, Path, Problem, not_json, printable, sentences, show
from warrener.workflow.spec.base import NameRule, Written, check_fields, check_name

MAX_MATCHED = 10_000
"""The longest text that is matched."""
MAX_WRITTEN_OUT = 2_000
"""How long the patterns of a workflow may be together, once their repetitions are written out."""

_ASCII = {
    "w": "[0-9A-Za-z_]", "W": "[^0-9A-Za-z_]", "d": "[0-9]", "D": "[^0-9]", "s": r"[\t-\r ]", "S": r"[^\t-\r ]",
    "b": r"(?-u:\b)",
}  # fmt: skip
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_REPETITION = re.compile(r"(.?)\{([0-9, ]{1,20})\}", re.DOTALL)
_FLAGS = re.compile(r"\(\?[A-Za-z-]+[:)]")


class BadPattern(ValueError):
    """A pattern that cannot be taken; the text says why."""


def matches(pattern: str, text: str) -> bool:
    """Tell whether a pattern describes the whole of a text of at most `MAX_MATCHED` characters; raises BadPattern."""
    try:
        _read(pattern).validate_python(text)
    except ValidationError:
        return False
    return True


def check_pattern(pattern: str) -> None:
    """Raise BadPattern unless the pattern can be used."""
    _read(pattern)


def written_out(pattern: str) -> int:
    """Return an upper bound of the length of a pattern, in signs and classes, with its repetitions written out."""
    single, nested = len(pattern), 1
    for before, numbers in _REPETITION.findall(pattern):
        most = max((int(number) for number in re.findall("[0-9]+", numbers)), default=1)
        if before in (")", "}"):
            nested *= max(most, 1)
        else:
            single += most
    return single * nested


@lru_cache(maxsize=64)
def _read(pattern: str) -> SchemaValidator:
    if _FLAGS.search(pattern):
        raise BadPattern("flags such as (?i) are not taken; write both cases, as in [A-Za-z]")
    if re.search(r"\\[pP]", pattern):
        raise BadPattern(r"classes such as \p{L} are not taken; write the letters, as in [a-zà-ÿ]")
    _validator(pattern)  # alone first: `a)|(b` would be right within other parentheses
    return _validator(rf"\A(?:{pattern})\z")


def _validator(pattern: str) -> SchemaValidator:
    ascii_only = _ESCAPE.sub(lambda found: _ASCII.get(found[1], found[0]), pattern)
    try:
        return SchemaValidator({"type": "str", "pattern": ascii_only, "regex_engine": "rust-regex"})
    except SchemaError as error:
        told = re.search(r"^error: (.+)$", str(error), re.MULTILINE)
        raise BadPattern(told[1] if told else "it is too large") from None


_PARAM_NAME = NameRule(
    re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}"),
    "a parameter's name has 1 to 64 letters, digits and _, and begins with no digit",
)
PARAMS: Path = ("params",)
ParamType = Literal["string", "integer", "number", "boolean", "list", "object", "file", "url", "secret"]
_SORTS: dict[ParamType, tuple[type, ...]] = {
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
TEXTS: frozenset[ParamType | None] = frozenset({"string", "file", "url", "secret"})
"""The types whose values are text."""
_NUMBERS = ("integer", "number")
_TYPE_WORDS = {
    "boolean": "true or false", "string": "text", "integer": "a whole number", "number": "a number",
    "list": "a list", "object": "a mapping", "file": "the path of a file", "url": "a URL",
    "secret": "a secret, as secret://NAME",
}  # fmt: skip
_SHOWN_CHOICES = 10
_LONGEST_PATH = 4096
_NOT_PLAIN = re.compile(r"[\x00-\x20\x7f]")
_PORTS = range(1, 65_536)


def _bound(value: Json) -> Json:
    if not _is(value, (int, float)) or not math.isfinite(value):
        raise ValueError(f"expected a number, got {show(value)}")
    return value


Bound = Annotated[int | float, PlainValidator(_bound)]
"""A number as it was written: 3 stays 3 in a sentence."""


class Param(Written):
    """A parameter. Without a default and without `required: false`, each run must give it."""

    type: ParamType | None = None
    default: Json = None
    required: bool = Field(default=False, strict=True)
    description: str = ""
    choices: tuple[Json, ...] | None = Field(default=None, min_length=1, max_length=1_000)
    min: Bound | None = None
    max: Bound | None = None
    pattern: str | None = Field(default=None, min_length=1, max_length=MAX_WRITTEN_OUT)


def read_params(written: Mapping[str, Json], problems: list[Problem], place: Path = PARAMS) -> dict[str, Param]:
    """Read the parameters of a workflow, or other values that keep the same rules; `place`: where they stand."""
    patterns = [spec.get("pattern") for spec in written.values() if isinstance(spec, dict)]
    if sum(written_out(pattern) for pattern in patterns if isinstance(pattern, str)) > MAX_WRITTEN_OUT:
        says = f"the patterns are too long together: {MAX_WRITTEN_OUT:,} signs, with their repetitions written out"
        problems.append(Problem(place, f"{says}; write + or * instead of large numbers"))
        return {name: Param() for name in written}
    return {name: _read_param(name, spec, problems, place) for name, spec in written.items()}


def fill_params(
    specs: Mapping[str, Param], given: Mapping[str, Json], place: Path = PARAMS, word: str = "parameter"
) -> dict[str, Json]:
    """Return values with the defaults of the others; raises InvalidWorkflow with all their problems.

    `place` and `word`: what the sentences say of them.
    """
    filled: dict[str, Json] = {}
    problems = [
        Problem(
            (*place, str(name)),
            "the workflow has no such parameter" if place is PARAMS else f"there is no such {word}",
            str(name),
            specs,
        )
        for name in [name for name in given if name not in specs][:ENOUGH]
    ]
    for name, spec in specs.items():
        if name in given:
            problems.extend(not_json(given[name], (*place, name)))
            problems.extend(param_problems(spec, given[name], (*place, name)))
            filled[name] = given[name]
        elif spec.required:
            problems.append(Problem((*place, name), f"this {word} is required, and none was given"))
        else:
            filled[name] = spec.default
    if problems:
        raise InvalidWorkflow(sentences(problems))
    return filled


def _read_param(name: str, spec: Json, problems: list[Problem], place: Path) -> Param:
    """Read a parameter: a mapping describes it, any other value is its default and fixes its type."""
    path: Path = (*place, name)
    check_name(name, _PARAM_NAME, path, problems)
    if not isinstance(spec, dict):
        return Param(type=_type_of(spec), default=spec)
    param = check_fields(Param, spec, path, problems)
    if param is None:
        return Param()
    param = param.model_copy(update={"type": param.type or _type_by_rules(param)})
    if faults := list(_contradictions(param, path)):
        problems.extend(faults)
        return param
    for n, choice in enumerate(param.choices or ()):
        problems.extend(param_problems(param.model_copy(update={"choices": None}), choice, (*path, "choices", n)))
    if "default" in spec:
        if param.required:
            problems.append(Problem(path, "required: true and a default contradict each other; keep one"))
        if spec["default"] is not None:
            problems.extend(param_problems(param, spec["default"], (*path, "default")))
        return param
    return param if "required" in spec else param.model_copy(update={"required": True})


def _type_by_rules(param: Param) -> ParamType | None:
    if param.pattern is not None:
        return "string"
    return None if param.min is param.max is None else "number"


def _contradictions(param: Param, path: Path) -> list[Problem]:
    """Return the rules of a parameter that cannot be kept."""
    found: list[Problem] = []
    if param.type not in _NUMBERS:
        found += [
            Problem((*path, name), f"{name} is for numbers, and this parameter is {_word(param)}")
            for name in ("min", "max")
            if getattr(param, name) is not None
        ]
    if not found and param.min is not None and param.max is not None and param.min > param.max:
        found.append(Problem(path, f"min ({param.min}) is larger than max ({param.max}), so no value would do"))
    if param.pattern is not None and param.type not in TEXTS:
        found.append(Problem((*path, "pattern"), f"pattern is for text, and this parameter is {_word(param)}"))
    elif param.pattern is not None:
        try:
            check_pattern(param.pattern)
        except BadPattern as error:
            found.append(Problem((*path, "pattern"), f"cannot be used: {error}"))
    return found


def _word(param: Param) -> str:
    return _TYPE_WORDS[param.type] if param.type else "of any type"


def _type_of(value: Json) -> ParamType | None:
    for name, sort in _SORTS.items():
        if _is(value, sort):
            return name
    return None


def _is(value: Json, sort: tuple[type, ...]) -> bool:
    return isinstance(value, sort) and (bool in sort or not isinstance(value, bool))


def param_problems(spec: Param, value: Json, path: Path) -> list[Problem]:
    """Return how a value breaks the rules of its parameter; null is taken if the parameter is not required."""
    if value is None and not spec.required:
        return []
    if spec.type is not None and not _is(value, _SORTS[spec.type]):
        got = "" if spec.type == "secret" else f", got {show(value)}"
        return [Problem(path, f"expected {_TYPE_WORDS[spec.type]}{got}")]
    if says := _broken_rule(spec, value):
        return [Problem(path, says)]
    return [] if spec.choices is None else _not_among(spec.choices, value, path)


def _broken_rule(spec: Param, value: Json) -> str | None:
    """Return the first rule that a value of the right type breaks."""
    if spec.type in _FORMS and (says := _FORMS[spec.type](value)):
        return says
    if spec.min is not None and value < spec.min:
        return f"must be at least {spec.min}, not {printable(value)}"
    if spec.max is not None and value > spec.max:
        return f"must be at most {spec.max}, not {printable(value)}"
    return None if spec.pattern is None else _unmatched(spec.pattern, value)


def _unmatched(pattern: str, value: str) -> str | None:
    if len(value) > MAX_MATCHED:
        return f"has {len(value):,} characters; a text with a pattern has {MAX_MATCHED:,} at most"
    return None if matches(pattern, value) else f"{show(value)} does not match the pattern {printable(pattern)}"


def _not_among(choices: tuple[Json, ...], value: Json, path: Path) -> list[Problem]:
    written = compact(value)  # tells 1 from true, and 1 from "1"
    if any(compact(choice) == written for choice in choices):
        return []
    some = ", ".join(
        printable(choice if isinstance(choice, str) else compact(choice)) for choice in islice(choices, _SHOWN_CHOICES)
    )
    more = f" and {len(choices) - _SHOWN_CHOICES} more" if len(choices) > _SHOWN_CHOICES else ""
    return [Problem(path, f"expected one of {some}{more}, got {show(value)}", value, choices)]


# ── the forms of files, URLs and secrets ────────────────────────────────────────────────────────────────────────


def _file_fault(value: str) -> str | None:
    path = PurePosixPath(value)
    if path.is_absolute() and ".." not in path.parts and value.isprintable() and not value.endswith(("/", "/.")):
        return None if len(value) <= _LONGEST_PATH else f"a path has {_LONGEST_PATH:,} characters at most"
    return f"expected the whole path of a file on the workers, such as /data/rain.csv, got {show(value)}"


def _url_fault(value: str) -> str | None:
    """Check what the worker's transfer checks first; the addresses of the host are known there alone."""
    try:
        url = urlsplit(value)
        if url.username is not None or url.password is not None:
            return "a URL with a user or password is not taken: parameters are stored and shown"
        right = url.scheme in ("http", "https") and url.hostname and (url.port is None or url.port in _PORTS)
    except ValueError:
        right = False
    if right and not _NOT_PLAIN.search(value):
        return None
    got = "" if "@" in value else f", got {show(value)}"  # before that sign may be a password
    return f"expected a URL, as https://host/path{got}"


def _secret_fault(value: str) -> str | None:
    """Never repeat the value: somebody may have written the secret itself."""
    if is_reference(value):
        return None
    return "expected the name of a secret, as secret://NAME: its value stays in a file of the workers"


_FORMS: dict[ParamType | None, Callable[[str], str | None]] = {
    "file": _file_fault,
    "url": _url_fault,
    "secret": _secret_fault,
}


def with_values(
    params: dict[str, Param], values: Mapping[str, Mapping[str, Json]], chosen: str | None, problems: list[Problem]
) -> dict[str, Param]:
    """Return the parameters with the chosen values. All are checked: a mistake for prod shows on a laptop."""
    for env, given in values.items():
        for name, value in given.items():
            if name in params:
                problems.extend(param_problems(params[name], value, ("values", env, name)))
            else:
                problems.append(Problem(("values", env, name), "the workflow has no such parameter", name, params))
    if chosen is None:
        return params
    if chosen not in values:
        problems.append(Problem(("values",), f"the workflow has no values for '{printable(chosen)}'", chosen, values))
        return params
    return params | {
        name: params[name].model_copy(update={"default": value, "required": False})
        for name, value in values[chosen].items()
        if name in params
    }
