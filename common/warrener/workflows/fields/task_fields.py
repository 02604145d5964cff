"""The fields of a task, and the task that they make."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator

from warrener import lanes
from warrener.ids import is_name
from warrener.kinds import Kind
from warrener.rules.joins import Join
from warrener.rules.limits import ATTEMPT, FAMILY, KEEPS, LARGEST, MOST_LIMITS, NAME, QUOTA, Use
from warrener.rules.ordering import DEFAULT_PRIORITY
from warrener.rules.retries import Duration, LeaseDuration, PositiveDuration, Retry
from warrener.rules.time.deadlines import check_wall_time
from warrener.values.json_text import Json
from warrener.values.problems import Path, printable, show
from warrener.workflows.data.frameworks import FRAMEWORK, TOKEN_ARGUMENT
from warrener.workflows.fields.chains import Behind
from warrener.workflows.fields.for_each import ForEachFields
from warrener.workflows.fields.needs import Needed
from warrener.workflows.fields.placement import Prefer, Requires, Spread, Togetherness
from warrener.workflows.fields.policy import AbortOn, Approve, GraceFrom, OnLost, OnSiteLost, Policy
from warrener.workflows.fields.repeat import Repeat
from warrener.workflows.templates.grammar import OPEN
from warrener.workflows.templates.templates import compile_template
from warrener.workflows.written import Written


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
    lane: lanes.Lane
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
    """As `warrener.workflows.data.reading` has it."""
    added_by: str | None = None
    """The task whose output has added it."""

    @property
    def place(self) -> Path:
        return "tasks", self.name

    @property
    def path(self) -> Path:
        args = self.section.get("args")
        return "tasks", self.name, FRAMEWORK if isinstance(args, dict) and TOKEN_ARGUMENT in args else self.kind.value
