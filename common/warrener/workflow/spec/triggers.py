"""The rules of consumers: the trigger of a workflow, `on`, and the sources of events.

The links of a workflow to data sets and to other workflows, as far as its text tells them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from functools import partial
from typing import Annotated, Any, Literal, NamedTuple, Self

from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from warrener.core.credentials import SecretReference
from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json, compact
from warrener.core.validation import Path, Problem, dotted, not_json, sentences, show
from warrener.messages.base import NameText, ProjectText
from warrener.scheduling.partitions import Standard, check_path
from warrener.scheduling.retries import PositiveDuration
from warrener.scheduling.timetables.windows import read_window
from warrener.workflow.spec.base import Written, listed
from warrener.workflow.spec.data import SELF, Product, ShortText, TopicName, WithinJournal, checked
from warrener.workflow.templates.compiler import OPEN, References, Template, compile_expression, compile_template, texts
from warrener.workflow.templates.filters import TemplateProblem

MOST_SOURCES = 200
MOST_EVENT_BYTES = 256 * 1024
_LONGEST_RULE = 16 * 1024
_QUORUM = re.compile(r"([1-9][0-9]?) of ([1-9][0-9]?)")
_ACTIONS = ("announce", "run", "signal", "framework")
_Pattern = Annotated[str, AfterValidator(partial(check_path, stars=True))]


class RateFields(Written):
    """So many within any time of this length."""

    max: int = Field(ge=1, le=10_000, strict=True)
    per: PositiveDuration


class BatchFields(Written):
    """So many go together; fewer once the first has waited."""

    max: int = Field(default=100, ge=1, le=1_000, strict=True)
    wait: PositiveDuration = timedelta(minutes=1)
    key: ShortText | None = None


class DebounceFields(Written):
    """Only the last one goes: after a silence of `wait`, and `max_wait` after the first at the latest."""

    wait: PositiveDuration
    max_wait: PositiveDuration
    key: ShortText | None = None


class _Consuming(Written):
    filter: ShortText | None = None
    key: ShortText | None = None
    batch: BatchFields | None = None
    debounce: DebounceFields | None = None
    throttle: RateFields | None = None
    drop_above: RateFields | None = None

    @model_validator(mode="after")
    def _gathers_in_one_way(self) -> Self:
        if self.batch and self.debounce:
            raise ValueError("batch passes all on, and debounce only the last; keep one of them")
        return self


class TriggerFields(_Consuming):
    """The announcements that start a deployed workflow."""

    datasets: Annotated[tuple[_Pattern, ...], BeforeValidator(listed)] = Field(min_length=1, max_length=20)
    when: str = "all"
    wait: PositiveDuration | None = None
    needs: Standard = "announced"
    consume: Literal["each", "batch", "latest"] = "each"
    params: dict[str, Any] = Field(default={})
    logical_time: ShortText | None = None

    @model_validator(mode="before")
    @classmethod
    def _has_its_batch(cls, value: Any) -> Any:
        if isinstance(value, dict) and (value.get("consume") == "batch" or value.get("batch") is not None):
            return {"consume": "batch", **value, "batch": value.get("batch") or {}}
        return value

    @model_validator(mode="after")
    def _can_be_met(self) -> Self:
        found, size = _QUORUM.fullmatch(self.when), len(self.datasets)
        if self.when not in ("all", "any") and not (found and int(found[1]) <= int(found[2]) == size):
            raise ValueError(f'when: expected all, any, or "N of {size}", got {show(self.when)}')
        if (self.batch and self.consume != "batch") or (self.debounce and self.consume != "each"):
            raise ValueError(f"consume: {self.consume} does not go with {'batch' if self.batch else 'debounce'}")
        return self


class MapFields(Written):
    """The effect of an event: it announces a partition, runs a workflow, or signals tasks that await it."""

    announce: Product | None = None
    run: NameText | None = None
    params: dict[str, Any] = Field(default={})
    logical_time: ShortText | None = None
    signal: TopicName | None = None
    key: ShortText | None = None
    framework: NameText | None = None

    @field_validator("announce", mode="before")
    @classmethod
    def _accept_a_path(cls, value: Any) -> Any:
        return {"dataset": value} if isinstance(value, str) else value

    @model_validator(mode="after")
    def _has_one_effect(self) -> Self:
        if sum(getattr(self, name) is not None for name in _ACTIONS) != 1:
            raise ValueError(f"it has exactly one of {', '.join(_ACTIONS)}")
        if ((self.params or self.logical_time) and not self.run) or (self.key and not self.signal):
            raise ValueError("params and logical_time go with run, and key with signal")
        return self


class SourceFields(_Consuming):
    """A source of events. `rate`: how many a gateway takes in a second."""

    map: MapFields
    project: ProjectText = DEFAULT_PROJECT
    expire: WithinJournal = timedelta(days=7)
    secret: SecretReference | None = None
    max_bytes: int = Field(default=64 * 1024, ge=1, le=MOST_EVENT_BYTES, strict=True)
    rate: int = Field(default=5_000, ge=1, le=1_000_000, strict=True)
    backlog: int = Field(default=10_000, ge=1, le=1_000_000, strict=True)


class DatasetFields(Written):
    """Admins are alerted if a data set has had no usable version for longer than `fresh`."""

    fresh: PositiveDuration


class _SourcesFile(Written):
    sources: dict[NameText, Any] = Field(min_length=1, max_length=MOST_SOURCES)


def read_trigger(definition: Mapping[str, Json], problems: list[Problem]) -> dict[str, Json]:
    """Return the trigger of a workflow with its defaults; nothing without one."""
    rule = {} if definition.get("on") is None else checked(TriggerFields, definition["on"], ("on",), problems)
    problems.extend(_wrong_texts(rule, ("on",), ("announcement", "partition"), "announcements"))
    return rule


def checked_sources(file: Json, place: Callable[[Path], str] = dotted) -> dict[str, dict[str, Json]]:
    """Return the sources of a file with their defaults; raises InvalidWorkflow with all problems."""
    problems = [*not_json(file)]
    named = {} if problems else checked(_SourcesFile, file, (), problems).get("sources", {})
    rules = {name: checked(SourceFields, raw, ("sources", name), problems) for name, raw in named.items()}
    for name, rule in rules.items():
        problems.extend(_wrong_texts(rule, ("sources", name), ("event", "headers"), "events"))
    if problems:
        raise InvalidWorkflow(sentences(problems, place))
    return rules


def quorum_of(rule: Mapping[str, Json]) -> int:
    """Return how many of its data sets a trigger needs."""
    return {"all": len(rule["datasets"]), "any": 1}.get(rule["when"]) or int(rule["when"].split()[0])


def _wrong_texts(rule: Mapping[str, Json], path: Path, names: tuple[str, ...], many: str) -> Iterator[Problem]:
    if len(compact(rule)) > _LONGEST_RULE:
        yield Problem(path, f"it has more than {_LONGEST_RULE:,} characters, and is computed for every event")
        return
    for place, text in texts(rule, ()):
        if place[0] in ("filter", "key", "batch", "debounce"):
            yield from _wrong((*path, *place), text, compile_expression, names)
        elif place[:3] in (("map", "announce", "checks"), ("map", "announce", "warn")):
            yield from _wrong((*path, *place), text, compile_expression, (*names, many, "key"))
        elif OPEN in text:
            yield from _wrong((*path, *place), text, compile_template, (*names, many, "key"))


def _wrong(path: Path, text: str, compiled: Callable[[str], Template], names: Collection[str]) -> Iterator[Problem]:
    known = References(names=frozenset(names))
    try:
        if compiled(text).asks | known != known:
            yield Problem(path, f"here, expressions know only these names: {', '.join(names)}")
    except TemplateProblem as problem:
        yield Problem(path, str(problem))


class Mention(NamedTuple):
    """A condition or a product, as it is written."""

    path: Path
    fields: Mapping[str, Json]

    @property
    def dataset(self) -> str:
        return str(self.fields.get("dataset", "")).partition("/")[0]

    def is_of_own_runs(self, definition: Mapping[str, Json]) -> bool:
        """Tell whether it is a window over the runs of the workflow that it is written in."""
        return self.fields.get("workflow") in (SELF, definition["workflow"])


def mentions(definition: Mapping[str, Json], field: str, path: Path = ()) -> Iterator[Mention]:
    """Yield all `awaits`, or all `produces`, of a checked definition and of the workflows within it."""
    tasks = (((*path, "tasks", name), task) for name, task in definition["tasks"].items() if field in task)
    for place, holder in ((path, definition), *tasks):
        for n, one in enumerate(listed(holder.get(field) or [])):
            yield Mention((*place, field, n), {"dataset": one} if isinstance(one, str) else one)
    for name, inner in (definition.get("workflows") or {}).items():
        yield from mentions(inner, field, ("workflows", name))


def own_loops(definition: Mapping[str, Json], trigger: Mapping[str, Json]) -> Iterator[Problem]:
    """Yield the places at which a checked workflow starts itself, or waits for its own future."""
    consumed = {pattern.partition("/")[0] for pattern in trigger.get("datasets", ())}
    for one in mentions(definition, "produces") if consumed else ():
        if one.dataset in consumed:
            loop = f"{one.dataset} → {definition['workflow']} → {one.dataset}"
            yield Problem(one.path, f"each run would start the next, in a loop: {loop}; produce another data set")
    for one in mentions(definition, "awaits"):
        if one.is_of_own_runs(definition) and read_window(one.fields["runs"]).last > 0:
            yield Problem(one.path, "it can never be met: each run would wait for a later one of its own workflow")
