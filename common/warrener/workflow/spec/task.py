"""The fields that all tasks share, the parsed `TaskSpec`, and the settings that a child run inherits.

Moving tasks into a sub-workflow must not change the settings that apply to them. The scheduler therefore starts a child
run from a definition that already contains the settings inherited from the calling task and the enclosing workflow.
Everything that later reads that definition, such as generated tasks, revisions and nested sub-workflows, sees these
settings without knowing where they came from.

Most settings become `defaults` of the sub-workflow, which its own defaults and tasks can override. The constraints that
the calling task sets itself (`limits` and `requires`) cannot be overridden, and go into the `inherited` field.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator

from warrener.core.errors import FailureCause
from warrener.core.ids import is_valid_name
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.core.validation import JsonPath, describe_value, format_name
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.limits import (
    KEEP_FOR_ATTEMPT,
    KEEP_FOR_TASK,
    KEEP_SCOPES,
    LIMIT_FAMILY_PATTERN,
    LIMIT_NAME_PATTERN,
    MAX_LIMIT_VALUE,
    MAX_LIMITS_PER_TASK,
    QUOTA_PREFIX,
    LimitUse,
)
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.retries import Duration, LeaseDuration, PositiveDuration, RetryPolicy
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import (
    AbortOnSpec,
    ApprovalPolicy,
    OnLost,
    OnSiteLost,
    StartTimeoutBase,
    TaskPolicy,
)
from warrener.scheduling.timetables.deadlines import validate_wall_time
from warrener.workflow.spec.base import SpecModel, ensure_list
from warrener.workflow.spec.control_flow import Dependency, ForEachSpec, MapChain, RepeatSpec
from warrener.workflow.spec.external import EXTERNAL_FIELD, TOKEN_ARGUMENT
from warrener.workflow.spec.policy import AffinitySpec, PreferenceList, RequirementList, SpreadSpec
from warrener.workflow.templates import TEMPLATE_OPEN
from warrener.workflow.templates.compiler import compile_template


def _parse_limits(value: Json) -> tuple[LimitUse, ...]:
    """Parse `limits`. Each entry is a name, or a mapping with `name`, `units` and `keep`."""
    if isinstance(value, tuple):
        return value
    found: dict[str, LimitUse] = {}
    for use in map(_parse_limit, value if isinstance(value, list) else [value]):
        if found.setdefault(use.name, use) is not use:
            raise ValueError(f"{format_name(use.name)} is listed twice")
    if len(found) > MAX_LIMITS_PER_TASK:
        raise ValueError(f"a task can have at most {MAX_LIMITS_PER_TASK} limits")
    return tuple(found.values())


def _parse_limit(raw: Json) -> LimitUse:
    fields = raw if isinstance(raw, dict) else {"name": raw}
    name, units, keep = fields.get("name"), fields.get("units", 1), fields.get("keep", KEEP_FOR_ATTEMPT)
    if (
        fields.keys() - {"name", "units", "keep"}
        or not isinstance(name, str)
        or not (LIMIT_NAME_PATTERN.fullmatch(name) or TEMPLATE_OPEN in name)
    ):
        raise ValueError(
            f"expected names such as licence, or {{name: tape, units: 2, keep: task}}, got {describe_value(raw)}"
        )
    if TEMPLATE_OPEN in name:
        validate_submit_time_template(name)
        if not LIMIT_FAMILY_PATTERN.fullmatch(get_limit_family(name)):
            raise ValueError("a templated limit name must begin with a fixed prefix, as in writer:{{ … }}")
    if name.startswith(QUOTA_PREFIX):
        raise ValueError(f"limits named {QUOTA_PREFIX}… are reserved for the quotas of owners")
    if type(units) is not int or not 1 <= units <= MAX_LIMIT_VALUE:
        raise ValueError(
            f"the units of {format_name(name)} must be a whole number from 1 to {MAX_LIMIT_VALUE:,}, "
            f"got {describe_value(units)}"
        )
    if keep not in KEEP_SCOPES:
        raise ValueError(f"keep: expected attempt or task, got {describe_value(keep)}")
    return LimitUse(name, units, keep)


def get_limit_family(name: str) -> str:
    """Return the limit family of a templated name, such as `writer:*`. Return any other name unchanged."""
    return f"{name.partition(TEMPLATE_OPEN)[0]}*" if TEMPLATE_OPEN in name else name


def validate_submit_time_template(text: str) -> str:
    """Raise `ValueError` unless all templates in `text` can be rendered at submission."""
    references = compile_template(text).references
    if references.is_deferred or references.attempt or references.names:
        raise ValueError("this is rendered at submission, so its templates can use only params and run")
    return text


LimitList = Annotated[tuple[LimitUse, ...], PlainValidator(_parse_limits)]


def _validate_name(label: str, value: Json) -> str:
    if not isinstance(value, str) or not is_valid_name(value):
        raise ValueError(f"expected the name of {label} (a-z, 0-9 and -), got {describe_value(value)}")
    return value


SiteName = Annotated[str, PlainValidator(partial(_validate_name, "a site"))]
ClassName = Annotated[str, PlainValidator(partial(_validate_name, "a class"))]


class TaskDefaultsSpec(SpecModel):
    """The task fields that can also be set in the workflow's `defaults`."""

    priority: int = Field(default=DEFAULT_PRIORITY, ge=0, le=9, strict=True)
    slots: int = Field(default=1, ge=1, le=10_000, strict=True)
    timeout: PositiveDuration | None = None
    lease: LeaseDuration | None = None
    start_timeout: Duration | None = None
    start_timeout_from: StartTimeoutBase = "ready"
    deadline: Duration | None = None
    deadline_at: Annotated[str, AfterValidator(validate_wall_time)] | None = None
    expected_duration: Duration | None = None
    retry: RetryPolicy = RetryPolicy()
    on_lost: OnLost = "retry"
    on_site_lost: OnSiteLost = "wait"
    limits: LimitList = ()
    task_class: ClassName = Field(default="", alias="class")
    requires: RequirementList = ()
    prefer: PreferenceList = ()
    spread: SpreadSpec | None = None
    together: AffinitySpec | None = None


def _validate_condition(value: Json) -> str | bool:
    if not isinstance(value, (str, bool)):
        raise ValueError(f"expected an expression such as params.size > 10, got {describe_value(value)}")  # noqa: TRY004
    return value


def _parse_approval(value: Json) -> Json:
    """Expand the boolean short form of `approve`."""
    if isinstance(value, bool):
        return ApprovalPolicy() if value else None
    if not isinstance(value, (dict, ApprovalPolicy)):
        raise ValueError(f"expected true, or a mapping such as {{timeout: 2h}}, got {describe_value(value)}")  # noqa: TRY004
    return value


WhenCondition = Annotated[str | bool, PlainValidator(_validate_condition)]
ApprovalField = Annotated[ApprovalPolicy | None, BeforeValidator(_parse_approval)]


class CleanupSpec(SpecModel):
    """The `cleanup` field. `of` is the name of the task to clean up after."""

    of: str = Field(min_length=1, max_length=128)


class TaskFieldsSpec(TaskDefaultsSpec):
    """All fields of a task. The kind-specific sections are validated separately."""

    needs: Any = ()
    site: SiteName = ""
    join: JoinMode = JoinMode.ALL_SUCCEEDED
    when: WhenCondition = True
    handles_failure: bool = Field(default=False, strict=True)
    allow_failure: bool = Field(default=False, strict=True)
    for_each: Any = None
    awaits: Any = None
    produces: Any = None
    cache: Any = None
    defer: Any = None
    delay: Duration | None = None
    approve: ApprovalField = None
    abort_on: AbortOnSpec | None = None
    sets_result: bool = Field(default=False, strict=True)
    generates_tasks: bool = Field(default=False, strict=True)
    generated_by: str | None = None
    repeat: RepeatSpec | None = None
    cleanup: CleanupSpec | None = None
    group: str | None = Field(default=None, min_length=1, max_length=128)
    description: str = ""
    env: Any = None
    stage: Any = None
    job: Any = None
    call: Any = None
    external: Any = None
    switch: Any = None
    workflow: Any = None
    params: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class TaskSpec:
    """A parsed task with the defaults applied. `section` is its kind-specific spec, with templates unrendered.

    Tasks that share the same `section` object differ only in their names and dependencies.
    """

    name: str
    kind: TaskKind
    scheduling_key: SchedulingKey
    spec: dict[str, Json]
    needs: tuple[Dependency, ...] = ()
    priority: int = 0
    slots: int = 1
    policy: TaskPolicy = field(default_factory=TaskPolicy)
    when: str | None = None
    """The expression that decides whether the task runs."""
    for_each: ForEachSpec | None = None
    """The items that the task runs for."""
    cleanup_of: str | None = None
    """The name of the task that this task cleans up after."""
    repeat: RepeatSpec | None = None
    chain: MapChain | None = None
    """The chain of maps whose items the task follows."""
    explicit_fields: frozenset[str] = frozenset()
    """Which of `priority` and `retry` the workflow sets explicitly. A task class does not override them."""
    templated_limits: tuple[LimitUse, ...] = ()
    """The task's limits whose names contain templates. The other limits are in `scheduling_key`."""
    data: dict[str, Json] = field(default_factory=dict)
    """The task's data fields, as returned by `parse_task_data`."""
    generated_by: str | None = None
    """The name of the task that generated this task."""

    @property
    def task_path(self) -> JsonPath:
        return "tasks", self.name

    @property
    def spec_path(self) -> JsonPath:
        args = self.spec.get("args")
        return (
            "tasks",
            self.name,
            EXTERNAL_FIELD if isinstance(args, dict) and TOKEN_ARGUMENT in args else self.kind.value,
        )


INHERITED_FIELD = "inherited"
"""The top-level field that the scheduler adds to the definition of a child run."""
_WORKER_FIELDS = (
    "slots",
    "lease",
    "start_timeout",
    "start_timeout_from",
    "on_lost",
    "on_site_lost",
    "prefer",
    "spread",
    "together",
)
"""The fields that apply only to tasks that run on a worker."""
_DEFAULTS_ONLY_FIELDS = ("timeout", "expected_duration")
"""The fields that apply to the child run as a whole if the calling task sets them itself."""


class InheritedSpec(SpecModel):
    """The settings of a child run that its tasks cannot override."""

    workflows: tuple[str, ...] = Field(default=(), max_length=100)
    """The names of the enclosing workflows, outermost first."""
    limits: LimitList = ()
    requires: RequirementList = ()
    zone: str | None = Field(default=None, max_length=100)
    """The time zone of the outermost workflow's schedule."""

    def apply_to(self, task: TaskFieldsSpec) -> TaskFieldsSpec:
        """Return the fields of a task with the inherited constraints added."""
        if not (self.limits or self.requires):
            return task
        requires = tuple(dict.fromkeys((*self.requires, *task.requires)))
        return task.model_copy(update={"limits": _merge_limits(*self.limits, *task.limits), "requires": requires})


def apply_inheritance(
    outer: Mapping[str, Any], task: Mapping[str, Any], inner: Mapping[str, Any], resolve: Callable[[LimitUse], LimitUse]
) -> dict[str, Json]:
    """Return the definition of a child run, including the inherited settings.

    Args:
        outer: The validated definition of the parent run.
        task: The calling task, as written.
        inner: The validated definition of the sub-workflow.
        resolve: Renders the templates in a limit name with the parameters of the parent run.
    """
    outer_defaults, outer_inherited = outer.get("defaults", {}), outer.get(INHERITED_FIELD, {})

    def resolve_limits(fields: Mapping[str, Any]) -> list[LimitUse]:
        return [*map(resolve, TaskDefaultsSpec.model_validate({"limits": fields.get("limits", [])}).limits)]

    defaults = {
        name: outer_defaults[name] for name in (*_WORKER_FIELDS, *_DEFAULTS_ONLY_FIELDS) if name in outer_defaults
    }
    defaults |= {name: task[name] for name in _WORKER_FIELDS if name in task}
    if "limits" in outer_defaults and "limits" not in task:
        defaults["limits"] = [use._asdict() for use in _merge_limits(*resolve_limits(outer_defaults))]
    if "requires" in outer_defaults and "requires" not in task:
        defaults["requires"] = outer_defaults["requires"]
    if should_retry_whole_run(outer_defaults, task):
        # This also disables the retries of a task class. Otherwise the two retry counts would multiply.
        defaults["retry"] = 0
    elif "retry" in outer_defaults:
        defaults["retry"] = outer_defaults["retry"]
    schedule = outer.get("schedule")
    inherited = {
        "workflows": [*outer_inherited.get("workflows", ()), outer["workflow"]],
        "limits": [use._asdict() for use in _merge_limits(*resolve_limits(outer_inherited), *resolve_limits(task))],
        "requires": [
            *dict.fromkeys((*ensure_list(outer_inherited.get("requires", [])), *ensure_list(task.get("requires", []))))
        ],
        "zone": schedule.get("zone") if isinstance(schedule, dict) else outer_inherited.get("zone"),
    }
    result = {**inner, INHERITED_FIELD: {name: value for name, value in inherited.items() if value}}
    if defaults:
        result["defaults"] = merge_defaults(defaults, inner.get("defaults", {}))
    if "on_failure" in outer:
        result.setdefault("on_failure", outer["on_failure"])
    if outer.get("site") and not any(
        "stage" in inner_task and inner_task.get("site") for inner_task in inner["tasks"].values()
    ):
        result.setdefault("site", outer["site"])
    if (maximum := outer.get("max_parallel")) is not None:  # The throttles of the two runs then share their slots.
        result["max_parallel"] = min(maximum, inner.get("max_parallel") or maximum)
    return result


def should_retry_whole_run(defaults: Mapping[str, Json], task: Mapping[str, Json]) -> bool:
    """Return whether `retry` applies to a sub-workflow task itself, rather than to each task of its child run."""
    default_retry = defaults.get("retry")
    return "retry" in task or (
        isinstance(default_retry, dict) and not default_retry.keys().isdisjoint(("child", "change"))
    )


def find_unsupported_fields(task: TaskFieldsSpec, raw_fields: Mapping[str, Json]) -> Iterator[tuple[str, str]]:
    """Yield the fields that cannot take effect on a sub-workflow task, each with its error message."""
    advice = "move it to a task of the sub-workflow"
    if "limits" in raw_fields and any(use.keep == KEEP_FOR_TASK for use in task.limits):
        message = (
            "each task of the sub-workflow acquires the limit separately, so it cannot be kept for the whole child run"
        )
        yield (
            "limits",
            f"{message}; remove keep, or limit the number of child runs with a group or for_each.max_parallel",
        )
    if task.generates_tasks:
        yield "generates_tasks", f"the output of a sub-workflow cannot add tasks; {advice}"
    if task.abort_on is not None:
        yield "abort_on", f"a sub-workflow has no exit code; {advice}"
    if task.together is not None and task.together.tasks:
        yield "together", "the tasks of a sub-workflow cannot be placed with tasks outside it; remove `with`"
    retry = raw_fields.get("retry")
    if (
        isinstance(retry, dict)
        and retry.get("on")
        and not any(map(task.retry.should_retry, (FailureCause.ERROR, FailureCause.TIMEOUT)))
    ):
        yield "retry", f"a sub-workflow fails only with the causes error and timeout; list these in `on`, or {advice}"


def merge_defaults(defaults: Mapping[str, Json], fields: Mapping[str, Json]) -> dict[str, Json]:
    """Return `fields` with the defaults applied. The defaults for `retry` are merged field by field."""
    merged = {**defaults, **fields}
    default_retry, task_retry = (_normalize_retry(part.get("retry")) for part in (defaults, fields))
    if default_retry is not None and task_retry is not None:
        merged["retry"] = {**default_retry, **task_retry}
    return merged


def _normalize_retry(retry: Json) -> dict[str, Json] | None:
    if isinstance(retry, int) and not isinstance(retry, bool):
        return {"count": retry}
    return retry if isinstance(retry, dict) else None


def _merge_limits(*uses: LimitUse) -> tuple[LimitUse, ...]:
    """Return each limit once, with its largest `units` and its longest `keep`."""
    found: dict[str, LimitUse] = {}
    for use in uses:
        other = found.get(use.name, use)
        found[use.name] = LimitUse(
            use.name, max(use.units, other.units), use.keep if other.keep == KEEP_FOR_ATTEMPT else other.keep
        )
    return tuple(found.values())
