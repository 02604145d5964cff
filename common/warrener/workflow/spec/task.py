"""The fields of a task, and the task that they make.

What an inner run inherits from its task and from the enclosing workflow.

Moving tasks into a sub-workflow must not change the settings that apply to them. So the scheduler starts an inner run
from a definition that already contains the inherited settings. Everything that later reads that definition, such as
added tasks, revisions and deeper levels, sees them without knowing where they came from.

Most settings become `defaults` of the inner workflow, which its own defaults and tasks can override. Constraints that
the calling task names itself (`limits` and `requires`) cannot be overridden, and go into the field `inherited`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator

from warrener.core import task_queues
from warrener.core.errors import Cause
from warrener.core.ids import is_name
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.validation import Path, printable, show
from warrener.scheduling.joins import Join
from warrener.scheduling.limits import ATTEMPT, FAMILY, KEEPS, LARGEST, MOST_LIMITS, NAME, QUOTA, TASK, Use
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.retries import Duration, LeaseDuration, PositiveDuration, Retry
from warrener.scheduling.timetables.deadlines import check_wall_time
from warrener.workflow.spec.base import Written, listed
from warrener.workflow.spec.control_flow import Behind, ForEachFields, Needed, Repeat
from warrener.workflow.spec.external import FRAMEWORK, TOKEN_ARGUMENT
from warrener.workflow.spec.policy import (
    AbortOn,
    Approve,
    GraceFrom,
    OnLost,
    OnSiteLost,
    Policy,
    Prefer,
    Requires,
    Spread,
    Togetherness,
)
from warrener.workflow.templates.compiler import OPEN, compile_template


def _limits(value: Json) -> tuple[Use, ...]:
    """Read `limits`: names, or mappings with a name, a weight and `keep`."""
    if isinstance(value, tuple):
        return value
    found: dict[str, Use] = {}
    for use in map(_use, value if isinstance(value, list) else [value]):
        if found.setdefault(use.name, use) is not use:
            raise ValueError(f"{printable(use.name)} is named twice")
    if len(found) > MOST_LIMITS:
        raise ValueError(f"a task has at most {MOST_LIMITS} limits")
    return tuple(found.values())


def _use(one: Json) -> Use:
    fields = one if isinstance(one, dict) else {"name": one}
    name, weight, keep = fields.get("name"), fields.get("weight", 1), fields.get("keep", ATTEMPT)
    if (
        fields.keys() - {"name", "weight", "keep"}
        or not isinstance(name, str)
        or not (NAME.fullmatch(name) or OPEN in name)
    ):
        raise ValueError(f"expected names such as licence, or {{name: tape, weight: 2, keep: task}}, got {show(one)}")
    if OPEN in name:
        check_early(name)
        if not FAMILY.fullmatch(family_of(name)):
            raise ValueError(
                "a name with a template could be any limit: begin it with its family, as in writer:{{ … }}"
            )
    if name.startswith(QUOTA):
        raise ValueError(f"the limits {QUOTA}… are the quotas of owners, which no task names")
    if type(weight) is not int or not 1 <= weight <= LARGEST:
        raise ValueError(f"the weight of {printable(name)} is a whole number from 1 to {LARGEST:,}, got {show(weight)}")
    if keep not in KEEPS:
        raise ValueError(f"keep: expected attempt or task, got {show(keep)}")
    return Use(name, weight, keep)


def family_of(name: str) -> str:
    """Return the family of a limit's name that has templates; any other name as it is."""
    return f"{name.partition(OPEN)[0]}*" if OPEN in name else name


def check_early(text: str) -> str:
    """Raise ValueError unless the templates of a text can be filled in at submission."""
    asks = compile_template(text).asks
    if asks.later or asks.attempt or asks.names:
        raise ValueError("it is filled in at submission, so its templates know params and run only")
    return text


Limits = Annotated[tuple[Use, ...], PlainValidator(_limits)]


def _name(of: str, value: Json) -> str:
    if not isinstance(value, str) or not is_name(value):
        raise ValueError(f"expected the name of {of}, of a-z, 0-9 and -, got {show(value)}")
    return value


SiteName = Annotated[str, PlainValidator(partial(_name, "a site"))]
ClassName = Annotated[str, PlainValidator(partial(_name, "a class"))]


class Defaults(Written):
    """The defaults of all tasks."""

    priority: int = Field(default=DEFAULT_PRIORITY, ge=0, le=9, strict=True)
    weight: int = Field(default=1, ge=1, le=10_000, strict=True)
    timeout: PositiveDuration | None = None
    lease: LeaseDuration | None = None
    grace: Duration | None = None
    grace_from: GraceFrom = "ready"
    deadline: Duration | None = None
    deadline_at: Annotated[str, AfterValidator(check_wall_time)] | None = None
    expect: Duration | None = None
    retry: Retry = Retry()
    on_lost: OnLost = "retry"
    on_site_lost: OnSiteLost = "wait"
    limits: Limits = ()
    task_class: ClassName = Field(default="", alias="class")
    requires: Requires = ()
    prefer: Prefer = ()
    spread: Spread | None = None
    together: Togetherness | None = None


def _condition(value: Json) -> str | bool:
    if not isinstance(value, (str, bool)):
        raise ValueError(f"expected an expression such as params.size > 10, got {show(value)}")  # noqa: TRY004
    return value


def _approval(value: Json) -> Json:
    """Read the short forms of `approve`."""
    if isinstance(value, bool):
        return Approve() if value else None
    if not isinstance(value, (dict, Approve)):
        raise ValueError(f"expected true, or a mapping such as {{timeout: 2h}}, got {show(value)}")  # noqa: TRY004
    return value


Condition = Annotated[str | bool, PlainValidator(_condition)]
Approval = Annotated[Approve | None, BeforeValidator(_approval)]


class OfTask(Written):
    """Another task, by name."""

    of: str = Field(min_length=1, max_length=128)


class TaskFields(Defaults):
    """The fields of a task, besides its section."""

    needs: Any = ()
    site: SiteName = ""
    join: Join = Join.ALL_SUCCEEDED
    when: Condition = True
    recovers: bool = Field(default=False, strict=True)
    allow_failure: bool = Field(default=False, strict=True)
    for_each: Any = None
    awaits: Any = None
    produces: Any = None
    cache: Any = None
    defer: Any = None
    delay: Duration | None = None
    approve: Approval = None
    abort_on: AbortOn | None = None
    decides: bool = Field(default=False, strict=True)
    adds: bool = Field(default=False, strict=True)
    added_by: str | None = None
    repeat: Repeat | None = None
    cleanup: OfTask | None = None
    group: str | None = Field(default=None, min_length=1, max_length=128)
    description: str = ""
    env: Any = None
    stage: Any = None
    job: Any = None
    call: Any = None
    framework: Any = None
    switch: Any = None
    workflow: Any = None
    params: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class WrittenTask:
    """A task as it was written, with the defaults filled in. `section` holds its templates unrendered.

    Tasks that share the object `section` differ in their names and needs only.
    """

    name: str
    kind: Kind
    lane: task_queues.Lane
    section: dict[str, Json]
    needs: tuple[Needed, ...] = ()
    priority: int = 0
    weight: int = 1
    policy: Policy = field(default_factory=Policy)
    when: str | None = None
    """The expression that decides whether it runs at all."""
    for_each: ForEachFields | None = None
    """The items that it runs for, each once."""
    of: str | None = None
    """The task that it cleans up after."""
    repeat: Repeat | None = None
    behind: Behind | None = None
    """The map whose items it follows."""
    said: frozenset[str] = frozenset()
    """Those of `priority` and `retry` that somebody wrote: a class leaves them alone."""
    open_limits: tuple[Use, ...] = ()
    """Its limits whose names have templates; the others are in `lane`."""
    data: dict[str, Json] = field(default_factory=dict)
    """As `warrener.workflow.spec.data` has it."""
    added_by: str | None = None
    """The task whose output has added it."""

    @property
    def place(self) -> Path:
        return "tasks", self.name

    @property
    def path(self) -> Path:
        args = self.section.get("args")
        return "tasks", self.name, FRAMEWORK if isinstance(args, dict) and TOKEN_ARGUMENT in args else self.kind.value


INHERITED = "inherited"
"""The top-level field that the scheduler writes into the definition of an inner run."""
_WORKER_FIELDS = (
    "weight",
    "lease",
    "grace",
    "grace_from",
    "on_lost",
    "on_site_lost",
    "prefer",
    "spread",
    "together",
)
"""Fields that only mean something for a task that a worker runs."""
_ONLY_FROM_DEFAULTS = ("timeout", "expect")
"""Fields that describe the whole inner run if the calling task names them itself."""


class Inherited(Written):
    """The settings of an inner run that none of its tasks can override."""

    workflows: tuple[str, ...] = Field(default=(), max_length=100)
    """The names of the enclosing workflows, outermost first."""
    limits: Limits = ()
    requires: Requires = ()
    zone: str | None = Field(default=None, max_length=100)
    """The time zone of the outermost workflow's schedule."""

    def apply_to(self, task: TaskFields) -> TaskFields:
        """Return the fields of a task with the inherited constraints added."""
        if not (self.limits or self.requires):
            return task
        requires = tuple(dict.fromkeys((*self.requires, *task.requires)))
        return task.model_copy(update={"limits": _combined(*self.limits, *task.limits), "requires": requires})


def inner_definition(
    outer: Mapping[str, Any], task: Mapping[str, Any], inner: Mapping[str, Any], resolve: Callable[[Use], Use]
) -> dict[str, Json]:
    """Return the definition of an inner run, including what it inherits.

    Args:
        outer: The valid definition of the enclosing run.
        task: The calling task, as written.
        inner: The valid definition of the sub-workflow.
        resolve: Fills in the templates in the name of a limit, with the parameters of the enclosing run.
    """
    general, above = outer.get("defaults", {}), outer.get(INHERITED, {})

    def limits_of(fields: Mapping[str, Any]) -> list[Use]:
        return [*map(resolve, Defaults.model_validate({"limits": fields.get("limits", [])}).limits)]

    defaults = {name: general[name] for name in (*_WORKER_FIELDS, *_ONLY_FROM_DEFAULTS) if name in general}
    defaults |= {name: task[name] for name in _WORKER_FIELDS if name in task}
    if "limits" in general and "limits" not in task:
        defaults["limits"] = [use._asdict() for use in _combined(*limits_of(general))]
    if "requires" in general and "requires" not in task:
        defaults["requires"] = general["requires"]
    if retries_whole_run(general, task):
        defaults["retry"] = 0  # not even a class adds retries, or the two numbers would multiply
    elif "retry" in general:
        defaults["retry"] = general["retry"]
    schedule = outer.get("schedule")
    inherited = {
        "workflows": [*above.get("workflows", ()), outer["workflow"]],
        "limits": [use._asdict() for use in _combined(*limits_of(above), *limits_of(task))],
        "requires": [*dict.fromkeys((*listed(above.get("requires", [])), *listed(task.get("requires", []))))],
        "zone": schedule.get("zone") if isinstance(schedule, dict) else above.get("zone"),
    }
    result = {**inner, INHERITED: {name: value for name, value in inherited.items() if value}}
    if defaults:
        result["defaults"] = with_defaults(defaults, inner.get("defaults", {}))
    if "on_failure" in outer:
        result.setdefault("on_failure", outer["on_failure"])
    if outer.get("site") and not any("stage" in one and one.get("site") for one in inner["tasks"].values()):
        result.setdefault("site", outer["site"])
    if (maximum := outer.get("max_parallel")) is not None:  # the throttles of the two runs then share their slots
        result["max_parallel"] = min(maximum, inner.get("max_parallel") or maximum)
    return result


def retries_whole_run(defaults: Mapping[str, Json], task: Mapping[str, Json]) -> bool:
    """Return whether `retry` applies to a task with `workflow` itself, rather than to each task of its inner run."""
    general = defaults.get("retry")
    return "retry" in task or (isinstance(general, dict) and not general.keys().isdisjoint(("child", "change")))


def unsupported_fields(task: TaskFields, written: Mapping[str, Json]) -> Iterator[tuple[str, str]]:
    """Yield the fields that cannot take effect on a task with `workflow`, each with its error message."""
    move = "move it to a task of that workflow"
    if "limits" in written and any(use.keep == TASK for use in task.limits):
        says = "each task of the inner run takes the limit for itself, so it cannot be kept for the whole inner run"
        yield "limits", f"{says}; remove keep, or bound the number of inner runs with a group or for_each.max_parallel"
    if task.adds:
        yield "adds", f"the output of a sub-workflow cannot add tasks; {move}"
    if task.abort_on is not None:
        yield "abort_on", f"a sub-workflow has no exit code; {move}"
    if task.together is not None and task.together.tasks:
        yield "together", "the tasks of an inner run cannot be placed with tasks outside of it; remove `with`"
    retry = written.get("retry")
    if isinstance(retry, dict) and retry.get("on") and not any(map(task.retry.covers, (Cause.ERROR, Cause.TIMEOUT))):
        yield "retry", f"a sub-workflow only fails with the causes error and timeout; name these in `on`, or {move}"


def with_defaults(defaults: Mapping[str, Json], fields: Mapping[str, Json]) -> dict[str, Json]:
    """Fill in the defaults; those of `retry` field by field."""
    merged = {**defaults, **fields}
    general, own = (_retry_fields(part.get("retry")) for part in (defaults, fields))
    if general is not None and own is not None:
        merged["retry"] = {**general, **own}
    return merged


def _retry_fields(retry: Json) -> dict[str, Json] | None:
    if isinstance(retry, int) and not isinstance(retry, bool):
        return {"count": retry}
    return retry if isinstance(retry, dict) else None


def _combined(*uses: Use) -> tuple[Use, ...]:
    """Return each limit once, with its greatest weight and its longest `keep`."""
    found: dict[str, Use] = {}
    for use in uses:
        other = found.get(use.name, use)
        found[use.name] = Use(
            use.name, max(use.weight, other.weight), use.keep if other.keep == ATTEMPT else other.keep
        )
    return tuple(found.values())
