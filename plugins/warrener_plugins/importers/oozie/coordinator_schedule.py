"""Translates the frequency and the controls of an Oozie coordinator to a `schedule`."""

from __future__ import annotations

import re
from datetime import datetime, timedelta

from warrener.core.durations import MAX_DURATION
from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.timezones import SUPPORTED_YEARS, get_timezone
from warrener.core.validation_messages import format_name
from warrener.scheduling.timetables.cron import parse_cron
from warrener.scheduling.timetables.schedule import MAX_WAITING_OCCURRENCES
from warrener.workflows.spec.schedule import MAX_OVERLAPPING_RUNS
from warrener.workflows.templates.time_filters import step
from warrener_plugins.importers.base import LineImportStatus
from warrener_plugins.importers.oozie.coordinator_expressions import (
    NOMINAL_TIME,
    CoordinatorExpressionEvaluator,
    evaluate_constant,
    parse_int,
    parse_oozie_time,
    parse_time_unit,
)
from warrener_plugins.importers.oozie.expressions import UntranslatableError
from warrener_plugins.importers.oozie.xml_parser import XmlElement

END_OF_FUNCTIONS = {"coord:endOfDays": "days", "coord:endOfWeeks": "weeks", "coord:endOfMonths": "months"}
CALENDAR_FUNCTIONS = ("coord:daysInMonth", "coord:hoursInDay")
_FREQUENCY_UNITS = {f"coord:{unit}": unit for unit in ("minutes", "hours", "days", "months")} | END_OF_FUNCTIONS
_GRID_ANCHOR_DATE = "1995-01-01"
_MINUTES_PER_UNIT = {"minutes": 1, "hours": 60, "days": 24 * 60, "weeks": 7 * 24 * 60}
_MAX_TIMEOUT_MINUTES = MAX_DURATION // timedelta(minutes=1)
_MIN_DAYS_PER_MONTH = 28
_CRON_FIELD_MAXIMA = (59, 23, 31, 12, 6)
_EXECUTION_POLICIES = {
    "FIFO": {}, "LIFO": {"order": "newest_first"},
    "LAST_ONLY": {"overlap": "replace_waiting", "misfire": "latest"}, "NONE": {"overlap": "skip", "misfire": "skip"},
}  # fmt: skip


def build_unit_grid(unit: str, zone: str) -> dict[str, Json]:
    """Return the `step` filter's description of the series of all day, week or month starts in a time zone."""
    return {"every": 1, "unit": unit, "anchor": _GRID_ANCHOR_DATE, "zone": zone}


def translate_calendar_function(function: str, arguments: list[str], zone: str) -> str:
    """Translate a call of Oozie's `coord:daysInMonth` or `coord:hoursInDay` to a Warrener expression.

    The function's argument is an offset from the nominal time, in the given time zone.
    """
    if len(arguments) != 1:
        raise UntranslatableError(f"{function}() takes one argument")
    number = parse_int(evaluate_constant(arguments[0]))
    if function == "coord:daysInMonth":
        next_month = f"{NOMINAL_TIME} | step({number + 1}, {build_unit_grid('months', zone)})"
        return f"{next_month} | shift(-1, 'days', '{zone}') | date('%d') | int"
    start, end = (f"{NOMINAL_TIME} | step({n}, {build_unit_grid('days', zone)})" for n in (number, number + 1))
    return f"({end} | back_to({start}, {build_unit_grid('hours', zone)}) | length) - 1"


def parse_grid(element: XmlElement, anchor: str, scope: CoordinatorExpressionEvaluator) -> dict[str, Json]:
    """Convert the `frequency` of a coordinator or data set to a regular series of times for the `step` filter."""
    number, _, function = scope.get_attribute(element, "frequency", _translate_frequency).partition("@")
    zone = get_timezone(scope.get_attribute(element, "timezone")).key
    unit = _FREQUENCY_UNITS.get(function) or parse_time_unit(element.attributes.get("freq_timeunit", "MINUTE"))
    if parse_int(number) < 1:
        raise UntranslatableError("the frequency must be at least 1")
    if function in END_OF_FUNCTIONS or element.attributes.get("end_of_duration", "NONE") != "NONE":
        anchor = parse_oozie_time(step(anchor, 1, build_unit_grid(unit, zone)))
    return {"every": parse_int(number), "unit": unit, "anchor": anchor, "zone": zone}


def _translate_frequency(name: str, arguments: list[str]) -> str | None:
    return (
        f"'{parse_int(evaluate_constant(arguments[0]))}@{name}'"
        if name in _FREQUENCY_UNITS and len(arguments) == 1
        else None
    )


def translate_times(root: XmlElement, scope: CoordinatorExpressionEvaluator) -> dict[str, Json]:
    """Return the schedule fields that determine when a coordinator fires.

    Raises:
        InvalidWorkflowError: If there is no equivalent schedule.
    """
    bounds = {}
    with scope.track_element(root):
        bounds["from"] = scope.get_time(root, "start")
    with scope.track_element(root):
        year = re.match(r"[0-9]{4,9}(?=-)", scope.get_attribute(root, "end"))
        if (
            year and int(year[0]) > SUPPORTED_YEARS[-1]
        ):  # Oozie requires an end, so a year in the distant future means "never".
            scope.add_note(
                root,
                f"the end is after the year {SUPPORTED_YEARS[-1]}, so the schedule has no end",
                LineImportStatus.IGNORED,
            )
        else:
            bounds["until"] = scope.get_time(root, "end")
    try:
        if " " in (frequency := scope.get_attribute(root, "frequency", _translate_frequency)):
            if scope.get_attribute(root, "timezone") != "UTC":
                scope.add_note(
                    root, "the cron expression is evaluated in UTC, as Oozie does by default; set `zone` to change this"
                )
            fields = _translate_cron(frequency)
        else:
            fields = _translate_interval(parse_grid(root, bounds.get("from", "1970-01-01T00:00Z"), scope), root, scope)
    except (UntranslatableError, ValueError) as error:
        raise InvalidWorkflowError([f"{root.line}: the schedule cannot be imported: {error}"]) from error
    scope.add_note(root, "times before the workflow is deployed run only with `warrener workflows backfills create`")
    return bounds | fields


def _translate_interval(
    grid: dict[str, Json], root: XmlElement, scope: CoordinatorExpressionEvaluator
) -> dict[str, Json]:
    every, unit, fields = grid["every"], grid["unit"], {"from": grid["anchor"], "zone": grid["zone"]}
    wall_time = datetime.fromisoformat(grid["anchor"]).astimezone(get_timezone(grid["zone"]))
    if unit not in _MINUTES_PER_UNIT:
        every *= 12 if unit == "years" else 1
        if 12 % every or wall_time.day > _MIN_DAYS_PER_MONTH:
            raise UntranslatableError(
                "a monthly frequency must divide 12 and start no later than the 28th; use a cron expression"
            )
        days = (
            f"{wall_time.day} "
            f"{','.join(str(month) for month in range(1, 13) if (month - wall_time.month) % every == 0)} *"
        )
    elif (every, unit) == (1, "days"):
        days = "* * *"
    elif (every, unit) in ((7, "days"), (1, "weeks")):
        days = f"* * {wall_time.isoweekday() % 7}"
    else:
        if unit in ("days", "weeks") and grid["zone"] != "UTC":
            scope.add_note(root, "a day is always 24 hours, even across daylight saving time changes")
        return {"every": f"{every * _MINUTES_PER_UNIT[unit]}m", **fields}
    return {"cron": f"{wall_time.minute} {wall_time.hour} {days}", **fields}


def _translate_cron(text: str) -> dict[str, Json]:
    """Translate a Quartz cron expression. In Quartz, Sunday is 1, and a step may follow a single value."""
    fields = text.upper().replace("?", "*").split()
    if len(fields) == len(_CRON_FIELD_MAXIMA):
        fields[-1] = re.sub(r"(?<![/#0-9])[0-9]{1,2}", lambda day: str(int(day[0]) - 1), fields[-1])
        fields[-1] = "6" if fields[-1] == "L" else fields[-1]
        pairs = zip(fields, _CRON_FIELD_MAXIMA, strict=True)
        fields = [re.sub(r"(?<![^,])(\w{1,3})/", rf"\1-{last}/", field) for field, last in pairs]
    line = " ".join(fields)
    return {"cron": line, "days": "either"} if parse_cron(line).is_ambiguous else {"cron": line}


def translate_controls(
    root: XmlElement, scope: CoordinatorExpressionEvaluator
) -> tuple[dict[str, Json], dict[str, Json]]:
    """Translate `<controls>`. Return the schedule fields and the default fields for every wait condition."""
    fields: dict[str, Json] = {"misfire": "all", "overlap": 1, "max_waiting": MAX_WAITING_OCCURRENCES}
    condition_defaults, execution = {}, {}
    for controls in root.find_all("controls"):
        for child in scope.filter_children(controls, "timeout", "concurrency", "execution", "throttle"):
            with scope.track_element(child):
                text = scope.evaluate(child.text, _translate_minutes)
                if child.name == "execution":
                    execution = _translate_execution(child, text, scope)
                elif child.name == "concurrency":
                    fields["overlap"] = parse_int(text) if 0 <= parse_int(text) <= MAX_OVERLAPPING_RUNS else "allow"
                elif child.name == "throttle":
                    fields["max_waiting"] = _translate_throttle(child, parse_int(text), scope)
                elif 0 <= parse_int(text) <= _MAX_TIMEOUT_MINUTES:  # A longer timeout effectively means "no timeout".
                    condition_defaults = {"timeout": f"{parse_int(text) or 1}m"}
                    scope.add_note(child, "the timeout counts from the start of the run, and is at least one minute")
        if "overlap" in execution and fields["overlap"] != 1:
            scope.add_note(
                controls, "with LAST_ONLY and NONE, only one run is active at a time, regardless of <concurrency>"
            )
    if "overlap" in execution:
        del fields["max_waiting"]
    return fields | execution, condition_defaults


def _translate_throttle(element: XmlElement, number: int, scope: CoordinatorExpressionEvaluator) -> int:
    max_waiting = number if 1 <= number <= MAX_WAITING_OCCURRENCES else MAX_WAITING_OCCURRENCES
    scope.add_note(
        element,
        f"up to {max_waiting:,} occurrences are queued; runs that are waiting for data count towards <concurrency>",
    )
    return max_waiting


def _translate_minutes(name: str, arguments: list[str]) -> str | None:
    factor = {"coord:minutes": 1, "coord:hours": 60}.get(name)
    return f"({arguments[0]} | int) * {factor}" if factor and len(arguments) == 1 else None


def _translate_execution(element: XmlElement, text: str, scope: CoordinatorExpressionEvaluator) -> dict[str, str]:
    if text not in _EXECUTION_POLICIES:
        raise UntranslatableError(
            f"unknown execution policy '{format_name(text)}'; expected one of {', '.join(_EXECUTION_POLICIES)}"
        )
    if text == "LIFO":
        scope.add_note(
            element, "the newest occurrence within <throttle> starts first, even if only older ones have their data"
        )
    elif text != "FIFO":
        scope.add_note(
            element, "only occurrences that have not started are skipped; a run that is waiting for data keeps waiting"
        )
    return _EXECUTION_POLICIES[text]
