"""The fields of `schedule`."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field

from warrener.rules.retries import Duration, PositiveDuration
from warrener.rules.time.cron import DayFields
from warrener.rules.time.schedule import Misfire, Overlap
from warrener.workflows.written import Written, listed

MOST_CRONS = 20
MOST_DATES = 1_000
OF_RUNS = frozenset({"misfire", "late", "catch_up", "overlap", "jitter", "params"})
"""The fields that leave the logical times as they are."""


def _whole_seconds(length: timedelta) -> timedelta:
    if length.microseconds:
        raise ValueError("must be whole seconds")
    return length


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
    overlap: Overlap = "queue"
    jitter: Duration = timedelta()
    params: dict[str, Any] = Field(default={})


class TimeFields(Written):
    """The fields at the top of a workflow that make its schedule."""

    schedule: ScheduleFields
    calendars: dict[str, _Texts] = Field(default={}, max_length=100)
