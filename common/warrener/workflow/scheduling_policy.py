"""The fields of the scheduling file, and their checks.

Tasks and their classes. A plan is classed before it is stored, so a run keeps what it was planned with. Pure.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import timedelta
from functools import cached_property
from itertools import islice
from typing import Annotated, Any, Literal, NamedTuple, Self

from pydantic import AfterValidator, BeforeValidator, Field, PlainValidator, model_validator

from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import is_name
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import WITHOUT_WORKERS, Kind
from warrener.core.task_queues import limits_in
from warrener.core.validation import Path, Problem, dotted, in_order, meant, not_json, printable, sentences, show
from warrener.db.base import Transaction
from warrener.messages.base import NameText
from warrener.scheduling.limits import ATTEMPT, LARGEST, QUOTA, Use, uses_of
from warrener.scheduling.ordering import OTHERS
from warrener.scheduling.retries import Duration, PositiveDuration, Retry
from warrener.workflow.planning.plan import Plan, RunFacts, TaskPlan, with_uses
from warrener.workflow.spec.base import Written, check_fields
from warrener.workflow.spec.policy import Within
from warrener.workflow.spec.task import ClassName, Limits
from warrener.workflow.templates.compiler import OPEN
from warrener.workflow.templates.requirements import requirement

MAX_BYTES = 1024 * 1024
DEFAULT_CLASS = "default"
"""The class of tasks without another one, if the file describes it."""
_KNOWN_TO_RULES = ("workflow", "owner", "project")
_BUILT_IN: Mapping[str, dict[str, Json]] = {
    "urgent": {"priority": 9, "grace": "1m", "retry": 0},
    "batch": {"priority": 2, "grace": "7d", "retry": {"count": 3, "delay": "30m", "backoff": 1}},
}
_LANE = re.compile(r"env|stage|job(\.[a-z0-9-]{1,64})?|call\.[a-z0-9-]{1,64}")
_LARGEST_FLOOR = 25

Priority = Annotated[int, Field(ge=0, le=9, strict=True)]


def _keys(entries: dict[str, Any]) -> dict[str, Any]:
    for name in entries:
        if name != OTHERS and not is_name(name):
            raise ValueError(
                f"{printable(name)!r} is no name: write one of a-z, 0-9 and -, or '*' for each of the others"
            )
    return entries


class Reserve(Written):
    """Slots of each site that other classes leave free, by lane: `{job: 2, strict: true}`."""

    slots: dict[str, int]
    strict: bool = Field(default=False, strict=True)
    """Whether not even the floor takes them."""
    lend: bool = Field(default=False, strict=True)
    """Whether others may use them; the class gets them back as those tasks end."""

    @model_validator(mode="before")
    @classmethod
    def _by_lane(cls, value: Json) -> Json:
        if not isinstance(value, dict):
            raise ValueError(f"expected slots by lane, such as {{job: 2}}, got {show(value)}")  # noqa: TRY004
        slots = {lane: number for lane, number in value.items() if lane not in ("strict", "lend")}
        for lane, number in slots.items():
            if not _LANE.fullmatch(lane):
                raise ValueError(f"{printable(lane)!r} is no lane: write env, stage, job, job.TARGET or call.APP")
            if type(number) is not int or not 1 <= number <= LARGEST:
                raise ValueError(f"expected a number of slots for {lane}, got {show(number)}")
        return {"slots": slots, **{name: value[name] for name in value.keys() - slots.keys()}}


class Allowed(Written):
    """The owners and the projects that may name a class; a list names owners."""

    owners: frozenset[NameText] = frozenset()
    projects: frozenset[NameText] = frozenset()

    @model_validator(mode="before")
    @classmethod
    def _short(cls, value: Json) -> Json:
        return {"owners": value} if isinstance(value, list) else value


class ClassFields(Written):
    """A class: the values of fields that nobody wrote, its limits and reserved slots, and who may use it."""

    priority: Priority | None = None
    grace: Duration | None = None
    deadline: Duration | None = None
    retry: Retry | None = None
    limits: Limits = ()
    within: Within = "path"
    reserve: Reserve | None = None
    allow: Allowed | None = None
    max_priority: Priority | None = None

    @model_validator(mode="before")
    @classmethod
    def _is_built(cls, value: Json) -> Json:
        if isinstance(value, dict) and "preemptible" in value:
            raise ValueError("'preemptible' is not built yet; remove it, as this version could only ignore it")
        return value

    @model_validator(mode="after")
    def _suits_every_task(self) -> Self:
        if any(OPEN in use.name for use in self.limits):
            raise ValueError("the limits of a class have no templates")
        if self.retry is not None and (self.retry.grow or self.retry.change):
            raise ValueError("`grow` and `change` of a retry belong into the task")
        return self


def _about_runs(text: str) -> str:
    for name in sorted(requirement(text).names - {*_KNOWN_TO_RULES}):
        if name == "dataset":
            raise ValueError("data sets are not built yet")
        raise ValueError(
            f"rules know workflow, owner and project, not '{printable(name)}'{meant(name, _KNOWN_TO_RULES)}"
        )
    return text


class ClassRule(Written):
    """The class and the priority of the runs that match, unless they say their own."""

    when: Annotated[str, AfterValidator(_about_runs)]
    task_class: ClassName = Field(default="", alias="class")
    priority: Priority | None = None


class ShareFields(Written):
    """Fair shares of each lane."""

    by: Literal["owner", "project"] = "owner"
    weights: Annotated[dict[str, Annotated[float, Field(ge=0.001, le=LARGEST)]], AfterValidator(_keys)] = Field({})
    half_life: PositiveDuration = timedelta(hours=1)


class Quota(Written):
    """The most tasks of an owner that go on at a time, and the most unfinished runs."""

    max_running: int | None = Field(default=None, ge=0, le=LARGEST, strict=True)
    max_queued: int | None = Field(default=None, ge=0, le=10**9, strict=True)


def _period(value: Json) -> int:
    """Read the floor as the number of starts of which one is the lowest priority's; 0: there is no floor."""
    found = re.fullmatch(r"([0-9]{1,2}(?:\.[0-9])?) ?%", value) if isinstance(value, str) else None
    if found is None or float(found[1]) > _LARGEST_FLOOR:
        raise ValueError(f"expected a part of the starts, from 0% to {_LARGEST_FLOOR}%, got {show(value)}")
    return int(100 / float(found[1])) if float(found[1]) else 0


def _with_built_in(classes: Json) -> Json:
    if not isinstance(classes, dict):
        return classes
    mine = {name: {**_BUILT_IN.get(name, {}), **its} if isinstance(its, dict) else its for name, its in classes.items()}
    return {**_BUILT_IN, **mine}


class Scheduling(Written):
    """The scheduling file. `urgent` and `batch` are always there; the file changes them field by field."""

    classes: Annotated[dict[ClassName, ClassFields], BeforeValidator(_with_built_in)] = Field(
        default={}, max_length=32, validate_default=True
    )
    rules: tuple[ClassRule, ...] = Field(default=(), max_length=200)
    shares: ShareFields | None = None
    quotas: Annotated[dict[str, Quota], AfterValidator(_keys)] = Field(default={}, max_length=1_000)
    floor: Annotated[int, PlainValidator(_period)] = 20
    locality_wait: Duration = timedelta(seconds=3)
    """How long a task waits at most for a better worker than a free one."""
    max_pass: Duration = timedelta(minutes=1)
    """How long lighter tasks pass one that waits for much of a limit."""

    def max_priority(self, task_class: str) -> int:
        """Return the highest priority of a class. One that is open to all is no way around that of `default`."""
        fields = self.classes.get(task_class)
        if fields is not None and fields.max_priority is not None:
            return fields.max_priority
        if fields is None or fields.allow is not None or task_class == DEFAULT_CLASS:
            return 9
        return max(self.max_priority(DEFAULT_CLASS), fields.priority or 0)

    def open_slots(self, lane: str, task_class: str, slots: int, sites: int) -> int:
        """Return how many of a lane's slots a class can ever have, beside the strict reserves of the others."""
        others = (one for name, one in self.reserves.get(lane, {}).items() if name != task_class)
        return max(1, slots - sites * sum(one.slots[lane] for one in others if one.strict and not one.lend))

    def quota(self, owner: str) -> Quota:
        """Return the quota of an owner."""
        return self.quotas.get(owner) or self.quotas.get(OTHERS, _NO_QUOTA)

    @property
    def quota_bounds(self) -> dict[str, int]:
        """The limits that stand for `max_running`."""
        return {QUOTA + owner: one.max_running for owner, one in self.quotas.items() if one.max_running is not None}

    @property
    def trusts_owners(self) -> bool:
        """Whether anything in it goes by the owner or the project that a caller claims."""
        return bool(self.shares or self.quotas or any(one.allow for one in self.classes.values()))

    @cached_property
    def reserves(self) -> Mapping[str, Mapping[str, Reserve]]:
        """The reserves, by lane and class."""
        found: dict[str, dict[str, Reserve]] = {}
        for name, fields in self.classes.items():
            if fields.reserve is not None:
                for lane in fields.reserve.slots:
                    found.setdefault(lane, {})[name] = fields.reserve
        return found


_NO_QUOTA = Quota()
USUAL = Scheduling()


class InForce(NamedTuple):
    """The scheduling file that holds, with its version; 0: there never was one."""

    version: int = 0
    file: Scheduling = USUAL


def in_force(tx: Transaction, known: InForce) -> InForce:
    """Return the file that holds now, which is mostly the known one. Raises ValueError if it cannot be read."""
    if tx.scheduling.version() == known.version:
        return known
    row = tx.scheduling.newest()
    try:
        return InForce() if row is None else InForce(row.version, read_scheduling(json.loads(row.text)))
    except InvalidWorkflow as error:  # an admin of a later release has written it
        raise ValueError(f"the scheduling file cannot be read: {error}") from error


def read_scheduling(value: Json, place: Callable[[Path], str] = dotted) -> Scheduling:
    """Check a scheduling file; raises InvalidWorkflow with all its problems."""
    fields = {} if value is None else value
    if not isinstance(fields, dict):
        raise InvalidWorkflow([f"a scheduling file is a mapping with classes:, rules: or shares:, not {show(value)}"])
    problems = list(not_json(fields))
    if not problems and len(compact(fields)) > MAX_BYTES:
        raise InvalidWorkflow([f"a scheduling file has at most {MAX_BYTES // 1024} KiB"])
    found = None if problems else check_fields(Scheduling, fields, (), problems)
    if found is not None:
        problems.extend(_wrong_rules(found))
    if problems or found is None:
        raise InvalidWorkflow(sentences(in_order(problems, fields), place))
    return found


def _wrong_rules(file: Scheduling) -> Iterator[Problem]:
    for n, rule in enumerate(file.rules):
        if rule.task_class and rule.task_class not in file.classes:
            yield Problem(
                ("rules", n, "class"), f"there is no class '{rule.task_class}'", rule.task_class, file.classes
            )
        if not rule.task_class and rule.priority is None:
            yield Problem(("rules", n), "it assigns nothing: give it a class or a priority")
        if n < len(file.rules) - 1 and re.fullmatch(r"""true|\w+ like ['"]\*+['"]""", requirement(rule.when).text):
            yield Problem(("rules", n, "when"), "it matches every run, and the first match wins: make it the last rule")


_NO_CLASS = ClassFields()
_NO_RULE = ClassRule(when="true")


def classed(plan: Plan, file: Scheduling) -> Plan:
    """Return a plan with the classes of its tasks, and with the quota of its owner; raises InvalidWorkflow.

    The word of the submission goes before that of the workflow, then comes the first rule that matches.
    """
    run = plan.run
    if not (plan.classes or run.task_class or file.rules or file.quotas or DEFAULT_CLASS in file.classes):
        return plan
    named = {run.task_class} if run.task_class else plan.classes
    if problems := list(islice(filter(None, (_refusal(name, run, file) for name in sorted(named))), 10)):
        raise InvalidWorkflow(problems)
    about = {"workflow": plan.name, "owner": run.owner, "project": run.project}
    rule = next((one for one in file.rules if requirement(one.when).holds(about)), _NO_RULE)
    made: dict[object, dict[str, Any]] = {}
    tasks = []
    for task in plan.tasks:
        key = task.lane, task.priority, task.policy_text, task.said
        if key not in made:
            made[key] = _changed(task, run, rule, file)
        tasks.append(replace(task, **made[key]))
    return replace(plan, tasks=tuple(tasks))


def _refusal(name: str, run: RunFacts, file: Scheduling) -> str | None:
    if name not in file.classes:
        return f"class: there is no class '{name}'{meant(name, file.classes)}; there are {', '.join(file.classes)}"
    allow, is_inherited = file.classes[name].allow, run.is_inner and run.task_class
    if allow is None or is_inherited or run.owner in allow.owners or run.project in allow.projects:
        return None
    return f"class: {run.owner} may not use the class {name}; an admin can add the owner or the project to its `allow`"


def _changed(task: TaskPlan, run: RunFacts, rule: ClassRule, file: Scheduling) -> dict[str, Any]:
    """Return the fields of a task that its class changes."""
    chosen = run.task_class or task.policy.task_class
    if task.kind is Kind.WORKFLOW and not chosen and rule is _NO_RULE:
        return {}  # the tasks of its run have classes of their own
    name = chosen or rule.task_class or (DEFAULT_CLASS if DEFAULT_CLASS in file.classes else "")
    fields, priority, most = file.classes.get(name, _NO_CLASS), task.priority, file.max_priority(name)
    if run.priority is None and "priority" not in task.said:
        usual = (fields.priority, rule.priority) if chosen else (rule.priority, fields.priority)
        priority = min(next(one for one in (*usual, priority) if one is not None), most)
    if priority > most:
        where = f"tasks.{task.name}.priority" if run.priority is None else "priority"
        raise InvalidWorkflow([f"{where}: {priority} is more than the class {name} allows: {most}"])
    policy = task.policy.model_copy(
        update={"task_class": name, **_filled(task, fields), **_retry(task, run, rule, name, file)}
    )
    quota = [] if file.quota(run.owner).max_running is None else [Use(QUOTA + run.owner, 1)]
    lane = with_uses(task.lane, [*_limits(task, fields), *quota])
    text = policy.model_dump_json(exclude_defaults=True)
    return {"lane": lane, "priority": priority, "policy": policy, "policy_text": text}


def _limits(task: TaskPlan, fields: ClassFields) -> Iterator[Use]:
    """Yield the limits of a class. A task that names one of them may take more of it, or for longer, and never less."""
    own = {use.name: use for use in uses_of(limits_in(task.lane))}
    for use in fields.limits:
        its = own.get(use.name, use)
        yield Use(use.name, max(use.weight, its.weight), use.keep if its.keep == ATTEMPT else its.keep)


def _filled(task: TaskPlan, fields: ClassFields) -> dict[str, Any]:
    """Return the fields of a policy that nobody wrote. A task without a worker has none: retries would multiply."""
    if task.kind in WITHOUT_WORKERS:
        return {}
    found: dict[str, Any] = {"within": fields.within}
    for name, usual in (("grace_s", fields.grace), ("deadline_s", fields.deadline)):
        if usual is not None and getattr(task.policy, name) is None:
            found[name] = usual.total_seconds()
    if task.policy.deadline_at is not None:
        found.pop("deadline_s", None)
    return found


def _retry(task: TaskPlan, run: RunFacts, rule: ClassRule, name: str, file: Scheduling) -> dict[str, Any]:
    """Return the policy fields by which a class sets retries. A `retry` in the workflow always wins.

    Args:
        task: The task as its workflow describes it.
        run: The facts of its run.
        rule: The rule of the scheduling file that matches the run.
        name: The class that the task gets.
        file: The scheduling file.
    """
    own = None if run.retry_class is None else run.retry_class or task.policy.task_class
    if task.kind is Kind.WORKFLOW:  # its inner run inherits the class
        return {"retry_class": "" if "retry" in task.said else own}
    retry = file.classes.get(name if own is None else own or rule.task_class or DEFAULT_CLASS, _NO_CLASS).retry
    return {} if retry is None or "retry" in task.said or task.kind in WITHOUT_WORKERS else {"retry": retry}
