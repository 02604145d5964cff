"""The fields of `schedule`."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated, Any, Literal, get_args

from pydantic import AfterValidator, BeforeValidator, Field

from warrener.messages.wire import NameText
from warrener.rules.retries import Duration, PositiveDuration
from warrener.rules.time.cron import DayFields
from warrener.rules.time.schedule import MOST_WAITING, FireOrder, Misfire, Overlap
from warrener.values.problems import meant, show
from warrener.workflows.written import Written, listed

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
