"""The fields that all tasks share, and the parsed `TaskSpec`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, PlainValidator, field_validator

from warrener.formats.duration_fields import Duration, LeaseDuration, PositiveDuration
from warrener.formats.json_utils import Json
from warrener.formats.timezones import validate_wall_time
from warrener.formats.validation_messages import JsonPath, describe_value, format_name
from warrener.formats.yaml_shorthands import (
    JsonSchemaTypeHint,
    OneOrMany,
    ShortForm,
    ShortFormModel,
    accept_boolean,
)
from warrener.messages.base import NameText
from warrener.model.ids import is_valid_name
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.limits import (
    LIMIT_FAMILY_PATTERN,
    LIMIT_NAME_PATTERN,
    MAX_LIMIT_VALUE,
    MAX_LIMITS_PER_TASK,
    QUOTA_PREFIX,
    LimitUse,
    parse_rate,
)
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.retries import RetryPolicy
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import (
    ApprovalPolicy,
    OnLost,
    OnSiteLost,
    StartTimeoutBase,
    TaskPolicy,
)
from warrener.workflows.spec.base import SpecModel, TemplateText
from warrener.workflows.spec.batch_options import BatchOptions
from warrener.workflows.spec.control_flow import Dependency, DependencySpec, ForEachSpec, ItemRule
from warrener.workflows.spec.data_fields import CacheField, TaskDataFieldsSpec
from warrener.workflows.spec.external_jobs import EXTERNAL_FIELD, TOKEN_ARGUMENT, ExternalJobSpec
from warrener.workflows.spec.params import ParamDeclarations
from warrener.workflows.spec.placement import AffinitySpec, PreferenceList, RequirementList, SpreadSpec
from warrener.workflows.spec.resources import ResourcesSpec, drop_auto_memory
from warrener.workflows.spec.software import SoftwareSpec
from warrener.workflows.spec.task_kinds import (
    DriverSpec,
    EnvironmentTaskSpec,
    FunctionCallSpec,
    InputMode,
    OldOutputsRule,
    StageItemSpec,
    SwitchSpec,
    WaitSpec,
    Workdir,
    get_section_name,
    get_spec_path,
)
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_template


def get_limit_family(name: str) -> str:
    """Replace the templated part of a limit's name with `*`, so that `writer:{{ … }}` becomes `writer:*`.

    A name without a template is returned unchanged.
    """
    return f"{name.partition(TEMPLATE_OPEN)[0]}*" if TEMPLATE_OPEN in name else name


def validate_submit_time_template(text: str) -> str:
    """Raise `ValueError` unless all templates in `text` can be rendered at submission."""
    references = compile_template(text).references
    if references.is_deferred or references.attempt or references.names:
        raise ValueError("this is rendered at submission, so its templates can use only params and run")
    return text


def format_invalid_limit_name(name: str) -> str:
    """Return the error message for a name that a limit cannot have."""
    return (
        f"{describe_value(name)} is not a valid limit name; use up to 64 letters and digits, with . _ : - between them"
    )


def _validate_limit_name(name: str) -> str:
    if TEMPLATE_OPEN in name:
        validate_submit_time_template(name)
        if not LIMIT_FAMILY_PATTERN.fullmatch(get_limit_family(name)):
            raise ValueError("a templated limit name must begin with a fixed prefix, as in writer:{{ … }}")
    elif not LIMIT_NAME_PATTERN.fullmatch(name):
        raise ValueError(format_invalid_limit_name(name))
    if name.startswith(QUOTA_PREFIX):
        raise ValueError(f"limits named {QUOTA_PREFIX}… are reserved for the quotas of owners")
    return name


def _validate_rate(text: str) -> str:
    parse_rate(text)
    return text


class LimitUseSpec(ShortFormModel):
    """A task's use of a named concurrency limit that all runs share."""

    short_form = ShortForm("name", (str,), "names such as licence, or {name: tape, units: 2, keep: task}")

    name: Annotated[str, AfterValidator(_validate_limit_name)]
    """The name of the limit. After a fixed prefix, it can contain templates that use `params` and `run`."""
    units: int = Field(default=1, ge=1, le=MAX_LIMIT_VALUE, strict=True)
    """How many units of the limit the task uses."""
    keep: Literal["attempt", "task"] = "attempt"
    """Whether the limit is held until the attempt or the whole task ends."""

    def to_use(self) -> LimitUse:
        return LimitUse(self.name, self.units, self.keep)


def _reject_duplicate_limits(limits: tuple[LimitUseSpec, ...]) -> tuple[LimitUseSpec, ...]:
    for name, count in Counter(limit.name for limit in limits).items():
        if count > 1:
            raise ValueError(f"{format_name(name)} is listed twice")
    return limits


LimitList = Annotated[
    tuple[LimitUseSpec, ...],
    Field(max_length=MAX_LIMITS_PER_TASK),
    OneOrMany(),
    AfterValidator(_reject_duplicate_limits),
]


def _validate_name(label: str, value: Json) -> str:
    if not isinstance(value, str) or not is_valid_name(value):
        raise ValueError(f"expected the name of {label} (a-z, 0-9, _ and -), got {describe_value(value)}")
    return value


SiteName = Annotated[str, PlainValidator(partial(_validate_name, "a site"), json_schema_input_type=NameText)]
ClassName = Annotated[str, PlainValidator(partial(_validate_name, "a class"), json_schema_input_type=NameText)]
Priority = Annotated[int, Field(ge=0, le=9, strict=True)]


class TaskDefaultsSpec(SpecModel):
    """The task fields that can also be set in the workflow's `defaults`."""

    priority: Priority = DEFAULT_PRIORITY
    """A number from 0 to 9. Tasks with a higher priority start first."""
    slots: int = Field(default=1, ge=1, le=10_000, strict=True)
    """How many worker slots the task uses."""
    timeout: Annotated[PositiveDuration | None, JsonSchemaTypeHint(PositiveDuration | TemplateText | None)] = None
    """How long one attempt may run. For a job, it can have templates."""
    lease: LeaseDuration | None = None
    """How long an attempt may go without a heartbeat. Use several minutes for work that should survive outages."""
    start_timeout: Duration | None = None
    """How long the task may wait to start. It expires if it has not started by then."""
    start_timeout_from: StartTimeoutBase = "ready"
    """The time from which `start_timeout` is counted."""
    deadline: Duration | None = None
    """When the result is due, counted from the start of the run."""
    deadline_at: Annotated[str, AfterValidator(validate_wall_time)] | None = None
    """The time of day at which the result is due: `06:00`, or `06:00 Europe/Berlin`."""
    expected_duration: Duration | None = None
    """The expected run time. By default, it is estimated from earlier runs."""
    retries: RetryPolicy = RetryPolicy()
    """How often, when and for which causes a failed task is retried."""
    on_lost: OnLost = "retry"
    """What happens if the task's worker is lost: the task is requeued, held for an operator, or failed."""
    on_site_lost: OnSiteLost = "wait"
    """Whether the task waits or fails if its run's site becomes unavailable."""
    limits: LimitList = ()
    """Named concurrency limits that all runs share. Set their values with `warrener admin set limit/NAME`."""
    task_class: ClassName = ""
    """The task class, such as `urgent` or `batch`. It provides defaults for fields that are not set."""
    requires: RequirementList = ()
    """Conditions that the worker must meet, such as `memory >= 64GiB`."""
    prefer: PreferenceList = ()
    """Conditions that the worker should preferably meet."""
    spread: SpreadSpec | None = None
    """Anti-affinity: spreads the tasks of a run that have this field across locations."""
    together: AffinitySpec | None = None
    """Affinity: runs the task where other tasks of its run ran."""


JOB_DEFAULT_FIELDS = ("resources", "target_options", "workdir", "input_mode", "old_outputs")
"""The fields of `defaults` that apply only to jobs."""


class WorkflowDefaultsSpec(SoftwareSpec, TaskDefaultsSpec):
    """Default values for the fields of all tasks."""

    cache: CacheField = None
    """`false` turns caching off. `true`, or options without `key`, cache every job and call that can be cached."""
    resources: Annotated[ResourcesSpec | None, BeforeValidator(drop_auto_memory)] = None
    """The resources of every job. A job's own `resources` override them one by one."""
    target_options: BatchOptions = Field(default={})
    """The batch system options of every job. A job's own `target_options` override them one by one."""
    workdir: Workdir | None = None
    """The `workdir` of every job that has none."""
    input_mode: InputMode | None = None
    """The `input_mode` of every job that has none."""
    old_outputs: OldOutputsRule | None = None
    """The `old_outputs` of every job that has none."""

    @field_validator("cache")
    @classmethod
    def _reject_key(cls, cache: CacheField) -> CacheField:
        if cache is not None and cache.key != "auto":
            raise ValueError("a key identifies the work of one task; move it to that task")
        return cache


def _validate_condition(value: Json) -> str | bool:
    if not isinstance(value, (str, bool)):
        raise ValueError(f"expected an expression such as params.size > 10, got {describe_value(value)}")  # noqa: TRY004
    return value


WhenCondition = Annotated[str | bool, PlainValidator(_validate_condition, json_schema_input_type=str | bool)]


class ApprovalGateSpec(ApprovalPolicy):
    """The `approve` field of a task."""

    fields: Annotated[Any, JsonSchemaTypeHint(ParamDeclarations)] = None
    """The values to request, declared like parameters. The response becomes the task's output."""

    def to_policy(self) -> ApprovalPolicy:
        return ApprovalPolicy(timeout=self.timeout, default=self.default)


KIND_FIELDS = {
    **{get_section_name(kind): kind for kind in TaskKind if kind not in (TaskKind.JOB, TaskKind.APPROVE)},
    EXTERNAL_FIELD: TaskKind.CALL,
}
"""The sections that say what a task does. A task has exactly one, unless it has a command or `approve.fields`."""


def _require_one_kind(schema: dict[str, Any]) -> None:
    requests_values = {"required": ["approve"], "properties": {"approve": {"type": "object", "required": ["fields"]}}}
    schema["oneOf"] = [*({"required": [name]} for name in KIND_FIELDS), requests_values]


class TaskFieldsSpec(TaskDataFieldsSpec, TaskDefaultsSpec):
    """A task.

    `needs`, the `KIND_FIELDS` and the fields of `JobSpec` are validated separately, so that tasks that differ only in
    those share one instance.
    """

    model_config = ConfigDict(json_schema_extra=_require_one_kind)

    needs: Annotated[Any, JsonSchemaTypeHint(list[DependencySpec])] = ()
    """The tasks that must succeed first. Those that write its inputs or that it refers to are added automatically."""
    site: SiteName = ""
    """The site where the task runs, if it differs from the run's site."""
    rate_limit: Annotated[str, AfterValidator(_validate_rate)] | None = None
    """How often the task may start, such as `100/1m`, in all runs of the project. An administrator can override it."""
    join: JoinMode = JoinMode.ALL_SUCCEEDED
    """Which dependencies must be met: all, at least one with none failed, any one, or all with any outcome."""
    when: WhenCondition = True
    """An expression such as `params.year > 2000`. If it is false, the task is skipped."""
    handles_failure: bool = Field(default=False, strict=True)
    """Whether the task handles the upstream failures that it follows, so that the run can still succeed."""
    allow_failure: bool = Field(default=False, strict=True)
    """Whether the run can succeed even if this task fails."""
    for_each: ForEachSpec | None = None
    """Runs the task once for each item of a list, of an expression that gives a list, or for each match of a glob."""
    delay: Duration | None = None
    """How long the task waits after it could otherwise start."""
    approve: Annotated[ApprovalGateSpec | None, accept_boolean(ApprovalGateSpec, "{timeout: 2h}")] = None
    """Requires manual approval before the task starts. With `fields`, the task only collects the response."""
    group: str | None = Field(default=None, min_length=1, max_length=128)
    """A name under which the task is shown and counted together with others."""
    description: str = ""
    """A description of the task."""
    environment: Annotated[Any, JsonSchemaTypeHint(EnvironmentTaskSpec)] = None
    """An environment to build in advance."""
    stage: Annotated[Any, JsonSchemaTypeHint(Annotated[list[StageItemSpec | TemplateText], Field(min_length=1)])] = None
    """The files to stage in or out, in order."""
    call: Annotated[Any, JsonSchemaTypeHint(FunctionCallSpec)] = None
    """A call of a Python function in your own worker."""
    external: Annotated[Any, JsonSchemaTypeHint(ExternalJobSpec)] = None
    """A job that an external system runs."""
    wait: Annotated[Any, JsonSchemaTypeHint(WaitSpec)] = None
    """Does no work, and only waits for the task's `delay`, `awaits` or `approve`. Write `wait: {}`."""
    driver: Annotated[Any, JsonSchemaTypeHint(DriverSpec)] = None
    """Keeps the run open while an outside program, such as Snakemake, supplies its tasks. Write `driver: {}`."""
    switch: Annotated[Any, JsonSchemaTypeHint(SwitchSpec)] = None
    """Selects one case and does no other work. Tasks depend on a case with `needs: [{task: …, case: …}]`."""


@dataclass(frozen=True, slots=True)
class TaskSpec:
    """A parsed task with the defaults applied. `spec` is its kind-specific spec, with templates unrendered.

    Tasks that share the same `spec` object differ only in their names and dependencies.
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
    inherits_items: bool = False
    """Whether the task has no `for_each` of its own, but gets its items from other maps."""
    item_rule: ItemRule = ItemRule()  # noqa: RUF009 - it is immutable
    explicit_fields: frozenset[str] = frozenset()
    """Which of `priority` and `retries` the workflow sets explicitly. A task class does not override them."""
    templated_limits: tuple[LimitUse, ...] = ()
    """The task's limits whose names contain templates. The other limits are in `scheduling_key`."""
    data: dict[str, Json] = field(default_factory=dict)
    """The task's data fields, as returned by `parse_task_data`."""
    uncached_reason: str = ""
    """Why the task is not cached, if the default would otherwise apply to it."""
    environment: str = ""
    """The name of the generated task that builds the job's software."""
    source_path: JsonPath = ()
    """For such a generated task, where its fields are written."""
    role: TaskRole = TaskRole.TASK

    @property
    def task_path(self) -> JsonPath:
        return ("publish",) if self.role is TaskRole.PUBLISH else self.source_path or ("tasks", self.name)

    @property
    def spec_path(self) -> JsonPath:
        """The location of the kind-specific fields in the definition as written."""
        if self.source_path or self.role is TaskRole.PUBLISH:
            return self.task_path
        args = self.spec.get("args")
        if isinstance(args, dict) and TOKEN_ARGUMENT in args:
            return ("tasks", self.name, EXTERNAL_FIELD)
        return get_spec_path(self.name, self.kind)


CACHE_OFF_REASON = "it has cache: false"
"""The `uncached_reason` of a task that turns caching off itself."""


def merge_defaults(defaults: Mapping[str, Json], fields: Mapping[str, Json]) -> dict[str, Json]:
    """Apply defaults to `fields`. `retries`, `resources` and `target_options` are merged field by field."""
    merged = {**defaults, **fields}
    default_retry, task_retry = (_normalize_retry(part.get("retries")) for part in (defaults, fields))
    if default_retry is not None and task_retry is not None:
        merged["retries"] = {**default_retry, **task_retry}
    for name in ("resources", "target_options"):
        if all(isinstance(part.get(name), dict) for part in (defaults, fields)):
            merged[name] = defaults[name] | fields[name]
    return merged


def _normalize_retry(retry: Json) -> dict[str, Json] | None:
    if isinstance(retry, int) and not isinstance(retry, bool):
        return {"count": retry}
    return retry if isinstance(retry, dict) else None
