"""From the fields of a workflow to its schedule, with every problem at its place.

The parameters of a fire. Their templates know `logical`, `previous` and `next`, as wall times with an offset.

The fields of `schedule`.

Calendars: days by their dates, by ranges of dates, or by a cron line.

Definitions that are valid, and probably do something else with their schedule than their authors mean.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from itertools import islice
from typing import Annotated, Any, Literal, get_args

from pydantic import AfterValidator, BeforeValidator, Field

from warrener.core.errors import InvalidWorkflow
from warrener.core.field_types import EARLIEST, LATEST
from warrener.core.json_utils import Json, compact
from warrener.core.lru_cache import Recent
from warrener.core.timezones import DAY, YEARS, moment_in, zone_of
from warrener.core.validation import Path, Problem, join, meant, not_json, printable, sentences, show
from warrener.messages.base import NameText
from warrener.scheduling.retries import Duration, PositiveDuration
from warrener.scheduling.timetables.cron import EVERY_DAY, Cron, DayFields, Days, Direction, read_cron
from warrener.scheduling.timetables.schedule import (
    JUST,
    MOST_WAITING,
    At,
    ByCron,
    ClockRule,
    Every,
    FireOrder,
    FireReason,
    Misfire,
    Overlap,
    Rhythm,
    Schedule,
    Timetable,
)
from warrener.workflow.spec.base import Written, check_fields, listed
from warrener.workflow.spec.params import Param, param_problems
from warrener.workflow.spec.secrets import secrets_set_by_data
from warrener.workflow.spec.triggers import mentions
from warrener.workflow.templates.compiler import OPEN, References, compile_template, render, texts
from warrener.workflow.templates.filters import Budget, Effort, TemplateProblem
from warrener.workflow.templates.time_filters import zoned

MOST_CRONS = 20
MOST_RUNS = 1_000
MOST_DATES = 1_000
OF_RUNS = frozenset({"misfire", "late", "catch_up", "overlap", "order", "max_waiting", "jitter", "params", "label"})
"""The fields that leave the logical times as they are."""


def _whole_seconds(length: timedelta) -> timedelta:
    if length.microseconds:
        raise ValueError("must be whole seconds")
    return length


def _overlap(value: object) -> object:
    words = get_args(Overlap)
    if value in words or (type(value) is int and 1 <= value <= MOST_RUNS):
        return value
    near = meant(value, words) if isinstance(value, str) else ""
    raise ValueError(f"expected {', '.join(words)}, or 1 to {MOST_RUNS:,} runs at once, got {show(value)}{near}")


_Texts = Annotated[tuple[Annotated[str, Field(max_length=300)], ...], BeforeValidator(listed)]
_Seconds = Annotated[PositiveDuration, AfterValidator(_whole_seconds)]


class ClockFields(Written):
    """The fate of wall times that a change of clocks leaves out, or repeats."""

    missing: Literal["after", "skip"] = "after"
    repeated: Literal["first", "both"] = "first"


class ScheduleFields(Written):
    """A schedule. Its moments stay texts here, because they are read in its zone."""

    cron: _Texts = Field(default=(), max_length=MOST_CRONS)
    every: _Seconds | None = None
    anchor: str | None = None
    at: _Texts = Field(default=(), max_length=MOST_DATES)
    zone: str = "UTC"
    days: DayFields | None = None
    clock: ClockFields = ClockFields()
    closed: _Texts = Field(default=(), alias="except", max_length=MOST_DATES)
    shift: Literal["skip", "next", "previous"] = "skip"
    begins: str | None = Field(default=None, alias="from")
    until: str | None = None
    misfire: Misfire = "latest"
    late: _Seconds = timedelta(minutes=5)
    catch_up: PositiveDuration | None = None
    overlap: Annotated[Overlap | int, BeforeValidator(_overlap)] = "queue"
    order: FireOrder = "oldest_first"
    max_waiting: int | None = Field(default=None, ge=1, le=MOST_WAITING, strict=True)
    label: NameText | None = None
    jitter: Duration = timedelta()
    params: dict[str, Any] = Field(default={})


class TimeFields(Written):
    """The fields at the top of a workflow that make its schedule."""

    schedule: ScheduleFields
    calendars: dict[str, _Texts] = Field(default={}, max_length=100)


_MINUTES_A_DAY = 24 * 60


def closed_days(fields: TimeFields, problems: list[Problem]) -> Days:
    """Return the days of `except`; calendars that it does not name are checked too."""
    named, calendars = fields.schedule.closed, fields.calendars
    entries: dict[Path, str] = {("schedule", "except", n): one for n, one in enumerate(named) if one not in calendars}
    entries |= {("calendars", name, n): one for name, texts in calendars.items() for n, one in enumerate(texts)}
    closed = Days()
    if len(entries) > MOST_DATES or sum(map(_is_cron, entries.values())) > MOST_CRONS:
        says = f"with the calendars it has too many entries: {MOST_DATES:,} are taken, {MOST_CRONS} of them cron lines"
        problems.append(Problem(("schedule", "except"), says))
        return closed
    for path, text in entries.items():
        try:
            days = _by_cron(text) if _is_cron(text) else _by_dates(text, calendars if path[0] == "schedule" else ())
        except ValueError as error:
            problems.append(Problem(path, str(error)))
            continue
        if path[0] == "schedule" or path[1] in named:
            closed |= days
    return closed


def _is_cron(text: str) -> bool:
    return "*" in text


def _by_cron(text: str) -> Days:
    cron = read_cron(text)
    if len(cron.minutes) < _MINUTES_A_DAY:
        raise ValueError('a calendar has whole days: begin the line with two stars, as in "* * * * SAT,SUN"')
    if cron.is_ambiguous:
        raise ValueError("both day fields are restricted; write a line for each, or a weekday with its place: MON#1")
    return cron.both


def _by_dates(text: str, names: Collection[str]) -> Days:
    try:
        ends = [date.fromisoformat(one.strip()) for one in text.split("..", 1)]
    except ValueError:
        hint = meant(text, names) or '; write 2026-12-24, 2026-12-24..2026-12-31, or "* * * * SAT,SUN"'
        raise ValueError(f"'{printable(text)}' is neither a date nor the name of a calendar{hint}") from None
    if ends[0] > ends[-1] or any(one.year not in YEARS for one in ends):
        raise ValueError(f"dates lie in the years {YEARS[0]} to {YEARS[-1]}, and a range has the earlier one first")
    return Days.between(ends[0], ends[-1])


_LONGEST_RULE = 32 * 1024
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SHIFTS = {"next": Direction.LATER, "previous": Direction.EARLIER}
_GOES_WITH = {"anchor": "every", "days": "cron", "clock": "cron", "shift": "except"}


def rule_text(definition: Mapping[str, Json]) -> str | None:
    """Return the fields of a definition that make its schedule, as JSON; None if it has none."""
    return None if definition.get("schedule") is None else compact(_time_fields(definition))


def label_of(rule: str | None) -> str | None:
    """Return the label of a `rule_text`, if it has one."""
    label: str | None = _fields_in(rule or "").get("schedule", {}).get("label")
    return label


def readable_schedule(rule: str | None) -> Schedule | None:
    """Return the schedule of a stored rule; None without one, or for a damaged one."""
    try:
        return None if rule is None else schedule_of(rule)
    except InvalidWorkflow:
        return None


def has_same_times(rule: str | None, other: str | None) -> bool:
    """Tell whether two rules differ only in fields that leave the logical times as they are."""

    def times(text: str) -> Json:
        fields: dict[str, Json] = {"schedule": {}} | _fields_in(text)
        return {**fields, "schedule": {name: one for name, one in fields["schedule"].items() if name not in OF_RUNS}}

    return rule is not None and other is not None and bool(times(rule) == times(other))


def read_schedule(definition: Mapping[str, Json], problems: list[Problem]) -> Schedule | None:
    """Read the schedule of a definition; None without one, or if it has problems."""
    if (rule := rule_text(definition)) is None:
        return None
    if len(rule) > _LONGEST_RULE:
        says = f"with its calendars it has {len(rule):,} characters; {_LONGEST_RULE:,} are taken at most"
        problems.append(Problem(("schedule",), says))
        return None
    fields = check_fields(TimeFields, _time_fields(definition), (), problems)
    if fields is None:
        return None
    reader = _Reader(fields)
    schedule = reader.read()
    problems.extend(reader.problems)
    return None if reader.problems else schedule


def _of_rule(rule: str) -> Schedule:
    problems: list[Problem] = []
    if (schedule := read_schedule(_fields_in(rule), problems)) is None:
        raise InvalidWorkflow(sentences(problems) or ["schedule: it is damaged in the store; deploy it again"])
    return schedule


def _fields_in(rule: str) -> dict[str, Json]:
    """Return the fields of a rule; none if it is damaged."""
    try:
        fields = json.loads(rule)
    except ValueError:
        return {}
    return fields if isinstance(fields, dict) and isinstance(fields.get("schedule"), dict) else {}


schedule_of = Recent(_of_rule, characters=2 * _LONGEST_RULE)
"""Return the schedule of a `rule_text`; raises InvalidWorkflow."""


def _time_fields(definition: Mapping[str, Json]) -> dict[str, Json]:
    fields = {name: definition[name] for name in TimeFields.model_fields if name in definition}
    return {**fields, "schedule": {"cron": fields["schedule"]}} if isinstance(fields["schedule"], str) else fields


class _Reader:
    def __init__(self, fields: TimeFields) -> None:
        self._fields, self._zone = fields.schedule, zone_of("UTC")
        self.problems: list[Problem] = []
        self._warnings: list[str] = []
        with self._at("zone"):
            self._zone = zone_of(self._fields.zone)
        self._closed = closed_days(fields, self.problems)
        self._begins_at = self._moment(self._fields.begins, "from")

    def read(self) -> Schedule:
        fields = self._fields
        self._check_together()
        self._check_queue()
        crons = [*self._crons()]
        written: list[ByCron | Every | At] = [*crons, *self._every(), *self._single()]
        rhythms = [self._on_open_days(one) for one in written]
        left_out: dict[FireReason, list[Rhythm]] = {}
        if crons and fields.zone != "UTC":
            walls = [one for one in rhythms if isinstance(one, ByCron) and not one.cron.is_hourly]
            left_out[FireReason.MISSING] = [replace(one, clock=ClockRule(timedelta.max)) for one in walls]
        if self._closed:
            left_out[FireReason.CALENDAR] = [*written]
        ends_at = self._moment(fields.until, "until", is_end=True)
        timetable = Timetable(rhythms, left_out, self._begins_at or EARLIEST, ends_at or LATEST)
        if timetable.ends_at <= timetable.begins_at:
            self._refuse("must be later than the beginning", "until")
        if offset := re.fullmatch(r"Etc/GMT([+-][1-9]\d?)", fields.zone):
            self._warnings.append(f"{fields.zone} is UTC{-int(offset[1]):+}: these names have the opposite sign")
        return Schedule(
            timetable, self._zone, fields.misfire, fields.late, fields.catch_up, fields.overlap, fields.order,
            fields.max_waiting, fields.jitter, fields.params, tuple(dict.fromkeys(self._warnings)),
        )  # fmt: skip

    def _check_together(self) -> None:
        given = self._fields.model_dump(by_alias=True, exclude_defaults=True, exclude={"params"}).keys()
        if not given & {"cron", "every", "at"}:
            self._refuse('say when it fires: cron: "30 2 * * *", every: 45m, or at: 2026-12-01T10:00Z')
        for name, other in _GOES_WITH.items():
            if name in given and other not in given:
                self._refuse(f"has no effect without `{other}`", name)
        if "shift" in given and given & {"every", "at"}:
            self._refuse("only the fires of a cron line move to another day", "shift")
        if "catch_up" in given and self._fields.misfire == "skip":
            self._refuse("`misfire: skip` catches nothing up; write `late` for how late a fire may be", "catch_up")

    def _check_queue(self) -> None:
        fields = self._fields
        if fields.overlap in ("skip", "replace_waiting", "cancel_running"):
            for name in fields.model_dump(include={"order", "max_waiting"}, exclude_defaults=True):
                self._refuse(f"`overlap: {fields.overlap}` keeps no queue; write `overlap: queue`, or a number", name)
        elif fields.max_waiting is not None and fields.misfire != "all":
            self._refuse("the fires that it holds back would be missed; write `misfire: all`", "max_waiting")
        elif fields.max_waiting is not None and fields.order == "newest_first":
            self._warnings.append("`order` chooses only among the `max_waiting` oldest fires; later ones are held back")

    def _crons(self) -> Iterator[ByCron]:
        fields = self._fields
        clock = ClockRule(twice=fields.clock.repeated == "both")
        if fields.clock.missing == "skip":
            clock = clock._replace(longest_gap=timedelta())
        for n, text in enumerate(fields.cron):
            with self._at("cron", *[n][: len(fields.cron) - 1]):
                cron = read_cron(text)
                self._warnings += cron.warnings
                yield ByCron(cron, self._days_of(cron), self._zone, clock)

    def _days_of(self, cron: Cron) -> Days:
        if cron.is_ambiguous and self._fields.days is None:
            either, both = (self._examples(cron, days) for days in (cron.either, cron.both))
            raise ValueError(
                "both day fields are restricted, which can be read in two ways; write `days: either` for"
                f" {either}, or `days: both` for {both}"
            )
        days = cron.either if self._fields.days == "either" else cron.both
        if not days:
            raise ValueError("this date never comes; L is the last day of each month")
        return days

    def _examples(self, cron: Cron, days: Days) -> str:
        """Name the next instants of a reading. The clock gives only these words, and decides nothing."""
        timetable = Timetable([ByCron(cron, days, self._zone, ClockRule())])
        times = islice(timetable.times((self._begins_at or datetime.now(UTC)) - JUST), 3)
        return ", ".join(f"{one.astimezone(self._zone):%a %Y-%m-%d %H:%M}" for one in times) or "no day at all"

    def _every(self) -> Iterator[Every]:
        if (step := self._fields.every) is None:
            return
        if not step % DAY:
            self._warnings.append("`every` is real time, and a day may have 23 or 25 hours; `cron` keeps a wall time")
        anchor = self._moment(self._fields.anchor, "anchor") or self._begins_at or _EPOCH
        yield Every(step, anchor, EVERY_DAY, self._zone)

    def _single(self) -> Iterator[At]:
        texts = self._fields.at
        if found := {self._moment(text, "at", *[n][: len(texts) - 1]) for n, text in enumerate(texts)}:
            yield At(sorted(filter(None, found)))

    def _on_open_days(self, rhythm: ByCron | Every | At) -> Rhythm:
        if not self._closed:
            return rhythm
        if isinstance(rhythm, At):
            return At([one for one in rhythm.instants if one.astimezone(self._zone).date() not in self._closed])
        direction = _SHIFTS.get(self._fields.shift)
        days = rhythm.days - self._closed if direction is None else rhythm.days.shifted(self._closed, direction)
        if not days:
            self._refuse("it leaves no day to fire on", "except")
        return replace(rhythm, days=days)

    def _moment(self, text: str | None, *path: str | int, is_end: bool = False) -> datetime | None:
        if text is not None:
            with self._at(*path):
                return moment_in(text, self._zone, is_end=is_end).replace(microsecond=0)
        return None

    @contextmanager
    def _at(self, *path: str | int) -> Iterator[None]:
        try:
            yield
        except ValueError as error:
            self._refuse(str(error), *path)

    def _refuse(self, says: str, *path: str | int) -> None:
        self.problems.append(Problem(("schedule", *path), says))


_PLACE: Path = ("schedule", "params")
_NAMES = ("logical", "previous", "next")
_KNOWN = References(names=frozenset(_NAMES))
_MOST_CHARACTERS = 128 * 1024


def params_at(schedule: Schedule, logical: datetime, work: Effort) -> dict[str, Json]:
    """Return the parameters for a logical time; raises InvalidWorkflow."""
    if not schedule.params:
        return {}
    endless = schedule.timetable.within()
    moments = logical, endless.seek(logical, Direction.EARLIER), endless.seek(logical)
    known = {name: one and zoned(one, schedule.zone) for name, one in zip(_NAMES, moments, strict=True)}
    problems: list[Problem] = []
    params: dict[str, Json] = render(schedule.params, known, Budget(work, _MOST_CHARACTERS), _PLACE, problems)
    if problems := problems or list(not_json(params, _PLACE)):
        raise InvalidWorkflow(sentences(problems))
    return params


def misfit_params(given: Mapping[str, Json], specs: Mapping[str, Param], path: Path) -> Iterator[Problem]:
    """Yield the problems of parameters, whatever their templates will give."""
    yield from secrets_set_by_data(given, specs, path)
    for name, spec in specs.items():
        if spec.required and name not in given:
            yield Problem(path, f"the parameter {name} is required; give it here, as {name}: VALUE")
    for name, value in given.items():
        if name not in specs:
            yield Problem((*path, name), "the workflow has no such parameter", name, specs)
        elif not any(OPEN in text for _, text in texts(value, ())):
            yield from param_problems(specs[name], value, (*path, name))


def unfit_params(schedule: Schedule, specs: Mapping[str, Param]) -> Iterator[Problem]:
    """Yield the problems that the parameters would have at every fire."""
    yield from misfit_params(schedule.params, specs, _PLACE)
    for path, text in texts(schedule.params, _PLACE):
        try:
            if OPEN in text and compile_template(text).asks | _KNOWN != _KNOWN:
                yield Problem(path, "the templates of a schedule know only logical, previous and next")
        except TemplateProblem as problem:
            yield Problem(path, str(problem))


_DATE_IN_UTC = re.compile(
    r"""
    \brun\.logical_time \s{0,20}
    (?: \| \s{0,20} shift \( [^(),]{0,100} , [^(),]{0,100} \) \s{0,20} ){0,5}  # without a zone, it stays in UTC
    \| \s{0,20} date\b
    (?! \( [^)]{0,100} (?: Z | %z | ['"] \s{0,20} , ) )  # a format with Z or %z names its zone, as does an argument
    """,
    re.VERBOSE,
)


def schedule_warnings(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    """Yield the warnings of a schedule, and those of its workflow."""
    yield from schedule.warnings
    yield from _overlooked_zone(definition, schedule)
    if schedule.order == "newest_first" and (why := awaiting_own_past(definition)):
        yield f"with `order: newest_first`, {why}"


def awaiting_own_past(definition: Mapping[str, Json]) -> str | None:
    """Say why the runs of a workflow should start in their order; None if they need not."""
    produced = {one.dataset for one in mentions(definition, "produces")}
    for one in mentions(definition, "awaits"):
        if one.is_of_own_runs(definition) or one.dataset in produced:
            return f"{join(one.path)[:200]} may wait for an older run that waits for its turn; start the oldest first"
    return None


def _overlooked_zone(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    places = (join(path) for path, text in texts(definition, ()) if _DATE_IN_UTC.search(text))
    if (zone := schedule.zone.key) not in ("UTC", "Etc/UTC") and (place := next(places, None)):
        yield (
            f"`run.logical_time | date` in {place[:200]} gives the day and hour of UTC; for those of the schedule write"
            f" `run.logical_time | shift(0, 'days', '{zone}') | date`, or name 'UTC' there if you mean it"
        )
