"""The data fields of a task: `awaits`, `produces`, `cache` and `defer`.

`awaits` lists conditions outside the run that the task waits for. All four fields are parsed to JSON with their
defaults filled in and their templates left unrendered.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from typing import Annotated, Any, Literal, NamedTuple, Self

from pydantic import AfterValidator, BaseModel, Field, ValidationError, model_validator

from warrener.files.transfers.base import load_transfer_class
from warrener.formats.duration_fields import Duration, PositiveDuration
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import SECOND, get_timezone
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    convert_validation_error,
    describe_value,
    format_name,
    has_scheme,
)
from warrener.formats.yaml_shorthands import (
    JsonSchemaTypeHint,
    OneOrMany,
    ShortForm,
    ShortFormModel,
    accept_boolean,
    ensure_list,
)
from warrener.messages.base import NameText
from warrener.model.dataset_partitions import validate_partition_path, validate_topic_name
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.timetables.relative_windows import MAX_WINDOW_MEMBERS, parse_window
from warrener.workflows.spec.base import SpecModel
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import Template, compile_expression, compile_template

SELF_WORKFLOW = "self"
EVENT_RETENTION = timedelta(days=30)
"""How long the event journal retains events."""


def _validate_data_path(text: str) -> str:
    """Validate the path of a data set partition, which may contain templates except in the data set's name.

    The name must be literal, so that it is known before any run which workflows read and write the data set.
    """
    validate_topic_name(text.partition("/")[0]) if TEMPLATE_OPEN in text else validate_partition_path(text)
    return text


def _validate_window(text: str) -> str:
    parse_window(text)
    return text


def _validate_timezone(name: str) -> str:
    return get_timezone(name).key


def _validate_within_retention(duration: timedelta) -> timedelta:
    if duration > EVENT_RETENTION:
        raise ValueError(f"events are kept for {EVENT_RETENTION.days} days; the maximum is {EVENT_RETENTION.days}d")
    return duration


def _validate_poll_interval(duration: timedelta) -> timedelta:
    if duration < SECOND:
        raise ValueError("must be 1s or more")
    return duration


ShortText = Annotated[str, Field(min_length=1, max_length=2_000)]
DataPath = Annotated[ShortText, AfterValidator(_validate_data_path)]
TopicName = Annotated[str, AfterValidator(validate_topic_name)]
RetainedDuration = Annotated[Duration, AfterValidator(_validate_within_retention)]
PollInterval = Annotated[Duration, AfterValidator(_validate_poll_interval)]
_WindowText = Annotated[ShortText, AfterValidator(_validate_window)]


class WaitConditionSpec(SpecModel):
    """The base class for wait conditions."""

    timeout: PositiveDuration | None = None
    """How long to wait. It counts from the first check, and is not reset by restarts."""


class _TimeWindowConditionSpec(WaitConditionSpec):
    zone: Annotated[str, AfterValidator(_validate_timezone)] | None = None
    """The time zone of the window. The default is the zone of the workflow's schedule, or else UTC."""
    at_least: int | None = Field(default=None, ge=1, le=MAX_WINDOW_MEMBERS, strict=True)
    """How many of the runs or partitions in the window are enough. The default is all of them."""

    def _validate_window_size(self, text: str, *, is_counted: bool) -> None:
        window = parse_window(text)
        if window.last > 0 and self.timeout is None:
            raise ValueError(f"{text} is in the future, so it needs a timeout, such as timeout: 2d")
        if (is_counted or window.counts_runs) and (self.at_least or 0) > window.size:
            raise ValueError(
                f"the condition can never be met: at_least is {self.at_least}, "
                f"but the window contains only {window.size}"
            )


class WorkflowRunsConditionSpec(_TimeWindowConditionSpec):
    """Waits for the runs of a workflow whose logical times lie in a time window."""

    workflow: NameText
    """The workflow whose runs to wait for, or `self`."""
    runs: _WindowText
    """The window of runs, relative to the logical time of this run."""
    before_first: Literal["ignore", "wait", "fail"] | None = None
    """What to do if the window reaches back before the workflow's first run.

    The default is `ignore` when a workflow waits for its own earlier runs, so that its first run can start. Otherwise
    it is `fail`.
    """
    skipped: Literal["ok", "fail"] = "fail"
    """Whether a skipped occurrence counts as met, or fails the wait."""
    failed: Literal["fail", "wait"] = "fail"
    """Whether a failed run fails the wait, or the task waits for it to be rerun."""

    @model_validator(mode="after")
    def _validate_satisfiable(self) -> Self:
        self._validate_window_size(self.runs, is_counted=False)
        return self


class DatasetConditionSpec(_TimeWindowConditionSpec):
    """Waits for one partition of a data set, or for one partition per `day` or `time` in a window."""

    dataset: DataPath
    """The path of the partition, which begins with the name of the data set."""
    days: _WindowText | None = None
    """A window of days, with one partition for each. `dataset` can use `day`."""
    times: _WindowText | None = None
    """A window of times, with one partition for each. `dataset` can use `time`."""
    step: int = Field(default=1, ge=1, le=10_000, strict=True)
    """The distance between the members of the window, in its unit."""
    max_age: PositiveDuration | None = None
    """The maximum age of the partition's version."""

    @model_validator(mode="after")
    def _validate_satisfiable(self) -> Self:
        text = self.days or self.times or "TODAY"
        window = parse_window(text)
        if (self.days and self.times) or window.counts_runs or (window.unit == "TODAY") == bool(self.times):
            raise ValueError("write either days: with TODAY, or times: with HOUR, MINUTE or SECOND")
        if window.size > MAX_WINDOW_MEMBERS * self.step:
            raise ValueError(f"a window can have at most {MAX_WINDOW_MEMBERS:,} partitions")
        if (self.days or self.times) and TEMPLATE_OPEN not in self.dataset:
            raise ValueError("each partition in the window needs its own name; write NAME/{{ day }} or NAME/{{ time }}")
        self._validate_window_size(text, is_counted=True)
        return self


class EventConditionSpec(WaitConditionSpec):
    """Waits until each of the named events has arrived, or until `first` such events have arrived."""

    event: Annotated[tuple[TopicName, ...], Field(min_length=1, max_length=20), OneOrMany()]
    """The name of the event, or a list of names."""
    key: ShortText | None = None
    """The key that the event must have."""
    match: ShortText | None = None
    """An expression over `event` that must be true."""
    lookback: RetainedDuration = timedelta(hours=1)
    """How long before the start of the wait the event may have arrived."""
    first: int | None = Field(default=None, ge=1, le=100, strict=True)
    """The number of events that is enough. The default is one of each name."""

    @model_validator(mode="after")
    def _validate_satisfiable(self) -> Self:
        if len({*self.event}) < len(self.event):
            raise ValueError("an event is listed twice; to wait for several events with the same name, set first: 2")
        if 1 < len(self.event) < (self.first or 0):
            raise ValueError(
                f"the condition can never be met: first is {self.first}, but only {len(self.event)} events are listed"
            )
        return self


class _SensorSpec(WaitConditionSpec):
    every: PollInterval = timedelta(seconds=30)
    """The interval between checks."""
    stable: Duration = timedelta()
    """How long the result must stay unchanged."""
    site: NameText | None = None
    """The site whose workers run the checks."""


class FileSensorSpec(_SensorSpec):
    """Waits for a file or directory, until its size is unchanged for `stable` or its `done` marker exists."""

    file: ShortText
    """The file or directory to wait for, or a pattern with `*` or `**` that at least one file must match."""
    done: ShortText | None = None
    """A marker file that signals that it is complete."""

    @model_validator(mode="after")
    def _validate_location(self) -> Self:
        if has_scheme(self.file) and TEMPLATE_OPEN not in self.file:
            load_transfer_class(self.file).validate_url(self.file)
        return self


class HttpSensorSpec(_SensorSpec):
    """Waits until a URL responds with status 200."""

    http: ShortText
    """The URL to wait for."""

    @model_validator(mode="after")
    def _validate_url(self) -> Self:
        if not self.http.startswith(("http://", "https://", TEMPLATE_OPEN)):
            raise ValueError("http: expected a URL such as https://host/path")
        return self


CONDITION_SPECS: Mapping[str, type[WaitConditionSpec]] = {
    "workflow": WorkflowRunsConditionSpec,
    "dataset": DatasetConditionSpec,
    "event": EventConditionSpec,
    "file": FileSensorSpec,
    "http": HttpSensorSpec,
}
CONDITION_TEMPLATE_FIELDS = ("dataset", "key", "file", "done", "http")
"""The condition fields that may contain templates."""


def get_condition_type(condition: Json) -> str | None:
    """Return the field that identifies a condition's type, or None unless there is exactly one such field."""
    found = [name for name in CONDITION_SPECS if name in condition] if isinstance(condition, dict) else []
    return found[0] if len(found) == 1 else None


MAX_CONDITIONS = 20
MAX_PRODUCED_DATASETS = 100
_Condition = WorkflowRunsConditionSpec | DatasetConditionSpec | EventConditionSpec | FileSensorSpec | HttpSensorSpec
AwaitsField = Annotated[Any, JsonSchemaTypeHint(_Condition | list[_Condition] | None)]
"""The `awaits` field of a task or a workflow, which `parse_awaits` validates."""
DEFER_TOKEN_ENV_VAR = "WARRENER_DEFER_TOKEN"  # noqa: S105 - a variable name, not a secret
_ATTEMPT_ENV_VAR_PATTERN = re.compile(r"WARRENER_(?:RUN|TASK|ATTEMPT|WORKER)[A-Z_]*")


class ProducedDatasetSpec(ShortFormModel):
    """A data set partition that the task announces as available when it succeeds."""

    short_form = ShortForm("dataset", (str,), "the path of a partition, or a mapping with dataset:")

    dataset: DataPath
    """The path of the partition, which begins with the name of the data set."""
    digest: ShortText | None = None
    """Identifies the partition's content."""
    uri: ShortText | None = None
    """The location of the data."""


class ResultCacheSpec(SpecModel):
    """Reuses the result of identical work."""

    key: ShortText = "auto"
    """A template that identifies the work. `auto` derives the key from the task and its inputs."""
    scope: Literal["task", "workflow", "owner", "project"] = "project"
    """Who shares the result. The default is `project` if a task requests the automatic key, and otherwise `task`."""
    ttl: PositiveDuration | None = None
    """How long the result may be reused. By default, it does not expire."""
    version: int = Field(default=1, ge=0, le=2**31, strict=True)
    """A number to increase in order to ignore earlier results."""
    inputs: Literal["digest", "fast"] = "digest"
    """With `fast`, a source of 16 MiB or more that is read in place counts by its size and time, not its content."""

    @model_validator(mode="before")
    @classmethod
    def _narrow_explicit_key(cls, fields: Json) -> Json:
        is_explicit = isinstance(fields, dict) and fields.get("key", "auto") != "auto"
        return {"scope": "task", **fields} if is_explicit else fields


CacheField = Annotated[ResultCacheSpec | None, accept_boolean(ResultCacheSpec, "{ttl: 7d}")]


class DeferredCompletionSpec(SpecModel):
    """Lets an external system complete the task later."""

    timeout: PositiveDuration | None = None
    """How long to wait for the completion."""
    every: PollInterval = timedelta(seconds=30)
    """The interval for polling an external job."""


def validate_to_dict(
    model: type[BaseModel], raw: Json, path: JsonPath, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Validate fields and return them as JSON, with defaults and without nulls. Return `{}` if they are invalid."""
    try:
        return model.model_validate(raw).model_dump(mode="json", exclude_none=True)
    except ValidationError as error:
        problems.extend(problem for problem, _ in convert_validation_error(error, model, path))
        return {}


def parse_awaits(raw: Json, path: JsonPath, problems: list[ValidationProblem]) -> list[dict[str, Json]]:
    """Parse the conditions in `awaits`."""
    conditions = [] if raw is None else ensure_list(raw)
    if len(conditions) > MAX_CONDITIONS:
        problems.append(
            ValidationProblem((*path, "awaits"), f"has {len(conditions):,} items, and the maximum is {MAX_CONDITIONS}")
        )
    found = []
    for n, condition in enumerate(conditions[:MAX_CONDITIONS]):
        item_path = (*path, "awaits", n)
        if (condition_type := get_condition_type(condition)) is None:
            got = (
                format_name(", ".join(condition))
                if isinstance(condition, dict) and condition
                else describe_value(condition)
            )
            message = f"expected a mapping with exactly one of {', '.join(CONDITION_SPECS)}, got {got}"
            problems.append(ValidationProblem(item_path, message))
        else:
            found.append(validate_to_dict(CONDITION_SPECS[condition_type], condition, item_path, problems))
    return found


class TaskDataFieldsSpec(SpecModel):
    """The task fields for waiting, producing data sets, caching results and deferring completion."""

    awaits: AwaitsField = None
    """Runs, data, events, files and URLs to wait for."""
    produces: (
        Annotated[tuple[ProducedDatasetSpec, ...], Field(max_length=MAX_PRODUCED_DATASETS), OneOrMany()] | None
    ) = None
    """The data set partitions that the task announces when it succeeds."""
    cache: CacheField = None
    """Reuses the result of identical work. This is the default for a command that declares `outputs`."""
    defer: Annotated[DeferredCompletionSpec | None, accept_boolean(DeferredCompletionSpec, "{timeout: 7d}")] = None
    """Lets an external system complete the task later."""


def parse_task_data(
    task: TaskDataFieldsSpec,
    fields: Mapping[str, Json],
    kind: TaskKind,
    path: JsonPath,
    problems: list[ValidationProblem],
) -> dict[str, Json]:
    """Return a task's `awaits`, `produces`, `cache` and `defer` fields as JSON. Most tasks have none of them.

    `fields` is the task as written.
    """
    data = {
        "awaits": parse_awaits(task.awaits, path, problems),
        **task.model_dump(mode="json", include={"produces", "cache", "defer"}, exclude_none=True),
    }
    data = {name: value for name, value in data.items() if value}
    problems.extend(ValidationProblem((*path, name), message) for name, message in _find_conflicts(data, fields, kind))
    return data


def _find_conflicts(data: Mapping[str, Json], fields: Mapping[str, Json], kind: TaskKind) -> Iterator[tuple[str, str]]:
    for name in ("cache", "defer"):
        if name in data and kind not in (TaskKind.JOB, TaskKind.CALL):
            yield name, "allowed only for a job or a call"
    if "produces" in data and kind in (TaskKind.SWITCH, TaskKind.APPROVE):
        yield "produces", "a switch or approval task cannot produce data"
    if "cache" in data and (variable := find_attempt_variable({**fields, "description": ""})):
        reason = f"the task uses {variable}, which is not part of the cache key"
        yield "cache", f"{reason}, so another run could get a wrong result"


def find_attempt_variable(spec: Json) -> str | None:
    """Return an environment variable that a task spec mentions, and whose value differs between runs or attempts."""
    found = _ATTEMPT_ENV_VAR_PATTERN.search(dump_json(spec))
    return None if found is None else found[0][:40]


def apply_data_settings(spec: dict[str, Json], kind: TaskKind, data: Mapping[str, Json]) -> dict[str, Json]:
    """Return a task's spec with the additions that `cache` and `defer` require.

    A function call gets `once: true`, and a job with `defer` gets its token in an environment variable.
    """
    if kind is TaskKind.CALL and ("cache" in data or "defer" in data):
        return {**spec, "once": True}
    if kind is TaskKind.JOB and "defer" in data and isinstance(env := spec.get("env", {}), dict):
        return {**spec, "env": env | {DEFER_TOKEN_ENV_VAR: "{{ defer_token }}"}}
    return spec


class DataFieldTemplate(NamedTuple):
    """A template or expression in a task's `awaits`, `produces` or `cache`, with the extra variables it may use."""

    path: JsonPath
    text: str
    compile_text: Callable[[str], Template]
    names: tuple[str, ...]


def iter_data_templates(data: Mapping[str, Json]) -> Iterator[DataFieldTemplate]:
    """Yield the templates and expressions in a task's `awaits`, `produces` and `cache` fields."""
    awaited = ("awaited",) * ("awaits" in data)
    for n, entry in enumerate(data.get("awaits", ())):
        names = ("day",) * ("days" in entry) + ("time",) * ("times" in entry)
        yield from (
            DataFieldTemplate(("awaits", n, field_name), entry[field_name], compile_template, names)
            for field_name in CONDITION_TEMPLATE_FIELDS
            if field_name in entry
        )
        if "match" in entry:
            yield DataFieldTemplate(("awaits", n, "match"), entry["match"], compile_expression, ("event",))
    for n, entry in enumerate(data.get("produces", ())):
        for field_name, value in entry.items():
            yield DataFieldTemplate(("produces", n, field_name), value, compile_template, ("output", *awaited))
    if "cache" in data:
        yield DataFieldTemplate(("cache", "key"), data["cache"]["key"], compile_template, awaited)


def split_map_data(
    data: Mapping[str, Json], variables: Collection[str], followed: Collection[str] = ()
) -> dict[str, Json]:
    """Split a task's `awaits`, `produces`, `cache` and `defer` into those for the whole task and those per item.

    The result has the former under `data` and the latter under `item_data`, which only a `for_each` task has. `cache`
    and `defer` always apply per item. The other entries do if they refer to the item, to the item's output, or to an
    upstream task that this task follows item by item.

    Args:
        data: The parsed fields.
        variables: The names of the item variables. There are none if the task has no `for_each`.
        followed: The names of the tasks that the task follows item by item.
    """
    if not variables:
        return {"data": data} if data else {}
    texts = [(template, template.compile_text(template.text).references) for template in iter_data_templates(data)]
    uses = {
        template.path[:2]
        for template, references in texts
        if references.names & ({*variables} - {*template.names} | {"output"}) or references.tasks & {*followed}
    }
    fields = {"cache", "defer", *(path[0] for path in uses)}
    if "awaits" in fields:
        uses |= {template.path[:2] for template, references in texts if "awaited" in references.names}
    parts: dict[str, Json] = {}
    for name, value in data.items():
        if name != "produces":
            parts.setdefault("item_data" if name in fields else "data", {})[name] = value
    for n, product in enumerate(data.get("produces", ())):
        part = parts.setdefault("item_data" if ("produces", n) in uses else "data", {})
        part.setdefault("produces", []).append(product)
    return parts
