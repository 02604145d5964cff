"""Calendars: days by their dates, by ranges of dates, or by a cron line."""

from __future__ import annotations

from collections.abc import Collection
from datetime import date

from warrener.rules.time.cron import read_cron
from warrener.rules.time.days import Days
from warrener.values.problems import Path, Problem, meant, printable
from warrener.values.zones import YEARS
from warrener.workflows.time.fields import MOST_CRONS, MOST_DATES, TimeFields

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
