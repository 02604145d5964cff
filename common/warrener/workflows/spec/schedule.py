"""Parses and validates the `schedule` and `calendars` fields of a workflow.

A calendar is a named set of days, given as dates, date ranges or cron expressions. The templates in a schedule's
`params` are rendered for each occurrence. They can use `logical`, `previous` and `next`, which are local times with a
UTC offset.

This module also warns about schedules that are valid but probably do not do what their author intended.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from itertools import islice
from typing import Annotated, Any, Literal, get_args

from pydantic import AfterValidator, BeforeValidator, Field

from warrener.core.caches import cache_by_text
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.duration_fields import Duration, PositiveDuration
from warrener.formats.durations import format_duration_literal
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import DAY, MAX_DATETIME, MIN_DATETIME, SUPPORTED_YEARS, get_timezone, parse_datetime
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_name,
    format_path,
    format_problems,
    suggest_name,
)
from warrener.formats.yaml_shorthands import OneOrMany
from warrener.messages.base import NameText
from warrener.scheduling.timetables.cron import (
    EVERY_DAY,
    CronExpression,
    DayFields,
    DaySet,
    SearchDirection,
    describe_cron,
    parse_cron,
)
from warrener.scheduling.timetables.schedule import (
    EPSILON,
    MAX_WAITING_OCCURRENCES,
    CronRecurrence,
    DstPolicy,
    FixedTimesRecurrence,
    IntervalRecurrence,
    MisfirePolicy,
    OccurrenceOrder,
    OccurrenceSkipReason,
    OverlapPolicy,
    Recurrence,
    Schedule,
    Timetable,
)
from warrener.workflows.spec.base import SpecModel, validate_model
from warrener.workflows.spec.params import ParamSpec, fill_defaults, find_missing_params, validate_templated_layer
from warrener.workflows.spec.secrets import validate_secret_params
from warrener.workflows.spec.triggers import find_data_references
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import TemplateReferences, compile_template, iter_strings, render_value
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget
from warrener.workflows.templates.time_filters import to_zoned_time

MAX_CRON_LINES = 20
MAX_OVERLAPPING_RUNS = 1_000
MAX_DATES = 1_000
NON_TIMING_FIELDS = frozenset(
    {"misfire", "misfire_after", "catch_up", "overlap", "order", "max_waiting", "jitter", "params", "label"}
)
"""The schedule fields that do not affect the times at which runs are due."""


def _validate_whole_seconds(duration: timedelta) -> timedelta:
    if duration.microseconds:
        raise ValueError("must be a whole number of seconds")
    return duration


def _validate_overlap(value: object) -> object:
    choices = get_args(OverlapPolicy)
    if value in choices or (type(value) is int and 1 <= value <= MAX_OVERLAPPING_RUNS):
        return value
    suggestion = suggest_name(value, choices) if isinstance(value, str) else ""
    raise ValueError(
        f"expected {', '.join(choices)}, or 1 to {MAX_OVERLAPPING_RUNS:,} concurrent runs, "
        f"got {describe_value(value)}{suggestion}"
    )


_ScheduleText = Annotated[str, Field(max_length=300)]
Calendars = dict[str, Annotated[tuple[_ScheduleText, ...], OneOrMany()]]
_DateList = Annotated[tuple[_ScheduleText, ...], Field(max_length=MAX_DATES), OneOrMany()]
_WholeSeconds = Annotated[PositiveDuration, AfterValidator(_validate_whole_seconds)]


class DaylightSavingSpec(SpecModel):
    """How to treat local times that a daylight saving time change skips or repeats."""

    missing: Literal["after", "skip"] = "after"
    """Whether a skipped local time runs after the change, or not at all."""
    repeated: Literal["first", "both"] = "first"
    """Whether a local time that occurs twice runs the first time, or both times."""


class ScheduleSpec(SpecModel):
    """When a deployed workflow runs. Its times are interpreted in the schedule's time zone."""

    cron: Annotated[tuple[_ScheduleText, ...], Field(max_length=MAX_CRON_LINES), OneOrMany()] = ()
    """One or more cron expressions: minute, hour, day, month and weekday."""
    every: _WholeSeconds | None = None
    """A fixed interval of elapsed time."""
    anchor: str | None = None
    """The time to which `every` is aligned. Defaults to `from`, or else to 1970-01-01 UTC."""
    at: _DateList = ()
    """One or more specific times."""
    zone: str = "UTC"
    """An IANA time zone."""
    days: DayFields | None = None
    """Whether a day must match either or both day fields of a cron expression."""
    dst: DaylightSavingSpec = DaylightSavingSpec()
    """The rules for daylight saving time changes."""
    excluded: _DateList = Field(default=(), alias="except")
    """The days to exclude: calendar names, dates, date ranges or cron expressions."""
    shift: Literal["skip", "next", "previous"] = "skip"
    """Whether occurrences on an excluded day are skipped or moved to another day."""
    start: str | None = Field(default=None, alias="from")
    """The date or time at which the schedule starts."""
    until: str | None = None
    """The last day of the schedule, or the time at which it ends."""
    misfire: MisfirePolicy = "latest"
    """Which missed occurrences still run."""
    misfire_after: _WholeSeconds = timedelta(minutes=5)
    """An occurrence that is later than this counts as missed."""
    catch_up: PositiveDuration | None = None
    """Missed occurrences that are older than this never run."""
    overlap: Annotated[OverlapPolicy | int, BeforeValidator(_validate_overlap)] = "queue"
    """What happens to an occurrence while an earlier run is active, or the maximum number of concurrent runs.

    If the workflow's `concurrency` allows several active runs, the default is that number.
    """
    order: OccurrenceOrder = "oldest_first"
    """Which waiting occurrence starts next."""
    max_waiting: int | None = Field(default=None, ge=1, le=MAX_WAITING_OCCURRENCES, strict=True)
    """The maximum number of waiting occurrences. Further ones are created later."""
    label: NameText | None = None
    """Schedules with the same label can be paused and resumed together."""
    jitter: Duration = timedelta()
    """The maximum delay that is added to spread out start times."""
    params: dict[str, Any] = Field(default={})
    """The parameters of the scheduled runs. Templates can use `logical`, `previous` and `next`."""


class ScheduleWithCalendarsSpec(SpecModel):
    """The top-level workflow fields that define its schedule."""

    schedule: ScheduleSpec
    calendars: Calendars = Field(default={}, max_length=100)


_MINUTES_PER_DAY = 24 * 60


def parse_excluded_days(fields: ScheduleWithCalendarsSpec, problems: list[ValidationProblem]) -> DaySet:
    """Return the days that a schedule's `except` field excludes. All calendars are validated, even unused ones."""
    named = fields.schedule.excluded
    calendars = fields.calendars
    entries: dict[JsonPath, str] = {
        ("schedule", "except", n): entry for n, entry in enumerate(named) if entry not in calendars
    }
    entries |= {("calendars", name, n): entry for name, texts in calendars.items() for n, entry in enumerate(texts)}
    excluded = DaySet()
    if len(entries) > MAX_DATES or sum(map(_is_cron, entries.values())) > MAX_CRON_LINES:
        message = (
            f"too many entries including the calendars; the maximum is {MAX_DATES:,}, "
            f"of which {MAX_CRON_LINES} can be cron expressions"
        )
        problems.append(ValidationProblem(("schedule", "except"), message))
        return excluded
    for path, text in entries.items():
        try:
            days = (
                _parse_cron_days(text)
                if _is_cron(text)
                else _parse_date_range(text, calendars if path[0] == "schedule" else ())
            )
        except ValueError as error:
            problems.append(ValidationProblem(path, str(error)))
            continue
        if path[0] == "schedule" or path[1] in named:
            excluded |= days
    return excluded


def _is_cron(text: str) -> bool:
    return "*" in text


def _parse_cron_days(text: str) -> DaySet:
    cron = parse_cron(text)
    if len(cron.minutes) < _MINUTES_PER_DAY:
        raise ValueError(
            'a calendar consists of whole days; begin the cron expression with two stars, as in "* * * * SAT,SUN"'
        )
    if cron.is_ambiguous:
        raise ValueError(
            "both day fields are restricted; write one expression for each, or use a numbered weekday such as MON#1"
        )
    return cron.both


def _parse_date_range(text: str, names: Collection[str]) -> DaySet:
    try:
        bounds = [date.fromisoformat(part.strip()) for part in text.split("..", 1)]
    except ValueError:
        hint = suggest_name(text, names) or '; write 2026-12-24, 2026-12-24..2026-12-31, or "* * * * SAT,SUN"'
        raise ValueError(f"'{format_name(text)}' is neither a date nor the name of a calendar{hint}") from None
    if bounds[0] > bounds[-1] or any(part.year not in SUPPORTED_YEARS for part in bounds):
        raise ValueError(
            f"dates must be in the years {SUPPORTED_YEARS[0]} to {SUPPORTED_YEARS[-1]}, "
            "and a range must begin with the earlier date"
        )
    return DaySet.from_range(bounds[0], bounds[-1])


_MAX_RULE_LENGTH = 32 * 1024
_MAX_DESCRIBED_ENTRIES = 3
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SHIFT_DIRECTIONS = {"next": SearchDirection.LATER, "previous": SearchDirection.EARLIER}
_DEPENDENT_FIELDS = {"anchor": "every", "days": "cron", "dst": "cron", "shift": "except"}


def serialize_schedule(definition: Mapping[str, Json]) -> str | None:
    """Return the schedule and calendars of a definition as JSON, or None if it has no schedule."""
    return None if definition.get("schedule") is None else dump_json(_extract_schedule_fields(definition))


def get_schedule_label(rule: str | None) -> str | None:
    """Return the `label` of a schedule that `serialize_schedule` converted to JSON, or None if it has none."""
    label: str | None = _decode_rule(rule or "").get("schedule", {}).get("label")
    return label


@lru_cache(maxsize=256)
def describe_schedule(rule: str) -> str:
    """Return in words when a valid schedule fires, given its stored JSON text. The time zone is not mentioned."""
    fields = ScheduleWithCalendarsSpec.model_validate(_decode_rule(rule)).schedule

    def format_first(entries: Sequence[str]) -> str:
        more = len(entries) - _MAX_DESCRIBED_ENTRIES
        return ", ".join(entries[:_MAX_DESCRIBED_ENTRIES]) + (f" and {more:,} more" if more > 0 else "")

    parts = [describe_cron(line) for line in fields.cron]
    parts += [f"Every {format_duration_literal(fields.every.total_seconds())}"] if fields.every else []
    parts += [f"At {format_first(fields.at)}"] if fields.at else []
    text = "; ".join(parts[:1] + [part[0].lower() + part[1:] for part in parts[1:]])
    text += ", only on days that match both the day and the weekday" if fields.days == "both" else ""
    if fields.excluded:
        text += f", except {format_first(fields.excluded)}"
        text += "" if fields.shift == "skip" else f" (moved to the {fields.shift} day that is not excluded)"
    text += f", from {fields.start}" if fields.start else ""
    return text + (f", until {fields.until}" if fields.until else "")


def try_load_schedule(rule: str | None) -> Schedule | None:
    """Parse a schedule from its stored JSON text. Return None if the text is missing or corrupt."""
    try:
        return None if rule is None else load_schedule(rule)
    except InvalidWorkflowError:
        return None


def has_same_times(rule: str | None, other: str | None) -> bool:
    """Return whether two schedules, given as stored JSON, are equal in all fields that determine when runs are due."""

    def get_timing_fields(text: str) -> Json:
        fields: dict[str, Json] = {"schedule": {}} | _decode_rule(text)
        return {
            **fields,
            "schedule": {name: value for name, value in fields["schedule"].items() if name not in NON_TIMING_FIELDS},
        }

    return rule is not None and other is not None and bool(get_timing_fields(rule) == get_timing_fields(other))


def parse_schedule(definition: Mapping[str, Json], problems: list[ValidationProblem]) -> Schedule | None:
    """Parse the schedule of a definition. Return None if it has no schedule or if the schedule is invalid."""
    if (rule := serialize_schedule(definition)) is None:
        return None
    if len(rule) > _MAX_RULE_LENGTH:
        message = f"has {len(rule):,} characters including its calendars, and the maximum is {_MAX_RULE_LENGTH:,}"
        problems.append(ValidationProblem(("schedule",), message))
        return None
    fields = validate_model(ScheduleWithCalendarsSpec, _extract_schedule_fields(definition), (), problems)
    if fields is None:
        return None
    parser = _ScheduleParser(fields)
    schedule = parser.parse()
    problems.extend(parser.problems)
    return None if parser.problems else schedule


def _load_schedule_uncached(rule: str) -> Schedule:
    problems: list[ValidationProblem] = []
    if (schedule := parse_schedule(_decode_rule(rule), problems)) is None:
        raise InvalidWorkflowError(
            format_problems(problems) or ["schedule: the stored schedule is corrupt; deploy the workflow again"]
        )
    return schedule


def _decode_rule(rule: str) -> dict[str, Json]:
    """Decode the stored JSON text of a schedule. Return an empty dictionary if it is corrupt."""
    try:
        fields = json.loads(rule)
    except ValueError:
        return {}
    return fields if isinstance(fields, dict) and isinstance(fields.get("schedule"), dict) else {}


load_schedule = cache_by_text(_load_schedule_uncached, capacity_chars=2 * _MAX_RULE_LENGTH)
"""Parse a schedule from the JSON text that `serialize_schedule` produced, or raise `InvalidWorkflowError`."""


def _extract_schedule_fields(definition: Mapping[str, Json]) -> dict[str, Json]:
    fields = {name: definition[name] for name in ScheduleWithCalendarsSpec.model_fields if name in definition}
    schedule = {"cron": fields["schedule"]} if isinstance(fields["schedule"], str) else fields["schedule"]
    if isinstance(schedule, dict) and "overlap" not in schedule and (maximum := _get_default_overlap(definition)):
        schedule = {**schedule, "overlap": maximum}
    return {**fields, "schedule": schedule}


def _get_default_overlap(definition: Mapping[str, Json]) -> int | None:
    """Return the maximum of a workflow's `concurrency`, if it is valid and allows more than one active run.

    Otherwise the default of `overlap`, which the author never chose, would override that maximum.
    """
    concurrency = definition.get("concurrency")
    maximum = concurrency.get("max") if isinstance(concurrency, dict) else None
    return maximum if type(maximum) is int and 1 < maximum <= MAX_OVERLAPPING_RUNS else None


class _ScheduleParser:
    def __init__(self, fields: ScheduleWithCalendarsSpec) -> None:
        self._fields = fields.schedule
        self._zone = get_timezone("UTC")
        self.problems: list[ValidationProblem] = []
        self._warnings: list[str] = []
        with self._catch_errors("zone"):
            self._zone = get_timezone(self._fields.zone)
        self._excluded_days = parse_excluded_days(fields, self.problems)
        self._starts_at = self._parse_time(self._fields.start, "from")

    def parse(self) -> Schedule:
        fields = self._fields
        self._validate_combination()
        self._validate_queue_options()
        crons = [*self._parse_crons()]
        declared: list[CronRecurrence | IntervalRecurrence | FixedTimesRecurrence] = [
            *crons,
            *self._parse_interval(),
            *self._parse_fixed_times(),
        ]
        recurrences = [self._apply_exclusions(recurrence) for recurrence in declared]
        omitted: dict[OccurrenceSkipReason, list[Recurrence]] = {}
        if crons and fields.zone != "UTC":
            wall_clock_rules = [
                recurrence
                for recurrence in recurrences
                if isinstance(recurrence, CronRecurrence) and not recurrence.cron.is_hourly
            ]
            omitted[OccurrenceSkipReason.MISSING] = [
                replace(recurrence, dst_policy=DstPolicy(timedelta.max)) for recurrence in wall_clock_rules
            ]
        if self._excluded_days:
            omitted[OccurrenceSkipReason.CALENDAR] = [*declared]
        ends_at = self._parse_time(fields.until, "until", is_end=True)
        timetable = Timetable(recurrences, omitted, self._starts_at or MIN_DATETIME, ends_at or MAX_DATETIME)
        if timetable.ends_at <= timetable.begins_at:
            self._add_problem("must be later than `from`", "until")
        if offset := re.fullmatch(r"Etc/GMT([+-][1-9]\d?)", fields.zone):
            self._warnings.append(f"{fields.zone} is UTC{-int(offset[1]):+}: these names have the opposite sign")
        return Schedule(
            timetable, self._zone, fields.misfire, fields.misfire_after, fields.catch_up, fields.overlap, fields.order,
            fields.max_waiting, fields.jitter, fields.params, tuple(dict.fromkeys(self._warnings)),
        )  # fmt: skip

    def _validate_combination(self) -> None:
        given = self._fields.model_dump(by_alias=True, exclude_defaults=True, exclude={"params"}).keys()
        if not given & {"cron", "every", "at"}:
            self._add_problem(
                'specify when the schedule fires: cron: "30 2 * * *", every: 45m, or at: 2026-12-01T10:00Z'
            )
        for name, other in _DEPENDENT_FIELDS.items():
            if name in given and other not in given:
                self._add_problem(f"has no effect without `{other}`", name)
        if "shift" in given and given & {"every", "at"}:
            self._add_problem("only the occurrences of a cron expression can be shifted to another day", "shift")
        if "catch_up" in given and self._fields.misfire == "skip":
            self._add_problem(
                "has no effect with `misfire: skip`; use `misfire_after` to set how late an occurrence may start",
                "catch_up",
            )

    def _validate_queue_options(self) -> None:
        fields = self._fields
        if fields.overlap in ("skip", "replace_waiting", "cancel_running"):
            for name in fields.model_dump(include={"order", "max_waiting"}, exclude_defaults=True):
                self._add_problem(
                    f"has no effect with `overlap: {fields.overlap}`, which has no queue; "
                    "set `overlap` to `queue` or a number",
                    name,
                )
        elif fields.max_waiting is not None and fields.misfire != "all":
            self._add_problem("the occurrences that it delays would count as missed; set `misfire: all`", "max_waiting")
        elif fields.max_waiting is not None and fields.order == "newest_first":
            self._warnings.append(
                "`order` applies only to the `max_waiting` oldest occurrences; later ones are held back"
            )

    def _parse_crons(self) -> Iterator[CronRecurrence]:
        fields = self._fields
        dst_policy = DstPolicy(twice=fields.dst.repeated == "both")
        if fields.dst.missing == "skip":
            dst_policy = dst_policy._replace(max_gap=timedelta())
        for n, text in enumerate(fields.cron):
            with self._catch_errors("cron", *[n][: len(fields.cron) - 1]):
                cron = parse_cron(text)
                self._warnings += cron.warnings
                yield CronRecurrence(cron, self._resolve_days(cron), self._zone, dst_policy)

    def _resolve_days(self, cron: CronExpression) -> DaySet:
        if cron.is_ambiguous and self._fields.days is None:
            either, both = (self._format_examples(cron, days) for days in (cron.either, cron.both))
            raise ValueError(
                f"both day fields are restricted, which is ambiguous; write `days: either` for {either}, "
                f"or `days: both` for {both}"
            )
        days = cron.either if self._fields.days == "either" else cron.both
        if not days:
            raise ValueError("this date never occurs; use L for the last day of each month")
        return days

    def _format_examples(self, cron: CronExpression, days: DaySet) -> str:
        """Format the next three times at which a cron expression would fire on `days`, for an error message.

        This reads the clock, but the result appears only in that message.
        """
        timetable = Timetable([CronRecurrence(cron, days, self._zone, DstPolicy())])
        times = islice(timetable.iter_times((self._starts_at or datetime.now(UTC)) - EPSILON), 3)
        return ", ".join(f"{time.astimezone(self._zone):%a %Y-%m-%d %H:%M}" for time in times) or "no day at all"

    def _parse_interval(self) -> Iterator[IntervalRecurrence]:
        if (step := self._fields.every) is None:
            return
        if not step % DAY:
            self._warnings.append(
                "`every` counts elapsed time, and a day may have 23 or 25 hours; use `cron` for a fixed local time"
            )
        anchor = self._parse_time(self._fields.anchor, "anchor") or self._starts_at or _EPOCH
        yield IntervalRecurrence(step, anchor, EVERY_DAY, self._zone)

    def _parse_fixed_times(self) -> Iterator[FixedTimesRecurrence]:
        texts = self._fields.at
        if found := {self._parse_time(text, "at", *[n][: len(texts) - 1]) for n, text in enumerate(texts)}:
            yield FixedTimesRecurrence(sorted(filter(None, found)))

    def _apply_exclusions(self, recurrence: CronRecurrence | IntervalRecurrence | FixedTimesRecurrence) -> Recurrence:
        if not self._excluded_days:
            return recurrence
        if isinstance(recurrence, FixedTimesRecurrence):
            return FixedTimesRecurrence(
                [
                    instant
                    for instant in recurrence.instants
                    if instant.astimezone(self._zone).date() not in self._excluded_days
                ]
            )
        direction = _SHIFT_DIRECTIONS.get(self._fields.shift)
        days = (
            recurrence.days - self._excluded_days
            if direction is None
            else recurrence.days.shift_closed_days(self._excluded_days, direction)
        )
        if not days:
            self._add_problem("excludes every day on which the schedule would fire", "except")
        return replace(recurrence, days=days)

    def _parse_time(self, text: str | None, *path: str | int, is_end: bool = False) -> datetime | None:
        if text is not None:
            with self._catch_errors(*path):
                return parse_datetime(text, self._zone, is_end=is_end).replace(microsecond=0)
        return None

    @contextmanager
    def _catch_errors(self, *path: str | int) -> Iterator[None]:
        try:
            yield
        except ValueError as error:
            self._add_problem(str(error), *path)

    def _add_problem(self, message: str, *path: str | int) -> None:
        self.problems.append(ValidationProblem(("schedule", *path), message))


_PARAMS_PATH: JsonPath = ("schedule", "params")
_TEMPLATE_VARIABLES = ("logical", "previous", "next")
_ALLOWED_REFERENCES = TemplateReferences(names=frozenset(_TEMPLATE_VARIABLES))
_MAX_PARAMS_CHARS = 128 * 1024


def render_schedule_params(schedule: Schedule, logical: datetime) -> dict[str, Json]:
    """Render the parameters of the scheduled run that is due at `logical`. Raise `InvalidWorkflowError` on failure."""
    if not schedule.params:
        return {}
    unbounded = schedule.timetable.with_bounds()
    timestamps = logical, unbounded.seek(logical, SearchDirection.EARLIER), unbounded.seek(logical)
    context = {
        name: moment and to_zoned_time(moment, schedule.zone)
        for name, moment in zip(_TEMPLATE_VARIABLES, timestamps, strict=True)
    }
    problems: list[ValidationProblem] = []
    params: dict[str, Json] = render_value(
        schedule.params, context, TemplateOutputBudget(_MAX_PARAMS_CHARS), _PARAMS_PATH, problems
    )
    if problems := problems or list(find_non_json(params, _PARAMS_PATH)):
        raise InvalidWorkflowError(format_problems(problems))
    return params


def validate_templated_params(
    given: Mapping[str, Json], specs: Mapping[str, ParamSpec], path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem for each unknown, missing or invalid parameter that a schedule or trigger passes to its runs.

    A value that contains a template is not checked against the parameter's type and constraints.
    """
    yield from validate_secret_params(given, specs, path)
    for problem in find_missing_params(specs, fill_defaults(specs, given), ()):
        name = format_path(problem.path)
        yield ValidationProblem(path, f"the parameter {name} is required; set it here as {problem.path[-1]}: VALUE")
    yield from validate_templated_layer(specs, given, path)


def validate_schedule_params(schedule: Schedule, specs: Mapping[str, ParamSpec]) -> Iterator[ValidationProblem]:
    """Yield the problems that a schedule's parameters would have at every occurrence."""
    yield from validate_templated_params(schedule.params, specs, _PARAMS_PATH)
    for path, text in iter_strings(schedule.params, _PARAMS_PATH):
        try:
            if TEMPLATE_OPEN in text and compile_template(text).references | _ALLOWED_REFERENCES != _ALLOWED_REFERENCES:
                yield ValidationProblem(path, "the templates of a schedule can use only logical, previous and next")
        except TemplateError as problem:
            yield ValidationProblem(path, str(problem))


_UTC_DATE_PATTERN = re.compile(
    r"""
    \brun\.logical_time \s{0,20}
    (?: \| \s{0,20} shift \( [^(),]{0,100} , [^(),]{0,100} \) \s{0,20} ){0,5}  # without a zone, it stays in UTC
    \| \s{0,20} date\b
    (?! \( [^)]{0,100} (?: Z | %z | ['"] \s{0,20} , ) )  # a format with Z or %z names its zone, as does an argument
    """,
    re.VERBOSE,
)


def iter_schedule_warnings(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    """Yield the warnings about a schedule, and about the way its workflow uses it."""
    yield from schedule.warnings
    yield from _iter_timezone_warnings(definition, schedule)
    if schedule.order == "newest_first" and (reason := find_self_dependency(definition)):
        yield f"with `order: newest_first`, {reason}"


def find_self_dependency(definition: Mapping[str, Json]) -> str | None:
    """Return a warning if a workflow waits for its own earlier runs or their data, and otherwise None.

    The runs of such a workflow should start in chronological order.
    """
    produced = {reference.dataset for reference in find_data_references(definition, "produces")}
    for reference in find_data_references(definition, "awaits"):
        if reference.is_self_reference(definition) or reference.dataset in produced:
            return (
                f"{format_path(reference.path)[:200]} may wait for an older run that is still queued; "
                "start the oldest first"
            )
    return None


def _iter_timezone_warnings(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    locations = (format_path(path) for path, text in iter_strings(definition, ()) if _UTC_DATE_PATTERN.search(text))
    zone = schedule.zone.key
    if zone not in ("UTC", "Etc/UTC") and (location := next(locations, None)):
        yield (
            f"`run.logical_time | date` in {location[:200]} gives the date and time in UTC; for the schedule's "
            f"time zone, write `run.logical_time | shift(0, 'days', '{zone}') | date`, "
            "or pass 'UTC' explicitly if that is intended"
        )
