"""The filters of templates (`{{ value | filter }}`), and the bound on their results."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from warrener.core.cpu_limit import cpu_limit_error
from warrener.core.timezones import zone_of
from warrener.core.validation import show
from warrener.workflow.templates import time_filters

if TYPE_CHECKING:
    from warrener.core.json_utils import Json

MAX_RENDERED = 1024 * 1024
"""How many characters all templates of one section may produce together, intermediate values included."""
MAX_SOUGHT = 32 * 1024 * 1024
"""How many characters and items all templates of a run may look through together: by comparisons, `in`, filters."""
AN_ITEM = 50
"""The cost of an item, in characters that are looked through in the same time."""
A_STEP = 300
"""The cost of computing a node of an expression, or of weighing a value. It counts as done, and uses up no bound."""
MAX_VALUE_DEPTH = 64
_VALUES_PER_POLL = 1_000
_LONGEST_NUMBER = 40
_MOST_DIGITS = 15

_DATE_FORMAT = re.compile(r"(?:%[YmdeHIMSfjyUWVGuwabABpZz%]|[^%])*")
_LONGEST_DATE_FORMAT = 500
_A_TIME = 2_000
"""The cost of computing a time, in characters."""


class TemplateProblem(ValueError):
    """A template cannot be accepted, or cannot be rendered; the message has the reason."""


def check_cpu_limit() -> None:
    """Raise TemplateProblem if the caller runs inside a `CpuLimit` that is exceeded."""
    if (error := cpu_limit_error()) is not None:
        raise TemplateProblem(error)


class Effort:
    """The bound on what templates may look through, in characters and items; shared by all sections of a run.

    `done` counts the whole cost of planning the run, in characters.
    """

    def __init__(self, most: int = MAX_SOUGHT) -> None:
        self._left = most
        self.done = 0

    def take(self, size: int) -> None:
        """Use up some; raises TemplateProblem if none is left."""
        self.done += size
        self._left -= size
        if self._left < 0:
            raise TemplateProblem(
                f"the templates of a run may look through {MAX_SOUGHT:,} characters; look at less, or less often"
            )

    @property
    def is_spent(self) -> bool:
        """Whether `take` has raised. Every further template would fail with the same message."""
        return self._left < 0

    def count(self, cost: int) -> None:
        """Count the cost of work that has a bound of its own."""
        self.done += cost

    def look(self, *values: Json) -> None:
        """Use up the cost of looking at some whole values."""
        left, visited = list(values), 0
        while left:
            if not (visited := visited + 1) % _VALUES_PER_POLL:
                check_cpu_limit()
            item = left.pop()
            self.done += A_STEP
            if isinstance(item, str):
                self.take(len(item))
            elif isinstance(item, (list, tuple)):
                self.take(AN_ITEM * len(item))
                left.extend(item)
            elif isinstance(item, Mapping):
                self.take(2 * AN_ITEM * len(item))
                left.extend(item)
                left.extend(item.values())


class Budget:
    """The bound on what the templates of one section may produce, in characters, and look through."""

    def __init__(self, work: Effort, characters: int = MAX_RENDERED) -> None:
        """`work` is required, so that no caller evaluates templates outside the budget of its whole input."""
        self._left = characters
        self.work = work

    def take(self, characters: int) -> None:
        """Use up some; raises TemplateProblem if none is left."""
        self._left -= characters
        if self._left < 0:
            raise TemplateProblem(f"templates of one task may produce at most {MAX_RENDERED} characters together")

    def spend(self, text: str) -> str:
        self.take(len(text))
        return text


def weigh(value: Json, budget: Budget) -> None:
    """Take the weight of a JSON value from the budget; refuse values that are no JSON or too deep."""
    left, visited = [(value, 0)], 0
    while left:
        if not (visited := visited + 1) % _VALUES_PER_POLL:
            check_cpu_limit()
        item, depth = left.pop()
        budget.work.done += A_STEP
        if depth > MAX_VALUE_DEPTH:
            raise TemplateProblem(f"a value is nested deeper than {MAX_VALUE_DEPTH}")
        if isinstance(item, str):
            budget.take(len(item) + 1)
        elif isinstance(item, Mapping):
            budget.take(sum(len(str(key)) + 1 for key in item) + 1)
            left.extend((inner, depth + 1) for inner in item.values())
        elif isinstance(item, (list, tuple)):
            budget.take(len(item) + 1)
            left.extend((inner, depth + 1) for inner in item)
        elif isinstance(item, float) and not math.isfinite(item):
            raise TemplateProblem("a number is infinite or not a number")
        elif isinstance(item, int):
            budget.take(item.bit_length() // 3 + 1)
        elif item is not None and not isinstance(item, float):
            raise TemplateProblem(f"a {type(item).__name__} is no JSON value")


def as_text(value: Json, budget: Budget) -> str:
    """Write a value inside a text: numbers and true/false as in JSON, lists and objects as JSON."""
    if isinstance(value, str):
        return value
    if value is None:
        raise TemplateProblem("null cannot stand inside a text; say what to use instead: {{ … | default('x') }}")
    return _tojson(budget, value)


def _tojson(budget: Budget, value: Json) -> str:
    weigh(value, budget)
    return budget.spend(json.dumps(value, ensure_ascii=False))


def _join(budget: Budget, value: Json, separator: Json = "") -> str:
    between = as_text(separator, budget)
    items = [as_text(item, budget) for item in _listed(value, "join")]
    budget.work.done += AN_ITEM * len(items)
    budget.take(sum(map(len, items)) + len(between) * len(items))
    return between.join(items)


def _replace(budget: Budget, value: Json, old: Json, new: Json) -> str:
    text, what, instead = _worded(value, "replace"), _worded(old, "replace"), _worded(new, "replace")
    budget.take(len(text) + len(instead) * text.count(what))
    return text.replace(what, instead)


def _date(budget: Budget, value: Json, form: Json = "%Y-%m-%d", zone: Json = None) -> str:
    pattern = date_format(form)
    if value is None:
        how = "run.logical_time is null unless a schedule, or `warrener schedules trigger`, has started the run"
        raise TemplateProblem(f"{_unfit('date', 'a date such as 2026-11-21', value)}; {how}")
    try:
        moment = datetime.fromisoformat(_worded(value, "date"))
    except ValueError:
        raise _unfit("date", "a date such as 2026-11-21", value) from None
    if zone is not None:
        try:
            wanted = zone_of(_worded(zone, "date"))
            moment = moment.astimezone(wanted) if moment.tzinfo else moment.replace(tzinfo=wanted)
        except (ValueError, OverflowError) as problem:
            raise TemplateProblem(f"the filter 'date': {problem}") from problem
    elif isinstance(value, time_filters.ZonedTime):
        moment = moment.astimezone(value.zone)  # for %Z
    return budget.spend(moment.strftime(pattern))


def _dates(budget: Budget, value: Json, *form: Json) -> Json:
    if not isinstance(value, (list, tuple)):
        return _date(budget, value, *form)
    budget.work.take(_A_TIME * len(value))
    return [_date(budget, one, *form) for one in value]


def _of_times(compute: Callable[..., Json]) -> Callable[..., Json]:
    def counted(budget: Budget, *arguments: Json) -> Json:
        try:
            found = compute(*arguments)
        except ValueError as problem:
            raise TemplateProblem(f"the filter '{compute.__name__}': {problem}") from problem
        budget.work.take(_A_TIME * (1 + len(found) if isinstance(found, list) else 1))
        weigh(found, budget)
        return found

    return counted


def date_format(form: Json) -> str:
    """Return a format that `date` takes; raises TemplateProblem."""
    pattern = _worded(form, "date")
    if len(pattern) > _LONGEST_DATE_FORMAT:
        raise TemplateProblem(f"the format of 'date' has at most {_LONGEST_DATE_FORMAT} characters")
    if not _DATE_FORMAT.fullmatch(pattern):
        raise TemplateProblem(
            f"'date' cannot write {pattern!r}; it knows %Y %m %d %e %H %I %M %S %f %j %y %a %A %b %B %p"
            " %u %w %U %W %V %G %z %Z and %%"
        )
    return pattern


def _worded(value: Json, name: str) -> str:
    if not isinstance(value, str):
        raise TemplateProblem(f"the filter '{name}' needs text")
    return value


def _listed(value: Json, name: str) -> Sequence[Json]:
    if not isinstance(value, (list, tuple)):
        raise TemplateProblem(f"the filter '{name}' needs a list")
    return value


def _end(value: Json, name: str, place: int) -> Json:
    items = _listed(value, name)
    if not items:
        raise TemplateProblem(f"the filter '{name}' met an empty list")
    return items[place]


def _read(number: type[int | float], wanted: str, value: Json) -> int | float:
    if isinstance(value, str) and len(value) > _LONGEST_NUMBER:
        raise TemplateProblem("the text is too long for a number")
    try:
        return number(value)
    except (TypeError, ValueError):
        raise _unfit(number.__name__, wanted, value) from None


def _abs(value: Json) -> Json:
    if not isinstance(value, (int, float)):
        raise _unfit("abs", "a number", value)
    return abs(value)


def _length(value: Json) -> int:
    if not isinstance(value, (str, list, tuple, Mapping)):
        raise _unfit("length", "text, a list or an object", value)
    return len(value)


def _unfit(name: str, wanted: str, value: Json) -> TemplateProblem:
    return TemplateProblem(f"the filter '{name}' needs {wanted}, not {show(value)}")


def _round(value: Json, digits: Json = 0) -> Json:
    if not isinstance(value, (int, float)) or not isinstance(digits, int) or not 0 <= digits <= _MOST_DIGITS:
        raise TemplateProblem("the filter 'round' needs a number, and 0 to 15 digits")
    return round(value, digits) if digits else round(value)


def _basename(value: Json) -> str:
    return _worded(value, "basename").rstrip("/").rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class Filter:
    """A filter: its form, the number of its arguments, and its function."""

    usage: str
    arguments: range
    compute: Callable[..., Json]


FILTERS: dict[str, Filter] = {
    "default": Filter("default(value)", range(1, 2), lambda _, v, d: d if v is None else v),
    "tojson": Filter("tojson", range(1), _tojson),
    "string": Filter("string", range(1), lambda b, v: as_text(v, b)),
    "int": Filter("int", range(1), lambda _, v: _read(int, "a whole number", v)),
    "float": Filter("float", range(1), lambda _, v: _read(float, "a number", v)),
    "round": Filter("round or round(digits)", range(2), lambda _, v, *a: _round(v, *a)),
    "abs": Filter("abs", range(1), lambda _, v: _abs(v)),
    "length": Filter("length", range(1), lambda _, v: _length(v)),
    "first": Filter("first", range(1), lambda _, v: _end(v, "first", 0)),
    "last": Filter("last", range(1), lambda _, v: _end(v, "last", -1)),
    "join": Filter("join or join(', ')", range(2), _join),
    "lower": Filter("lower", range(1), lambda b, v: b.spend(_worded(v, "lower").lower())),
    "upper": Filter("upper", range(1), lambda b, v: b.spend(_worded(v, "upper").upper())),
    "trim": Filter("trim", range(1), lambda b, v: b.spend(_worded(v, "trim").strip())),
    "replace": Filter("replace(old, new)", range(2, 3), _replace),
    "basename": Filter("basename", range(1), lambda b, v: b.spend(_basename(v))),
    "date": Filter("date, date('%Y-%m-%d') or date('%Y-%m-%d', zone)", range(3), _dates),
    "shift": Filter("shift(-1, 'days') or shift(-1, 'days', zone)", range(2, 4), _of_times(time_filters.shift)),
    "step": Filter("step(number, grid)", range(2, 3), _of_times(time_filters.step)),
    "back_to": Filter("back_to(time, grid)", range(2, 3), _of_times(time_filters.back_to)),
}
"""Every filter of templates."""
