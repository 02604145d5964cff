"""`awaits`: the conditions outside its run that a task waits for."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from warrener.messages.wire import NameText
from warrener.rules.data.partitions import Standard, check_path, check_topic_name
from warrener.rules.retries import Duration, PositiveDuration
from warrener.rules.time.windows import MOST_MEMBERS, read_window
from warrener.values.json_text import Json
from warrener.values.zones import SECOND, zone_of
from warrener.workflows.templates.grammar import OPEN
from warrener.workflows.written import Written, listed

SELF = "self"
KEPT_FOR = timedelta(days=30)
"""How long the journal keeps events."""


def _path(text: str) -> str:
    """Check a path. The name of its data set is no template, so that the graph of data is known before any run."""
    check_topic_name(text.partition("/")[0]) if OPEN in text else check_path(text)
    return text


def _window(text: str) -> str:
    read_window(text)
    return text


def _zone(name: str) -> str:
    return zone_of(name).key


def _kept(length: timedelta) -> timedelta:
    if length > KEPT_FOR:
        raise ValueError(f"events are kept for {KEPT_FOR.days} days; write at most {KEPT_FOR.days}d")
    return length


def _not_too_often(length: timedelta) -> timedelta:
    if length < SECOND:
        raise ValueError("must be 1s or more")
    return length


ShortText = Annotated[str, Field(min_length=1, max_length=2_000)]
DataPath = Annotated[ShortText, AfterValidator(_path)]
TopicName = Annotated[str, AfterValidator(check_topic_name)]
WithinJournal = Annotated[Duration, AfterValidator(_kept)]
Every = Annotated[Duration, AfterValidator(_not_too_often)]
_Window = Annotated[ShortText, AfterValidator(_window)]


class Awaited(Written):
    """A condition. Its `timeout` counts from the first look, over all restarts."""

    timeout: PositiveDuration | None = None


class _Windowed(Awaited):
    zone: Annotated[str, AfterValidator(_zone)] | None = None
    at_least: int | None = Field(default=None, ge=1, le=MOST_MEMBERS, strict=True)

    def _check(self, text: str, *, is_counted: bool) -> None:
        window = read_window(text)
        if window.last > 0 and self.timeout is None:
            raise ValueError(f"{text} lies in the future, so it needs a timeout, such as timeout: 2d")
        if (is_counted or window.counts_runs) and (self.at_least or 0) > window.size:
            raise ValueError(f"it can never be met: at_least is {self.at_least}, and there are {window.size}")


class AwaitedRuns(_Windowed):
    """The runs of a workflow in a window."""

    workflow: NameText
    runs: _Window
    before_first: Literal["ignore", "wait", "fail"] | None = None
    """The default is `ignore` for earlier runs of the same workflow, so that its first run can start; else `fail`."""
    skipped: Literal["ok", "fail"] = "fail"
    failed: Literal["fail", "wait"] = "fail"

    @model_validator(mode="after")
    def _can_be_met(self) -> Self:
        self._check(self.runs, is_counted=False)
        return self


class AwaitedData(_Windowed):
    """A partition of a data set, or one for each `day` or `time` of a window."""

    dataset: DataPath
    days: _Window | None = None
    times: Annotated[ShortText, AfterValidator(lambda text: text if OPEN in text else _window(text))] | None = None
    step: int = Field(default=1, ge=1, le=10_000, strict=True)
    needs: Standard = "announced"
    fresh: PositiveDuration | None = None

    @model_validator(mode="after")
    def _can_be_met(self) -> Self:
        is_listed = OPEN in (self.times or "")  # its size is known only in a run
        text = "HOUR" if is_listed else self.days or self.times or "TODAY"
        window = read_window(text)
        if (self.days and self.times) or window.counts_runs or (window.unit == "TODAY") == bool(self.times):
            raise ValueError("write either days: with TODAY, or times: with HOUR, MINUTE or SECOND")
        if window.size > MOST_MEMBERS * self.step:
            raise ValueError(f"a window has at most {MOST_MEMBERS:,} partitions")
        if (self.days or self.times) and OPEN not in self.dataset:
            raise ValueError("each partition of its window needs a name: write NAME/{{ day }}, or NAME/{{ time }}")
        self._check(text, is_counted=not is_listed)
        return self


class AwaitedEvents(Awaited):
    """Events: one of each name, or the `first` so many."""

    event: Annotated[tuple[TopicName, ...], BeforeValidator(listed)] = Field(min_length=1, max_length=20)
    key: ShortText | None = None
    match: ShortText | None = None
    look_back: WithinJournal = timedelta(hours=1)
    first: int | None = Field(default=None, ge=1, le=100, strict=True)

    @model_validator(mode="after")
    def _can_be_met(self) -> Self:
        if len({*self.event}) < len(self.event):
            raise ValueError("an event is named twice; for several of one name write first: 2")
        if 1 < len(self.event) < (self.first or 0):
            raise ValueError(f"it can never be met: first is {self.first}, and it names {len(self.event)} events")
        return self


class _Sensor(Awaited):
    every: Every = timedelta(seconds=30)
    stable: Duration = timedelta()
    site: NameText | None = None


class AwaitedFile(_Sensor):
    """A file or a folder whose size rests for `stable`, or that has its done-mark."""

    file: ShortText
    done: ShortText | None = None

    @model_validator(mode="after")
    def _names_one(self) -> Self:
        if "*" in self.file and OPEN not in self.file:
            raise ValueError("a sensor knows no *; name one file, or its folder with stable: or done:")
        return self


class AwaitedUrl(_Sensor):
    """A URL that answers with 200."""

    http: ShortText

    @model_validator(mode="after")
    def _is_a_url(self) -> Self:
        if not self.http.startswith(("http://", "https://", OPEN)):
            raise ValueError("http: expected a URL such as https://host/path")
        return self


CONDITIONS: Mapping[str, type[Awaited]] = {
    "workflow": AwaitedRuns, "dataset": AwaitedData, "event": AwaitedEvents, "file": AwaitedFile, "http": AwaitedUrl,
}  # fmt: skip
TEMPLATES = ("dataset", "times", "key", "file", "done", "http")
"""The fields of conditions that may have templates."""


def sort_of(condition: Json) -> str | None:
    """Return the field that says what a condition is about; None unless it has exactly one."""
    found = [name for name in CONDITIONS if name in condition] if isinstance(condition, dict) else []
    return found[0] if len(found) == 1 else None
