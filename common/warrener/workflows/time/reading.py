"""From the fields of a workflow to its schedule, with every problem at its place."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import islice

from warrener.errors import InvalidWorkflow
from warrener.rules.time.cron import Cron, read_cron
from warrener.rules.time.days import EVERY_DAY, Days, Direction
from warrener.rules.time.rhythms import JUST, At, ByCron, ClockRule, Every, Rhythm
from warrener.rules.time.schedule import Schedule
from warrener.rules.time.timetable import FireReason, Timetable
from warrener.values.instants import EARLIEST, LATEST
from warrener.values.json_text import Json, compact
from warrener.values.problems import Problem, sentences
from warrener.values.zones import DAY, moment_in, zone_of
from warrener.workflows.fields.checks import check_fields
from warrener.workflows.recent import Recent
from warrener.workflows.time.calendars import closed_days
from warrener.workflows.time.fields import OF_RUNS, TimeFields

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
