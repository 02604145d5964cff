"""The settings that say how to react to events: a workflow's trigger (`on`), and administrators' event sources.

This module also finds a workflow's links to data sets and to other workflows, as far as its definition shows them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from functools import partial
from typing import Annotated, Any, Literal, NamedTuple, Self

from pydantic import (
    AfterValidator,
    Field,
    model_validator,
)

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.field_types import SecretReference
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    describe_value,
    find_non_json,
    format_problems,
)
from warrener.formats.yaml_shorthands import OneOrMany, ensure_list
from warrener.messages.base import NameText
from warrener.model.dataset_partitions import validate_partition_path
from warrener.scheduling.timetables.relative_windows import parse_window
from warrener.workflows.spec.base import SpecModel
from warrener.workflows.spec.data_fields import (
    SELF_WORKFLOW,
    ProducedDatasetSpec,
    RetainedDuration,
    ShortText,
    TopicName,
    validate_to_dict,
)
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import (
    Template,
    TemplateReferences,
    compile_expression,
    compile_template,
    iter_strings,
)
from warrener.workflows.templates.filters import TemplateError

MAX_SOURCES = 200
"""The maximum number of event sources in a project."""
MAX_EVENT_BYTES = 256 * 1024
_MAX_RULE_LENGTH = 16 * 1024
_QUORUM_PATTERN = re.compile(r"([1-9][0-9]?) of ([1-9][0-9]?)")
_ACTIONS = ("announce", "run", "signal", "external")
_DatasetPattern = Annotated[str, AfterValidator(partial(validate_partition_path, allow_wildcards=True))]


class _EventConsumerSpec(SpecModel):
    filter: ShortText | None = None
    """An expression. Events for which it is false are ignored."""
    key: ShortText | None = None
    """An expression that identifies an event, so that duplicates are ignored."""


class DatasetTriggerSpec(_EventConsumerSpec):
    """The data set announcements that start a deployed workflow."""

    datasets: Annotated[tuple[_DatasetPattern, ...], Field(min_length=1, max_length=20), OneOrMany()]
    """The data sets, or patterns of their partitions."""
    key: ShortText | None = None
    """An expression that groups the announcements for one run. The default is the partition."""
    when: str = "all"
    """How many of the data sets must have been announced: `all`, `any`, or for example `2 of 3`."""
    wait: PositiveDuration | None = None
    """How long to wait for all of the data sets after the first announcement for a key."""
    consume: Literal["each", "latest"] = "each"
    """Whether a run starts for each announcement, or one at a time for the latest."""
    params: dict[str, Any] = Field(default={})
    """The parameters of the runs. Templates can use `announcement` and `partition`."""
    logical_time: ShortText | None = None
    """A template for the logical time of the runs."""

    @model_validator(mode="after")
    def _validate_satisfiable(self) -> Self:
        found = _QUORUM_PATTERN.fullmatch(self.when)
        size = len(self.datasets)
        if self.when not in ("all", "any") and not (found and int(found[1]) <= int(found[2]) == size):
            raise ValueError(f'when: expected all, any, or "N of {size}", got {describe_value(self.when)}')
        return self


class EventActionSpec(SpecModel):
    """The action for an event, such as announcing a partition, running a workflow or signalling waiting tasks."""

    announce: ProducedDatasetSpec | None = None
    run: NameText | None = None
    params: dict[str, Any] = Field(default={})
    logical_time: ShortText | None = None
    signal: TopicName | None = None
    key: ShortText | None = None
    external: NameText | None = None

    @model_validator(mode="after")
    def _validate_single_action(self) -> Self:
        if sum(getattr(self, name) is not None for name in _ACTIONS) != 1:
            raise ValueError(f"must have exactly one of {', '.join(_ACTIONS)}")
        if ((self.params or self.logical_time) and not self.run) or (self.key and not self.signal):
            raise ValueError("params and logical_time require run, and key requires signal")
        return self


class EventSourceSpec(_EventConsumerSpec):
    """A source of incoming events, and the action that they cause.

    `rate` is the number of events per second that one gateway accepts.
    """

    map: EventActionSpec
    expire: RetainedDuration = timedelta(days=7)
    secret: SecretReference | None = None
    max_bytes: int = Field(default=64 * 1024, ge=1, le=MAX_EVENT_BYTES, strict=True)
    rate: int = Field(default=5_000, ge=1, le=1_000_000, strict=True)
    backlog: int = Field(default=10_000, ge=1, le=1_000_000, strict=True)


class _EventSourcesFileSpec(SpecModel):
    sources: dict[NameText, Any] = Field(min_length=1, max_length=MAX_SOURCES)


def parse_trigger(definition: Mapping[str, Json], problems: list[ValidationProblem]) -> dict[str, Json]:
    """Return a workflow's trigger with its defaults, or an empty dictionary if it has no trigger."""
    rule = (
        {}
        if definition.get("on") is None
        else validate_to_dict(DatasetTriggerSpec, definition["on"], ("on",), problems)
    )
    problems.extend(_validate_rule_templates(rule, ("on",), ("announcement", "partition"), ("announcements", "key")))
    return rule


def parse_sources(file: Json) -> dict[str, dict[str, Json]]:
    """Return the event sources in a file with their defaults. Raise `InvalidWorkflowError` with all problems."""
    problems = [*find_non_json(file)]
    raw_sources = {} if problems else validate_to_dict(_EventSourcesFileSpec, file, (), problems).get("sources", {})
    rules = {
        name: validate_to_dict(EventSourceSpec, raw, ("sources", name), problems) for name, raw in raw_sources.items()
    }
    for name, rule in rules.items():
        problems.extend(_validate_rule_templates(rule, ("sources", name), ("event", "headers"), ("key",)))
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return rules


def get_quorum(rule: Mapping[str, Json]) -> int:
    """Return how many of a trigger's data sets must be announced before it starts a run."""
    return {"all": len(rule["datasets"]), "any": 1}.get(rule["when"]) or int(rule["when"].split()[0])


def _validate_rule_templates(
    rule: Mapping[str, Json], path: JsonPath, names: tuple[str, ...], action_names: tuple[str, ...]
) -> Iterator[ValidationProblem]:
    if len(dump_json(rule)) > _MAX_RULE_LENGTH:
        yield ValidationProblem(
            path, f"the rule is evaluated for every event, so it can have at most {_MAX_RULE_LENGTH:,} characters"
        )
        return
    for subpath, text in iter_strings(rule, ()):
        if subpath[0] in ("filter", "key"):
            yield from _validate_rule_template((*path, *subpath), text, compile_expression, names)
        elif TEMPLATE_OPEN in text:
            yield from _validate_rule_template((*path, *subpath), text, compile_template, (*names, *action_names))


def _validate_rule_template(
    path: JsonPath, text: str, compile_text: Callable[[str], Template], names: Collection[str]
) -> Iterator[ValidationProblem]:
    allowed = TemplateReferences(names=frozenset(names))
    try:
        if compile_text(text).references | allowed != allowed:
            yield ValidationProblem(path, f"only these names are available here: {', '.join(names)}")
    except TemplateError as problem:
        yield ValidationProblem(path, str(problem))


class AwaitsOrProducesEntry(NamedTuple):
    """An entry of `awaits` or `produces`, as written in the definition."""

    path: JsonPath
    fields: Mapping[str, Json]

    @property
    def dataset(self) -> str:
        return str(self.fields.get("dataset", "")).partition("/")[0]

    def is_self_reference(self, definition: Mapping[str, Json]) -> bool:
        """Return whether the entry waits for runs of the workflow that contains it."""
        return self.fields.get("workflow") in (SELF_WORKFLOW, definition["workflow"])


def find_data_references(definition: Mapping[str, Json], field: str) -> Iterator[AwaitsOrProducesEntry]:
    """Yield all `awaits` or all `produces` entries of a validated definition."""
    tasks = ((("tasks", name), task) for name, task in definition["tasks"].items() if field in task)
    for holder_path, holder in (((), definition), *tasks):
        for n, entry in enumerate(ensure_list(holder.get(field) or [])):
            yield AwaitsOrProducesEntry(
                (*holder_path, field, n), {"dataset": entry} if isinstance(entry, str) else entry
            )


def find_self_loops(definition: Mapping[str, Json], trigger: Mapping[str, Json]) -> Iterator[ValidationProblem]:
    """Yield a problem wherever a validated workflow triggers itself or waits for its own future runs."""
    consumed = {pattern.partition("/")[0] for pattern in trigger.get("datasets", ())}
    for reference in find_data_references(definition, "produces") if consumed else ():
        if reference.dataset in consumed:
            loop = f"{reference.dataset} → {definition['workflow']} → {reference.dataset}"
            yield ValidationProblem(
                reference.path, f"each run would trigger the next in an endless loop: {loop}; produce another data set"
            )
    for reference in find_data_references(definition, "awaits"):
        if reference.is_self_reference(definition) and parse_window(reference.fields["runs"]).last > 0:
            yield ValidationProblem(
                reference.path,
                "the condition can never be met: each run would wait for a later run of the same workflow",
            )
