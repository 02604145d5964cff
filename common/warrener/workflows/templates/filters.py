"""Template filters (`{{ value | filter }}`), and the limit on the size of their output."""

from __future__ import annotations

import io
import json
import math
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from warrener.core.cpu_limit import get_cpu_limit_error
from warrener.formats.timezones import get_timezone
from warrener.formats.validation_messages import describe_value, format_name
from warrener.workflows.templates import time_filters
from warrener.workflows.templates.number_formats import format_numbers, read_number

if TYPE_CHECKING:
    from warrener.formats.json_utils import Json

MAX_RENDERED_CHARS = 1024 * 1024
"""The maximum number of characters that the templates of one task spec may produce, including intermediate values."""
MAX_VALUE_DEPTH = 64
_VALUES_PER_POLL = 1_000
_MAX_NUMBER_LENGTH = 40
_MAX_ROUND_DIGITS = 15
MAX_RANGE_LENGTH = 1_000_000
RANGE_FILTER = "range()"
"""The compiler turns a call of `range` into a filter with this name, which no template can spell."""

_DATE_FORMAT_PATTERN = re.compile(r"(?:%[YmdeHIMSfjyUWVGuwabABpZz%]|[^%])*")
_MAX_DATE_FORMAT_LENGTH = 500


class TemplateError(ValueError):
    """A template is invalid or cannot be rendered. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class FilePattern:
    """An input or output of a job in which the workflow's author wrote a `*`.

    It is not a string, so that no operation can turn it into a path with a literal `*` unnoticed.
    """

    parts: tuple[str, ...]
    """The text before, between and after the wildcards. A `*` inside a part comes from data, and is not a wildcard."""
    is_input: bool

    @property
    def text(self) -> str:
        return "*".join(self.parts)

    def build_error(self) -> TemplateError:
        """Return the error for a use of the pattern at a place where it cannot become the matching files."""
        if not self.is_input:
            return TemplateError(
                f"the output '{format_name(self.text)}' is a pattern for files that do not exist yet; "
                "write the path that the command needs, or apply a filter such as dirname"
            )
        return TemplateError(
            f"the input '{format_name(self.text)}' is a pattern, which becomes the matching files only as a separate "
            "argument in shell; write for example shell: cat {{ inputs }}, or loop with: for file in {{ inputs }}"
        )


class FileList(list["str | FilePattern"]):
    """The inputs or outputs of a job in templates: a list of paths, whose entries may also have names."""

    def __init__(self, files: Iterable[str | FilePattern], names: Mapping[str, Json] | None = None) -> None:
        super().__init__(files)
        self.names = names or {}


def reject_file_patterns(value: Json) -> None:
    """Raise `TemplateError` if a value is a `FilePattern`, or a list of files that contains one."""
    for item in value if isinstance(value, FileList) else [value]:
        if isinstance(item, FilePattern):
            raise item.build_error()


def check_cpu_limit(*, is_exact: bool = False) -> None:
    """Raise `TemplateError` if the caller is running inside a `CpuTimeLimit` that has been exceeded."""
    if (error := get_cpu_limit_error(is_exact=is_exact)) is not None:
        raise TemplateError(error)


def walk_values(*values: Json) -> None:
    """Visit all nested items of JSON values, and raise `TemplateError` at the CPU limit.

    Call this before an operation that visits them too, but cannot be interrupted. A short template can build a list
    that refers to a large value thousands of times.
    """
    pending = list(values)
    visited = 0
    while pending:
        visited += 1
        if not visited % _VALUES_PER_POLL:
            check_cpu_limit()
        item = pending.pop()
        if isinstance(item, (list, tuple)):
            pending.extend(item)
        elif isinstance(item, Mapping):
            pending.extend(item.values())


class TemplateOutputBudget:
    """Limits how many characters the templates of one task spec may produce."""

    def __init__(self, characters: int = MAX_RENDERED_CHARS) -> None:
        self._max_chars = characters
        self._remaining_chars = characters

    def consume(self, characters: int) -> None:
        """Deduct a number of output characters from the remaining budget. Raise `TemplateError` if it is exceeded."""
        self._remaining_chars -= characters
        if self._remaining_chars < 0:
            raise TemplateError(f"the templates of one task may produce at most {self._max_chars} characters in total")

    def consume_text(self, text: str) -> str:
        check_cpu_limit()  # The filters that loop over a list call this for each item.
        self.consume(len(text))
        return text


def charge_value_size(value: Json, budget: TemplateOutputBudget) -> None:
    """Deduct the size of a value from the output budget. Raise `TemplateError` if it is not JSON or is too deep."""
    pending = [(value, 0)]
    visited = 0
    while pending:
        visited = visited + 1
        if not visited % _VALUES_PER_POLL:
            check_cpu_limit()
        item, depth = pending.pop()
        if depth > MAX_VALUE_DEPTH:
            raise TemplateError(f"a value is nested more than {MAX_VALUE_DEPTH} levels deep")
        if isinstance(item, str):
            budget.consume(len(item) + 1)
        elif isinstance(item, Mapping):
            budget.consume(sum(len(str(key)) + 1 for key in item) + 1)
            pending.extend((inner, depth + 1) for inner in item.values())
        elif isinstance(item, (list, tuple)):
            budget.consume(len(item) + 1)
            pending.extend((inner, depth + 1) for inner in item)
        elif isinstance(item, float) and not math.isfinite(item):
            raise TemplateError("a number is infinite or NaN")
        elif isinstance(item, int):
            budget.consume(item.bit_length() // 3 + 1)
        elif item is not None and not isinstance(item, float):
            reject_file_patterns(item)
            raise TemplateError(f"a {type(item).__name__} is not a JSON value")


def to_text(value: Json, budget: TemplateOutputBudget) -> str:
    """Convert a value for use inside a string.

    Strings are unchanged, the files of a job are separated by spaces, null is an error, and the rest become JSON.
    """
    if isinstance(value, str):
        return value
    if type(value) is int:
        return budget.consume_text(str(value))
    if isinstance(value, FileList):
        paths = [to_text(path, budget) for path in value]
        if len(paths) > 1 and (ambiguous := next((path for path in paths if len(path.split()) != 1), None)):
            raise TemplateError(
                f"the file name '{format_name(ambiguous)}' contains a space, so the names cannot be separated by "
                "spaces; make the template a separate argument, or choose a separator with | join(',')"
            )
        return budget.consume_text(" ".join(paths))
    if value is None:
        raise TemplateError("null cannot be inserted into text; provide a default: {{ … | default('x') }}")
    return _filter_tojson(budget, value)


def _filter_tojson(budget: TemplateOutputBudget, value: Json) -> str:
    charge_value_size(value, budget)
    return budget.consume_text(json.dumps(value, ensure_ascii=False))


def _filter_join(budget: TemplateOutputBudget, value: Json, separator: Json = "") -> str:
    separator_text = to_text(separator, budget)
    items = [to_text(item, budget) for item in _require_list(value, "join")]
    budget.consume(sum(map(len, items)) + len(separator_text) * len(items))
    return separator_text.join(items)


def _filter_prefix(budget: TemplateOutputBudget, value: Json, option: Json) -> FileList:
    flag = _require_string(option, "prefix")
    words = FileList(())
    for item in value if isinstance(value, (list, tuple)) else [value]:
        text = to_text(item, budget)
        words.extend(map(budget.consume_text, [flag + text] if flag.endswith("=") else [flag, text]))
    return words


class _InterruptibleText(io.StringIO):
    """The input of a lexer, which reads one character at a time and is slow on long words."""

    def read(self, size: int | None = -1, /) -> str:
        check_cpu_limit()
        return super().read(size)


def _filter_split(budget: TemplateOutputBudget, value: Json) -> list[str]:
    text = budget.consume_text(_require_string(value, "split"))
    lexer = shlex.shlex(_InterruptibleText(text), posix=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        return list(lexer)
    except TemplateError:
        raise
    except ValueError as error:
        raise TemplateError(f"the filter 'split' cannot split {describe_value(text)}: {str(error).lower()}") from None


def _filter_replace(budget: TemplateOutputBudget, value: Json, old: Json, new: Json) -> str:
    text = _require_string(value, "replace")
    old_text = _require_string(old, "replace")
    new_text = _require_string(new, "replace")
    budget.consume(len(text) + len(new_text) * text.count(old_text))
    return text.replace(old_text, new_text)


def _format_date(budget: TemplateOutputBudget, value: Json, format_spec: Json = "%Y-%m-%d", zone: Json = None) -> str:
    pattern = validate_date_format(format_spec)
    if value is None:
        hint = "run.logical_time is null unless a schedule, or `warrener workflows trigger`, has started the run"
        raise TemplateError(f"{_build_type_error('date', 'a date such as 2026-11-21', value)}; {hint}")
    try:
        timestamp = datetime.fromisoformat(_require_string(value, "date"))
    except ValueError:
        raise _build_type_error("date", "a date such as 2026-11-21", value) from None
    if zone is not None:
        try:
            timezone = get_timezone(_require_string(zone, "date"))
            timestamp = timestamp.astimezone(timezone) if timestamp.tzinfo else timestamp.replace(tzinfo=timezone)
        except (ValueError, OverflowError) as problem:
            raise TemplateError(f"the filter 'date': {problem}") from problem
    elif isinstance(value, time_filters.ZonedTime):
        timestamp = timestamp.astimezone(value.zone)  # %Z needs the time zone, not just the offset.
    return budget.consume_text(timestamp.strftime(pattern))


def _filter_date(budget: TemplateOutputBudget, value: Json, *format_spec: Json) -> Json:
    if not isinstance(value, (list, tuple)):
        return _format_date(budget, value, *format_spec)
    return [_format_date(budget, item, *format_spec) for item in value]


def _filter_shift(budget: TemplateOutputBudget, *arguments: Json) -> Json:
    try:
        found = time_filters.shift(*arguments)
    except ValueError as problem:
        raise TemplateError(f"the filter 'shift': {problem}") from problem
    charge_value_size(found, budget)
    return found


def validate_date_format(format_spec: Json) -> str:
    """Return the format if the `date` filter supports it, and otherwise raise `TemplateError`."""
    pattern = _require_string(format_spec, "date")
    if len(pattern) > _MAX_DATE_FORMAT_LENGTH:
        raise TemplateError(f"the format of 'date' can have at most {_MAX_DATE_FORMAT_LENGTH} characters")
    if not _DATE_FORMAT_PATTERN.fullmatch(pattern):
        raise TemplateError(
            f"'date' does not support the format {pattern!r}; "
            "it supports %Y %m %d %e %H %I %M %S %f %j %y %a %A %b %B %p %u %w %U %W %V %G %z %Z and %%"
        )
    return pattern


def _require_string(value: Json, name: str) -> str:
    if isinstance(value, FileList) and len(value) == 1:
        value = value[0]
    if not isinstance(value, str):
        raise TemplateError(f"the filter '{name}' needs text")
    return value


def _require_list(value: Json, name: str) -> Sequence[Json]:
    if not isinstance(value, (list, tuple)):
        raise TemplateError(f"the filter '{name}' needs a list")
    return value


def _get_list_end(value: Json, name: str, index: int) -> Json:
    items = _require_list(value, name)
    if not items:
        raise TemplateError(f"the filter '{name}' got an empty list")
    return items[index]


def _convert_number(number: type[int | float], expected: str, value: Json) -> int | float:
    if isinstance(value, str) and len(value) > _MAX_NUMBER_LENGTH:
        raise TemplateError("the text is too long for a number")
    try:
        return number(value)
    except (TypeError, ValueError):
        raise _build_type_error(number.__name__, expected, value) from None


def _filter_abs(value: Json) -> Json:
    value = read_number(value)
    if not isinstance(value, (int, float)):
        raise _build_type_error("abs", "a number", value)
    return abs(value)


def _select_number(select: Callable[[Sequence[float]], float], value: Json) -> float:
    numbers = [*map(read_number, value)] if isinstance(value, (list, tuple)) else []
    if not numbers or not all(type(item) in (int, float) for item in numbers):
        raise TemplateError(f"{select.__name__} needs a list of numbers, as in [a, b] | {select.__name__}")
    return select(numbers)


def _filter_length(value: Json) -> int:
    if not isinstance(value, (str, list, tuple, Mapping)):
        raise _build_type_error("length", "text, a list or an object", value)
    return len(value)


def _filter_list(budget: TemplateOutputBudget, value: Json) -> Json:
    if not isinstance(value, (list, tuple, Mapping)):
        raise _build_type_error("list", "a list or an object", value)
    budget.consume(len(value))
    return [*value] if isinstance(value, Mapping) else value


def _build_type_error(name: str, expected: str, value: Json) -> TemplateError:
    return TemplateError(f"the filter '{name}' needs {expected}, not {describe_value(value)}")


def _filter_round(value: Json, digits: Json = 0) -> Json:
    value = read_number(value)
    if not isinstance(value, (int, float)) or not isinstance(digits, int) or not 0 <= digits <= _MAX_ROUND_DIGITS:
        raise TemplateError("the filter 'round' needs a number, and 0 to 15 digits")
    return round(value, digits) if digits else round(value)


def apply_format(budget: TemplateOutputBudget, pattern: str, values: Sequence[Json]) -> str:
    """Return the value of `pattern % values`."""
    try:
        return budget.consume_text(format_numbers(pattern, values, lambda value: to_text(value, budget)))
    except ValueError as error:
        raise TemplateError(str(error)) from error


def _filter_format(budget: TemplateOutputBudget, value: Json, *arguments: Json) -> str:
    """Accept Jinja's order, `'%03d' | format(seed)`, and also `seed | format('%03d')` or `seed | format('03d')`."""
    match arguments:
        case _ if isinstance(value, str) and "%" in value:
            return apply_format(budget, value, arguments)
        case [str(pattern)]:
            return apply_format(budget, pattern if "%" in pattern else f"%{pattern}", [value])
    raise TemplateError("the filter 'format' needs a format, as in '%03d' | format(seed)")


def _filter_range(budget: TemplateOutputBudget, bounds: Sequence[Json]) -> list[int]:
    bounds = [*map(read_number, bounds)]
    for bound in bounds:
        if isinstance(bound, bool) or not isinstance(bound, int):
            advice = "list the values, or divide them, as in {{ step / 10 }}"
            raise TemplateError(f"range needs whole numbers, not {describe_value(bound)}; {advice}")
    numbers = range(*bounds)
    if numbers[MAX_RANGE_LENGTH:]:
        raise TemplateError(f"a range can have at most {MAX_RANGE_LENGTH:,} numbers")
    budget.consume(len(numbers) * len(str(numbers.stop)))
    return [*numbers]


def _get_basename(path: str) -> str:
    return path.rstrip("/").rpartition("/")[2]


def _get_dirname(path: str) -> str:
    return path.rstrip("/").rpartition("/")[0].rstrip("/") or ("/" if path.startswith("/") else ".")


def _get_suffix(path: str) -> str:
    stem, _, extension = _get_basename(path).rpartition(".")
    return f".{extension}" if stem and extension else ""


def _get_stem(path: str) -> str:
    return _get_basename(path).removesuffix(_get_suffix(path))


def _build_path_filter(name: str, compute: Callable[[str], str]) -> TemplateFilter:
    """Return a filter that takes a part of a path, or of each path in a list."""

    def apply(budget: TemplateOutputBudget, path: Json) -> str:
        if not isinstance(path, FilePattern):
            return budget.consume_text(compute(_require_string(path, name)))
        part = compute(path.text)
        if "*" in part:
            raise path.build_error()
        return budget.consume_text(part)

    def apply_to_all(budget: TemplateOutputBudget, value: Json) -> Json:
        if not isinstance(value, (list, tuple)):
            return apply(budget, value)
        parts = [apply(budget, path) for path in value]
        return FileList(parts) if isinstance(value, FileList) else parts

    return TemplateFilter(name, range(1), apply_to_all, accepts_patterns=True)


@dataclass(frozen=True, slots=True)
class TemplateFilter:
    """A template filter: its usage text, the allowed numbers of arguments, and its implementation."""

    usage: str
    arguments: range
    compute: Callable[..., Json]
    accepts_patterns: bool = False
    """Whether the value can be a `FilePattern`."""


FILTERS: dict[str, TemplateFilter] = {
    "default": TemplateFilter("default(value)", range(1, 2), lambda _, v, d: d if v is None else v),
    "tojson": TemplateFilter("tojson", range(1), _filter_tojson),
    "string": TemplateFilter("string", range(1), lambda b, v: to_text(v, b)),
    "int": TemplateFilter("int", range(1), lambda _, v: _convert_number(int, "a whole number", v)),
    "float": TemplateFilter("float", range(1), lambda _, v: _convert_number(float, "a number", v)),
    "round": TemplateFilter("round or round(digits)", range(2), lambda _, v, *a: _filter_round(v, *a)),
    "format": TemplateFilter("'%03d' | format(number)", range(1, 21), _filter_format),
    RANGE_FILTER: TemplateFilter("range(stop) or range(start, stop, step)", range(1), _filter_range),
    "abs": TemplateFilter("abs", range(1), lambda _, v: _filter_abs(v)),
    "min": TemplateFilter("min, as in [a, b] | min", range(1), lambda _, v: _select_number(min, v)),
    "max": TemplateFilter("max, as in [a, b] | max", range(1), lambda _, v: _select_number(max, v)),
    "length": TemplateFilter("length", range(1), lambda _, v: _filter_length(v)),
    "list": TemplateFilter("list, which gives the keys of an object", range(1), _filter_list),
    "first": TemplateFilter("first", range(1), lambda _, v: _get_list_end(v, "first", 0)),
    "last": TemplateFilter("last", range(1), lambda _, v: _get_list_end(v, "last", -1)),
    "join": TemplateFilter("join or join(', ')", range(2), _filter_join),
    "prefix": TemplateFilter("prefix('-I') or prefix('--in=')", range(1, 2), _filter_prefix),
    "split": TemplateFilter("split, which splits text into words as a shell does", range(1), _filter_split),
    "quote": TemplateFilter("quote", range(1), lambda b, v: FileList([to_text(v, b)])),
    "lower": TemplateFilter("lower", range(1), lambda b, v: b.consume_text(_require_string(v, "lower").lower())),
    "upper": TemplateFilter("upper", range(1), lambda b, v: b.consume_text(_require_string(v, "upper").upper())),
    "trim": TemplateFilter("trim", range(1), lambda b, v: b.consume_text(_require_string(v, "trim").strip())),
    "replace": TemplateFilter("replace(old, new)", range(2, 3), _filter_replace),
    "basename": _build_path_filter("basename", _get_basename),
    "dirname": _build_path_filter("dirname", _get_dirname),
    "stem": _build_path_filter("stem", _get_stem),
    "suffix": _build_path_filter("suffix", _get_suffix),
    "date": TemplateFilter("date, date('%Y-%m-%d') or date('%Y-%m-%d', zone)", range(3), _filter_date),
    "shift": TemplateFilter("shift(-1, 'days') or shift(-1, 'days', zone)", range(2, 4), _filter_shift),
}
"""All template filters, by name."""
