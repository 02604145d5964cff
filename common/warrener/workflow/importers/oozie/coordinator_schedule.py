"""The frequency and the controls of a coordinator become its `schedule`."""

from __future__ import annotations

import re
from datetime import datetime, timedelta

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.timezones import YEARS, zone_of
from warrener.core.validation import printable
from warrener.scheduling.retries import LONGEST
from warrener.scheduling.timetables.cron import read_cron
from warrener.scheduling.timetables.schedule import MOST_WAITING
from warrener.workflow.importers.base import Answer
from warrener.workflow.importers.oozie.coordinator_scope import (
    NOMINAL,
    PropertyScope,
    constant,
    read_time,
    unit_of,
    whole,
)
from warrener.workflow.importers.oozie.document import Element
from warrener.workflow.importers.oozie.expressions import Untranslatable
from warrener.workflow.spec.schedule import MOST_RUNS
from warrener.workflow.templates.time_filters import step

ENDS_OF = {"coord:endOfDays": "days", "coord:endOfWeeks": "weeks", "coord:endOfMonths": "months"}
CALENDAR_FUNCTIONS = ("coord:daysInMonth", "coord:hoursInDay")
_STEPS = {f"coord:{unit}": unit for unit in ("minutes", "hours", "days", "months")} | ENDS_OF
_A_FIRST_SUNDAY = "1995-01-01"
_MINUTES = {"minutes": 1, "hours": 60, "days": 24 * 60, "weeks": 7 * 24 * 60}
_LONGEST_MINUTES = LONGEST // timedelta(minutes=1)
_IN_ALL_MONTHS = 28
_LAST_VALUES = (59, 23, 31, 12, 6)
_EXECUTIONS = {
    "FIFO": {}, "LIFO": {"order": "newest_first"},
    "LAST_ONLY": {"overlap": "replace_waiting", "misfire": "latest"}, "NONE": {"overlap": "skip", "misfire": "skip"},
}  # fmt: skip


def beginnings(unit: str, zone: str) -> dict[str, Json]:
    """Return the grid on which the days, weeks or months of a zone begin."""
    return {"every": 1, "unit": unit, "anchor": _A_FIRST_SUNDAY, "zone": zone}


def calendar_length(function: str, arguments: list[str], zone: str) -> str:
    """Return the expression for one of `CALENDAR_FUNCTIONS`, whose argument counts from the nominal time in a zone."""
    if len(arguments) != 1:
        raise Untranslatable(f"{function}() takes one argument")
    number = whole(constant(arguments[0]))
    if function == "coord:daysInMonth":
        next_month = f"{NOMINAL} | step({number + 1}, {beginnings('months', zone)})"
        return f"{next_month} | shift(-1, 'days', '{zone}') | date('%d') | int"
    start, end = (f"{NOMINAL} | step({n}, {beginnings('days', zone)})" for n in (number, number + 1))
    return f"({end} | back_to({start}, {beginnings('hours', zone)}) | length) - 1"


def grid_of(element: Element, anchor: str, scope: PropertyScope) -> dict[str, Json]:
    """Return the grid of a coordinator or of a data set, as the filter `step` takes it."""
    number, _, function = scope.attribute(element, "frequency", _frequency).partition("@")
    zone = zone_of(scope.attribute(element, "timezone")).key
    unit = _STEPS.get(function) or unit_of(element.attributes.get("freq_timeunit", "MINUTE"))
    if whole(number) < 1:
        raise Untranslatable("a frequency is 1 or more")
    if function in ENDS_OF or element.attributes.get("end_of_duration", "NONE") != "NONE":
        anchor = read_time(step(anchor, 1, beginnings(unit, zone)))
    return {"every": whole(number), "unit": unit, "anchor": anchor, "zone": zone}


def _frequency(name: str, arguments: list[str]) -> str | None:
    return f"'{whole(constant(arguments[0]))}@{name}'" if name in _STEPS and len(arguments) == 1 else None


def times_of(root: Element, scope: PropertyScope) -> dict[str, Json]:
    """Return the fields that say when a coordinator fires; raises InvalidWorkflow if no schedule does the same."""
    bounds = {}
    with scope.at(root):
        bounds["from"] = scope.moment(root, "start")
    with scope.at(root):
        year = re.match(r"[0-9]{4,9}(?=-)", scope.attribute(root, "end"))
        if year and int(year[0]) > YEARS[-1]:  # Oozie requires an end, so a far year is the way to write "never"
            scope.say(root, f"its end is after the year {YEARS[-1]}, so the schedule has no end", Answer.LEFT_OUT)
        else:
            bounds["until"] = scope.moment(root, "end")
    try:
        if " " in (frequency := scope.attribute(root, "frequency", _frequency)):
            if scope.attribute(root, "timezone") != "UTC":
                scope.say(root, "its cron line is read in UTC, the default of Oozie's server; `zone` names another")
            fields = _cron(frequency)
        else:
            fields = _regular(grid_of(root, bounds.get("from", "1970-01-01T00:00Z"), scope), root, scope)
    except (Untranslatable, ValueError) as fault:
        raise InvalidWorkflow([f"{root.line}: its times cannot be carried over: {fault}"]) from fault
    scope.say(root, "times before the deploy run only by `warrener backfill`")
    return bounds | fields


def _regular(grid: dict[str, Json], root: Element, scope: PropertyScope) -> dict[str, Json]:
    every, unit, fields = grid["every"], grid["unit"], {"from": grid["anchor"], "zone": grid["zone"]}
    wall = datetime.fromisoformat(grid["anchor"]).astimezone(zone_of(grid["zone"]))
    if unit not in _MINUTES:
        every *= 12 if unit == "years" else 1
        if 12 % every or wall.day > _IN_ALL_MONTHS:
            raise Untranslatable("months have to divide a year, and to start by their 28th day; write a cron line")
        days = f"{wall.day} {','.join(str(one) for one in range(1, 13) if (one - wall.month) % every == 0)} *"
    elif (every, unit) == (1, "days"):
        days = "* * *"
    elif (every, unit) in ((7, "days"), (1, "weeks")):
        days = f"* * {wall.isoweekday() % 7}"
    else:
        if unit in ("days", "weeks") and grid["zone"] != "UTC":
            scope.say(root, "its days have 24 hours here, also when the clocks change")
        return {"every": f"{every * _MINUTES[unit]}m", **fields}
    return {"cron": f"{wall.minute} {wall.hour} {days}", **fields}


def _cron(text: str) -> dict[str, Json]:
    """Translate a line of Quartz: its Sunday is 1, and a step may follow a single value."""
    fields = text.upper().replace("?", "*").split()
    if len(fields) == len(_LAST_VALUES):
        fields[-1] = re.sub(r"(?<![/#0-9])[0-9]{1,2}", lambda day: str(int(day[0]) - 1), fields[-1])
        fields[-1] = "6" if fields[-1] == "L" else fields[-1]
        pairs = zip(fields, _LAST_VALUES, strict=True)
        fields = [re.sub(r"(?<![^,])(\w{1,3})/", rf"\1-{last}/", field) for field, last in pairs]
    line = " ".join(fields)
    return {"cron": line, "days": "either"} if read_cron(line).is_ambiguous else {"cron": line}


def controls_of(root: Element, scope: PropertyScope) -> tuple[dict[str, Json], dict[str, Json]]:
    """Return the fields of the schedule, and those of each condition."""
    fields: dict[str, Json] = {"misfire": "all", "overlap": 1, "max_waiting": MOST_WAITING}
    waits, order = {}, {}
    for controls in root.each("controls"):
        for child in scope.only(controls, "timeout", "concurrency", "execution", "throttle"):
            with scope.at(child):
                text = scope.text(child.text, _minutes)
                if child.name == "execution":
                    order = _execution(child, text, scope)
                elif child.name == "concurrency":
                    fields["overlap"] = whole(text) if 0 <= whole(text) <= MOST_RUNS else "allow"
                elif child.name == "throttle":
                    fields["max_waiting"] = _throttle(child, whole(text), scope)
                elif 0 <= whole(text) <= _LONGEST_MINUTES:  # a longer timeout is a way to write "none"
                    waits = {"timeout": f"{whole(text) or 1}m"}
                    scope.say(child, "it counts from the start of the run, and is a minute at least")
        if "overlap" in order and fields["overlap"] != 1:
            scope.say(controls, "with LAST_ONLY and NONE one run goes on at a time, whatever <concurrency> says")
    if "overlap" in order:
        del fields["max_waiting"]
    return fields | order, waits


def _throttle(element: Element, number: int, scope: PropertyScope) -> int:
    most = number if 1 <= number <= MOST_WAITING else MOST_WAITING
    scope.say(element, f"up to {most:,} fires wait for their turn; runs that wait for data count for <concurrency>")
    return most


def _minutes(name: str, arguments: list[str]) -> str | None:
    factor = {"coord:minutes": 1, "coord:hours": 60}.get(name)
    return f"({arguments[0]} | int) * {factor}" if factor and len(arguments) == 1 else None


def _execution(element: Element, text: str, scope: PropertyScope) -> dict[str, str]:
    if text not in _EXECUTIONS:
        raise Untranslatable(f"there is no execution '{printable(text)}'; there are {', '.join(_EXECUTIONS)}")
    if text == "LIFO":
        scope.say(element, "the newest fire within <throttle> starts first, even if only older ones have their data")
    elif text != "FIFO":
        scope.say(element, "only fires are skipped: a run that waits for its data stays")
    return _EXECUTIONS[text]
