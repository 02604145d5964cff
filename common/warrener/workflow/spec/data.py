"""The data of a task: its `awaits`, `produces`, `cache` and `defer`, as JSON with their defaults and open templates.

`awaits`: the conditions outside its run that a task waits for.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from typing import Annotated, Literal, NamedTuple, Self

from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, ValidationError, model_validator

from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.timezones import SECOND, zone_of
from warrener.core.validation import Path, Problem, findings, printable, show
from warrener.messages.base import NameText
from warrener.scheduling.partitions import Standard, check_path, check_topic_name
from warrener.scheduling.retries import Duration, PositiveDuration
from warrener.scheduling.timetables.windows import MOST_MEMBERS, read_window
from warrener.workflow.spec.base import Written, listed
from warrener.workflow.templates.compiler import OPEN, Template, compile_expression, compile_template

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


MOST_CONDITIONS, MOST_PRODUCTS, MOST_CHECKS = 20, 100, 50
TOKEN_VARIABLE = "WARRENER_DEFER_TOKEN"  # noqa: S105 - its name
CACHED_VARIABLE = "WARRENER_CACHED"
_VARIABLES = {"defer": (TOKEN_VARIABLE, "{{ defer_token }}"), "cache": (CACHED_VARIABLE, "1")}
_OF_AN_ATTEMPT = re.compile(r"WARRENER_(?:RUN|TASK|ATTEMPT|CPUS|MEMORY|GPUS|WORKER)[A-Z_]*")


class Product(Written):
    """A partition that a task announces when it succeeds. A false one of `checks` blocks it; one of `warn` does not."""

    dataset: DataPath
    digest: ShortText | None = None
    uri: ShortText | None = None
    checks: dict[TopicName, ShortText] = Field(default={}, max_length=MOST_CHECKS // 2)
    warn: dict[TopicName, ShortText] = Field(default={}, max_length=MOST_CHECKS // 2)


class CacheFields(Written):
    """The same work is done once within a scope, for as long as `ttl` says.

    The default scope is `project` for the automatic key, and `task` for an explicit key.
    """

    key: ShortText = "auto"
    scope: Literal["task", "workflow", "owner", "project"] = "project"
    ttl: PositiveDuration = timedelta(days=30)
    version: int = Field(default=1, ge=0, le=2**31, strict=True)
    inputs: Literal["digest", "fast"] = "digest"

    @model_validator(mode="before")
    @classmethod
    def _narrow_explicit_key(cls, fields: Json) -> Json:
        is_explicit = isinstance(fields, dict) and fields.get("key", "auto") != "auto"
        return {"scope": "task", **fields} if is_explicit else fields


class DeferFields(Written):
    """A task may leave its end to an answer from outside. `every`: how often a framework is asked for its job."""

    timeout: PositiveDuration | None = None
    every: Every = timedelta(seconds=30)


def checked(model: type[BaseModel], raw: Json, path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Return fields with their defaults, without those that are null; nothing if they have problems."""
    try:
        return model.model_validate(raw).model_dump(mode="json", exclude_none=True)
    except ValidationError as error:
        problems.extend(problem for problem, _ in findings(error, model, path))
        return {}


def read_awaits(raw: Json, path: Path, problems: list[Problem]) -> list[dict[str, Json]]:
    """Read conditions."""
    found = []
    for place, one in _items(raw, MOST_CONDITIONS, (*path, "awaits"), problems):
        if (sort := sort_of(one)) is None:
            got = printable(", ".join(one)) if isinstance(one, dict) and one else show(one)
            says = f"expected a mapping with exactly one of {', '.join(CONDITIONS)}, got {got}"
            problems.append(Problem(place, says))
        else:
            found.append(checked(CONDITIONS[sort], one, place, problems))
    return found


def read_data(fields: Mapping[str, Json], kind: Kind, path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Read the data of a task; it is empty for most."""
    products = _items(fields.get("produces"), MOST_PRODUCTS, (*path, "produces"), problems)
    data: dict[str, Json] = {
        "awaits": read_awaits(fields.get("awaits"), path, problems),
        "produces": [
            checked(Product, {"dataset": one} if isinstance(one, str) else one, at, problems) for at, one in products
        ],
    }
    for name, model, time in (("cache", CacheFields, "ttl"), ("defer", DeferFields, "timeout")):
        if not isinstance(raw := fields.get(name), dict | bool | None):
            problems.append(
                Problem((*path, name), f"expected true, or a mapping such as {{{time}: 7d}}, got {show(raw)}")
            )
        elif raw is not None and raw is not False:
            data[name] = checked(model, {} if raw is True else raw, (*path, name), problems)
    data = {name: value for name, value in data.items() if value}
    problems.extend(Problem((*path, name), says) for name, says in _clashes(data, fields, kind))
    return data


def _items(raw: Json, most: int, path: Path, problems: list[Problem]) -> list[tuple[Path, Json]]:
    items = [] if raw is None else listed(raw)
    if len(items) > most:
        problems.append(Problem(path, f"it has {len(items):,} items, and {most} are taken"))
    return [((*path, n), one) for n, one in enumerate(items[:most])]


def _clashes(data: Mapping[str, Json], fields: Mapping[str, Json], kind: Kind) -> Iterator[tuple[str, str]]:
    for name in ("cache", "defer"):
        if name in data and (kind not in (Kind.JOB, Kind.CALL) or any(map(fields.get, ("repeat", "adds", "abort_on")))):
            yield name, "it goes with a job or a call, and not with repeat, adds or abort_on"
    if "produces" in data and kind in (Kind.SWITCH, Kind.APPROVE):
        yield "produces", "only a task that does some work produces data"
    if "cache" in data and (found := _OF_AN_ATTEMPT.search(compact(fields.get(kind)))):
        yield (
            "cache",
            f"the task uses {found[0][:40]}, which is no part of its key: another run would get a wrong result",
        )


def with_data(section: dict[str, Json], kind: Kind, data: Mapping[str, Json]) -> dict[str, Json]:
    """Return a section as its data needs it: a call starts only once, and a job gets its variables."""
    if kind is Kind.CALL and ("cache" in data or "defer" in data):
        return {**section, "once": True}
    if kind is Kind.JOB and data.keys() & _VARIABLES and isinstance(env := section.get("env", {}), dict):
        return {**section, "env": env | dict(one for field, one in _VARIABLES.items() if field in data)}
    return section


class DataText(NamedTuple):
    """A template or an expression in the data of a task, and the names that only it knows."""

    path: Path
    text: str
    compiled: Callable[[str], Template]
    names: tuple[str, ...]


def texts_of(data: Mapping[str, Json]) -> Iterator[DataText]:
    """Yield the templates and expressions in the data of a task."""
    awaited = ("awaited",) * ("awaits" in data)
    for n, one in enumerate(data.get("awaits", ())):
        names = ("day",) * ("days" in one) + ("time",) * ("times" in one)
        yield from (DataText(("awaits", n, at), one[at], compile_template, names) for at in TEMPLATES if at in one)
        if "match" in one:
            yield DataText(("awaits", n, "match"), one["match"], compile_expression, ("event",))
    for n, one in enumerate(data.get("produces", ())):
        for at, value in one.items():
            if isinstance(value, str):
                yield DataText(("produces", n, at), value, compile_template, ("output", *awaited))
                continue
            for name, text in value.items():
                yield DataText(("produces", n, at, name), text, compile_expression, ("output", *awaited))
    if "cache" in data:
        yield DataText(("cache", "key"), data["cache"]["key"], compile_template, awaited)


def packed_data(data: Mapping[str, Json], item: str | None, followed: Collection[str] = ()) -> dict[str, Json]:
    """Return the parts of a packed section for this data.

    Of a map, whose `item` has this name, each item has the fields and products that speak of it, of its output,
    or of the map that is `followed` item by item.
    """
    if item is None:
        return {"data": data} if data else {}
    texts = [(one, one.compiled(one.text).asks) for one in texts_of(data)]
    uses = {
        one.path[:2]
        for one, asks in texts
        if asks.names & ({item} - {*one.names} | {"output"}) or asks.tasks & {*followed}
    }
    fields = {"cache", "defer", *(path[0] for path in uses)}
    if "awaits" in fields:
        uses |= {one.path[:2] for one, asks in texts if "awaited" in asks.names}
    parts: dict[str, Json] = {}
    for name, value in data.items():
        if name != "produces":
            parts.setdefault("item_data" if name in fields else "data", {})[name] = value
    for n, product in enumerate(data.get("produces", ())):
        part = parts.setdefault("item_data" if ("produces", n) in uses else "data", {})
        part.setdefault("produces", []).append(product)
    return parts
