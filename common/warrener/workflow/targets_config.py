"""The targets file: what admins say of the targets of a deployment, and of the programs there. Users only name them.

    targets:
      hpc:
        defaults: {memory: 2GiB, time: 1h}
        largest: {cpus: 128, memory: 500GiB, time: 2d}
        options: {partition: [batch, gpu]}                # what jobs may choose; nothing else passes
        init: [source /etc/profile.d/modules.sh]
    programs:
      gromacs:
        hpc: {modules: [gromacs/2024], argv: [gmx]}
        here: {argv: [/opt/gmx]}

`here` stands for jobs that name no target. How a worker reaches its target is no part of it: that stands in the
settings of this worker.

Jobs and the targets file: what a job names has to be there, and its target may have to honour it.

A plan is fitted before it is stored, so a run keeps the defaults, the programs and the bounds that it was planned with.
Pure.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cached_property, partial
from typing import Annotated, Any, Literal, NamedTuple

from pydantic import AfterValidator, Field, ValidationError, model_validator

from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import is_name
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.sizes import binary_size_text
from warrener.core.task_queues import (
    HERE,
    is_target_name,
    lane_in,
    limits_in,
    line_of,
    of_job,
    site_in,
    target_of,
    with_account,
)
from warrener.core.validation import ENOUGH, Path, Problem, dotted, in_order, not_json, printable, sentences, show
from warrener.db.base import Transaction
from warrener.scheduling.retries import duration_text
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import MAX_PLAN_BYTES, Plan, TaskPlan
from warrener.workflow.planning.target_settings import JobTerms, extra_time_s, settled, too_much, total_time_problems
from warrener.workflow.spec.base import NameRule, Written, check_fields, check_name
from warrener.workflow.spec.kinds import OPEN, PROGRAM_NAME, AskedResources, check_option
from warrener.workflow.spec.policy import Policy

MAX_BYTES = 256 * 1024
"""The longest targets file, as JSON."""

_REACH = "belongs to the settings of the workers of this target (WARRENER_JOBS_AT, WARRENER_BATCH_SYSTEM); remove it"
_LATER = "is not built yet; remove it, as this version could only ignore it"
_ELSEWHERE = {
    **dict.fromkeys(("reach", "ssh", "queue", "root", "python", "at_once", "asks_per_minute", "host_keys"), _REACH),
    **dict.fromkeys(("containers", "image", "conda", "kubernetes", "orphan_after", "modules"), _LATER),
}
"""Words that this file does not have, and what to do instead."""
_PROGRAM = NameRule(re.compile(PROGRAM_NAME.strip("^$")), "a program's name has 1 to 64 letters, digits, ., _, + and -")
_MODULE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]*(/[A-Za-z0-9_][A-Za-z0-9_.+-]*)*")
_LONGEST_LINE = 500
_LONGEST_ACCOUNT, _LONGEST_WITH_ACCOUNTS = 32, 20
"""The names of an account and of its target stand together in that of their worker."""


def _line(value: str) -> str:
    """Check a text that is one line, without anything that steers a terminal or ends a command."""
    if not value.strip() or len(value) > _LONGEST_LINE or not value.isprintable():
        raise ValueError(f"{printable(value)!r} must be one line of 1 to {_LONGEST_LINE} visible characters")
    return value


def _module(value: str) -> str:
    if len(value) > _LONGEST_LINE or not _MODULE.fullmatch(value):
        raise ValueError(f"{printable(value)!r} is no module such as gromacs/2024: letters, digits, ., _, +, - and /")
    return value


def _account(value: str) -> str:
    if not is_name(value) or len(value) > _LONGEST_ACCOUNT:
        raise ValueError(f"{printable(value)!r} is no name of an account: 1 to {_LONGEST_ACCOUNT} of a-z, 0-9 and -")
    return value


def _choices(value: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    for name, allowed in value.items():
        for one in allowed or ("",):
            check_option(name, one)
    return value


Line = Annotated[str, AfterValidator(_line)]


class TargetFields(Written):
    """A target, as admins describe it."""

    defaults: AskedResources = AskedResources()
    """The resources of a job that names none."""
    largest: AskedResources = AskedResources()
    options: Annotated[dict[str, tuple[str, ...]], AfterValidator(_choices)] = Field(default={})
    """The options of its batch system that a job may choose, with their values."""
    init: tuple[Line, ...] = Field(default=(), max_length=20)
    """Lines of shell that go before each command."""
    account: Literal["service", "per owner"] = "service"
    """Whether all jobs run under one account there, or each under that of its run's owner."""
    accounts: dict[Line, Annotated[str, AfterValidator(_account)]] = Field(default={}, max_length=10_000)
    """The account of each owner who has one."""
    trust_owners: bool = Field(default=False, strict=True)

    @model_validator(mode="after")
    def _owners_are_trusted(self) -> TargetFields:
        if self.account == "service" and self.accounts:
            raise ValueError("`accounts` need `account: per owner`; without it, all jobs run under one account")
        if self.account == "per owner" and not self.trust_owners:
            raise ValueError(
                "owners are only claimed, so whoever may submit could run jobs under any of its accounts;"
                " if you trust all who may submit, add `trust_owners: true`"
            )
        if self.account == "per owner" and not self.accounts:
            raise ValueError("`account: per owner` needs the account of each owner: accounts: {ada: ada42}")
        return self

    @model_validator(mode="after")
    def _silence_is_bounded(self) -> TargetFields:
        for name in ("memory", "disk", "time"):
            most, usual = getattr(self.largest, name), getattr(self.defaults, name)
            if most is not None and usual is None:
                raise ValueError(f"largest.{name} needs a defaults.{name}: a job that says nothing would have no bound")
        for name, most in (dict(self.largest) | self.most).items():
            usual = getattr(self.defaults, name)
            if most is not None and usual is not None and usual > most:
                raise ValueError(f"defaults.{name} is more than largest.{name}")
        return self

    @cached_property
    def usual(self) -> dict[str, float]:
        """The resources of a job that says nothing, without its time: one core and no GPU, where these are bounded."""
        bounded = {"cpus": 1, "gpus": 0}
        few = {name: value for name, value in bounded.items() if getattr(self.largest, name) is not None}
        return few | amounts(self.defaults)

    @cached_property
    def most(self) -> dict[str, float]:
        """The most that a job may have, without its time: one node, unless admins allow more."""
        return {"nodes": 1} | amounts(self.largest)

    @property
    def longest_s(self) -> float | None:
        """How long a job may run; None: as long as it likes."""
        return None if self.largest.time is None else self.largest.time.total_seconds()


def amounts(resources: AskedResources) -> dict[str, float]:
    """Return the resources that are said, without the time."""
    return resources.model_dump(exclude_none=True, exclude={"time"})


class ProgramFields(Written):
    """A program on one target."""

    argv: tuple[Line, ...] = Field(min_length=1, max_length=100)
    """The beginning of its command; the arguments of the job follow."""
    modules: tuple[Annotated[str, AfterValidator(_module)], ...] = Field(default=(), max_length=20)


class Described(Written):
    """The targets and programs of a deployment. Without any, every name of a target is right, and no program."""

    targets: dict[str, TargetFields] = Field(default={}, max_length=1_000)
    programs: dict[str, Annotated[dict[str, ProgramFields], Field(min_length=1)]] = Field(default={}, max_length=1_000)

    def __bool__(self) -> bool:
        return bool(self.targets or self.programs)

    def target(self, name: str) -> TargetFields | None:
        """Return a target; None if there is none of this name. `here` is always there."""
        return self.targets.get(name, TargetFields() if name == HERE or not self else None)


NOTHING = Described()


class Holding(NamedTuple):
    """The targets file that holds, with its version; 0: there never was one."""

    version: int = 0
    described: Described = NOTHING


NO_FILE = Holding()


def holding(tx: Transaction, known: Holding) -> Holding:
    """Return the file that holds now, which is mostly the known one. Raises ValueError if it cannot be read."""
    if tx.targets.version() == known.version:
        return known
    row = tx.targets.newest()
    if row is None:
        return NO_FILE
    try:
        return Holding(row.version, read_described(json.loads(row.text)))
    except InvalidWorkflow as error:  # an admin of a later release has written it
        raise ValueError(f"version {row.version} of the targets file cannot be read: {error}") from error


def read_described(value: Json, place: Callable[[Path], str] = dotted) -> Described:
    """Check a targets file; raises InvalidWorkflow with all its problems."""
    place = partial(_place, place)
    if value is None:
        return NOTHING
    if not isinstance(value, Mapping):
        raise InvalidWorkflow([f"{place(())}: expected a mapping with targets: and programs:, got {show(value)}"])
    problems = list(not_json(dict(value)))
    if not problems and len(compact(dict(value))) > MAX_BYTES:
        problems.append(Problem((), f"it has more than {MAX_BYTES // 1024} KiB"))
    if problems:
        raise InvalidWorkflow(sentences(problems, place))
    found = check_fields(Described, _without_others(value, problems), (), problems)
    _check_names(_names(value, "targets"), _names(value, "programs"), problems)
    for name, target in found.targets.items() if found is not None else ():
        if target.accounts and (name == HERE or len(name) > _LONGEST_WITH_ACCOUNTS):
            says = f"a target with accounts needs a name of its own, of at most {_LONGEST_WITH_ACCOUNTS} characters"
            problems.append(Problem(("targets", name), says))
    if problems or found is None:
        raise InvalidWorkflow(sentences(in_order(problems, value), place))
    return found


def _check_names(targets: Mapping[str, Json], programs: Mapping[str, Json], problems: list[Problem]) -> None:
    for name in targets:
        if not is_target_name(name):
            says = f"{printable(name)!r} is no name of a target: 1 to 64 of a-z, 0-9 and single -"
            problems.append(Problem(("targets", name), says))
    for name, places in programs.items():
        check_name(name, _PROGRAM, ("programs", name), problems)
        for target in places if isinstance(places, Mapping) else ():
            if target not in targets and target != HERE:
                says = f"there is no target '{printable(target)}' in targets:"
                problems.append(Problem(("programs", name, target), says, target, [*targets, HERE]))


def _place(place: Callable[[Path], str], path: Path) -> str:
    return place(path) if path or place is not dotted else "the targets file"


def _names(value: Mapping[str, Any], part: str) -> Mapping[str, Any]:
    found = value.get(part)
    return found if isinstance(found, Mapping) else {}


def _without_others(value: Mapping[str, Any], problems: list[Problem]) -> dict[str, Json]:
    """Return the file without the words of targets that stand elsewhere, or come later; these become problems."""
    targets = _names(value, "targets")
    if not targets:
        return dict(value)
    kept = {}
    for name, fields in targets.items():
        kept[name] = fields
        if isinstance(fields, Mapping):
            others = [field for field in fields if field in _ELSEWHERE]
            problems.extend(Problem(("targets", name, field), f"'{field}' {_ELSEWHERE[field]}") for field in others)
            kept[name] = {field: said for field, said in fields.items() if field not in others}
    return {**value, "targets": kept}


def changes(before: Json, after: Json) -> list[str]:
    """Say what is new, gone, or other in a file, with a line for each place."""
    old, new = dict(_leaves(before, ())), dict(_leaves(after, ()))
    lines = []
    for path in [*old, *(path for path in new if path not in old)]:
        if path not in new:
            lines.append(f"- {dotted(path)}: {printable(old[path])}")
        elif path not in old:
            lines.append(f"+ {dotted(path)}: {printable(new[path])}")
        elif old[path] != new[path]:
            lines.append(f"~ {dotted(path)}: {_difference(old[path], new[path])}")
    return lines


def _difference(old: str, new: str) -> str:
    """Show two texts; of long ones, the place where they part."""
    same = next(
        (n for n, pair in enumerate(zip(old, new, strict=False)) if pair[0] != pair[1]), min(len(old), len(new))
    )
    begin = max(0, same - _SAME_SHOWN)
    return " → ".join("…" * bool(begin) + printable(text[begin:]) for text in (old, new))


_SAME_SHOWN = 40


def _leaves(value: Json, path: Path) -> list[tuple[Path, str]]:
    if isinstance(value, Mapping) and value:
        return [leaf for name, inner in value.items() for leaf in _leaves(inner, (*path, name))]
    return [] if value in (None, {}) and not path else [(path, compact(value))]


def fitted(plan: Plan, described: Described, *, late: bool = False) -> Plan:
    """Return a plan whose jobs have what their targets give them; raises InvalidWorkflow with all problems.

    `late`: a job with templates that its target does not take fails when it begins, instead. Such jobs are in
    their lanes already.
    """
    if not described and not any(task.kind is Kind.JOB and _names_any(task) for task in plan.tasks):
        return plan
    fitting = _Fitting(described, late)
    tasks = tuple(fitting.fit(task) if task.kind is Kind.JOB else task for task in plan.tasks)
    if not late and any(target.accounts for target in described.targets.values()):
        tasks = tuple(_under_account(task, plan.run.owner, described, fitting.problems) for task in tasks)
    size = plan.size + sum(len(task.text) - len(old.text) for task, old in zip(tasks, plan.tasks, strict=True))
    if size > MAX_PLAN_BYTES:
        says = f"with what their targets give them, the jobs of this run have more than {MAX_PLAN_BYTES:,} bytes"
        fitting.problems.append(Problem(("tasks",), says))
    if fitting.problems:
        raise InvalidWorkflow(sentences(fitting.problems))
    return replace(plan, tasks=tasks, size=size)


def wrong_jobs(definition: Definition, described: Described) -> Iterator[Problem]:
    """Yield what is wrong with the jobs of a workflow as far as it is known without the parameters of a run."""
    yield from _wrong(definition, described)
    yield from wrong_within(definition, described)


def wrong_within(definition: Definition, described: Described) -> Iterator[Problem]:
    """Yield what is wrong with the jobs of the workflows within another one, which are planned once they begin."""
    for name, child in definition.children.items():  # they have one another, too: never look into those of a child
        for problem in _wrong(child, described):
            yield replace(problem, path=("workflows", name, *problem.path))


def _wrong(definition: Definition, described: Described) -> Iterator[Problem]:
    for task in definition.written:
        if task.kind is Kind.JOB:
            problems: list[Problem] = []
            _terms(task, described, problems)
            yield from problems


def _under_account(task: TaskPlan, owner: str, described: Described, problems: list[Problem]) -> TaskPlan:
    """Put a job into the lane of its owner's account, if its target has accounts."""
    name = target_of(lane_in(task.lane)) or ""
    target = described.targets.get(name)
    if target is None or not target.accounts:
        return task
    if owner in target.accounts:
        lane = of_job(with_account(name, target.accounts[owner]))
        return replace(task, lane=line_of(lane, limits_in(task.lane), site_in(task.lane)))
    if len(problems) <= ENOUGH:
        says = f"the owner '{printable(owner)}' has no account on {name}; an admin can add one to the targets file"
        problems.append(Problem(("tasks", task.name, "job", "target"), says))
    return task


def _names_any(task: TaskPlan) -> bool:
    """Tell whether a job names what only a targets file can have."""
    written = task.section.get("template", task.section)
    return "program" in written or "options" in written


@dataclass(slots=True)
class _Fitting:
    """The fitting of one plan. Many of its tasks share their section, their policy, or both."""

    described: Described
    late: bool
    problems: list[Problem] = field(default_factory=list)
    _made: dict[tuple[int, int], TaskPlan] = field(default_factory=dict)
    _policies: dict[tuple[int, str, float], tuple[Policy, str]] = field(default_factory=dict)

    def fit(self, task: TaskPlan) -> TaskPlan:
        """Return a job as its target takes it."""
        key = (id(task.section), id(task.policy))
        like = self._made.get(key)
        if like is not None:
            return replace(task, section=like.section, text=like.text, policy=like.policy, policy_text=like.policy_text)
        found: list[Problem] = []
        made = task if len(self.problems) > ENOUGH else self._fit(task, found)
        if not found:
            self._made[key] = made
        self.problems += found
        return made

    def _fit(self, task: TaskPlan, problems: list[Problem]) -> TaskPlan:
        terms = _terms(task, self.described, problems)
        if problems and self.late and "template" in task.section:
            terms = JobTerms(terms.target, refusal=problems[0].says)
            problems.clear()
        if problems:
            return task
        if "template" in task.section:
            section = {**task.section, "terms": terms._asdict()}
        else:
            section = settled(task.section, terms, ("tasks", task.name, "job"), problems)
        policy, policy_text = self._policy(task, terms.target)
        return replace(task, section=section, text=compact(section), policy=policy, policy_text=policy_text)

    def _policy(self, task: TaskPlan, name: str) -> tuple[Policy, str]:
        extra_s = extra_time_s(task.section.get("template", task.section))
        key = (id(task.policy), name, extra_s)
        if key not in self._policies:
            policy = _policy(task.policy, self.described.target(name) or TargetFields(), extra_s)
            self._policies[key] = policy, policy.model_dump_json(exclude_defaults=True)
        return self._policies[key]


def _terms(task: TaskPlan, described: Described, problems: list[Problem]) -> JobTerms:
    """Return the terms of a job's target, and check the job by them as far as its templates allow."""
    written: Mapping[str, Json] = task.section.get("template", task.section)
    path: Path = ("tasks", task.name, "job")
    name, program = written.get("target") or HERE, written.get("program")
    places = described.programs.get(program or "", {})
    if program is not None and program not in described.programs:
        says = f"there is no program '{printable(program)}' in this deployment"
        rest = "" if described.programs else "; an admin describes programs by `warrener targets apply`"
        problems.append(Problem((*path, "program"), says + rest, program, described.programs))
    target = described.target(name)
    if target is None:
        says = f"there is no target '{printable(name)}' in this deployment"
        problems.append(Problem((*path, "target"), says, name, [*described.targets, HERE]))
        return JobTerms(name)
    if places and name not in places:
        says = f"{printable(program)} is on {' and '.join(sorted(places))}, not on {name}{_hint(name)}"
        problems.append(Problem((*path, "program"), says))
    there = places.get(name)
    terms = JobTerms(
        name, there.argv if there else (), target.init, there.modules if there else (),
        target.usual, target.most if described else {}, target.longest_s,
        _longest_timeout_s(task.policy, target, extra_time_s(written)),
    )  # fmt: skip
    problems.extend(_wrong_options(written.get("options") or {}, name, target, path))
    problems.extend(too_much(_known(written.get("resources")), terms, path))
    problems.extend(_too_long(task, name, target))
    problems.extend(total_time_problems(written, terms, path))
    return terms


def _hint(name: str) -> str:
    return " (where jobs run that name no target)" if name == HERE else ""


def _wrong_options(options: Mapping[str, str], name: str, target: TargetFields, path: Path) -> Iterator[Problem]:
    for option, value in options.items():
        place, allowed = (*path, "options", option), target.options.get(option)
        if allowed is None:
            offers = f"it offers {', '.join(target.options)}" if target.options else "it offers no options"
            yield Problem(place, f"jobs on {name} cannot choose their {option}{_hint(name)}; {offers}")
        elif value not in allowed:
            says = f"jobs on {name} cannot have the {option} '{printable(value)}'; there are {', '.join(allowed)}"
            yield Problem(place, says, value, allowed)


def _known(resources: Json) -> dict[str, float]:
    """Return those resources that no template decides."""
    if not resources or not isinstance(resources, Mapping):
        return {}
    plain = {name: value for name, value in resources.items() if not (isinstance(value, str) and OPEN in value)}
    try:
        return amounts(AskedResources.model_validate(plain))
    except ValidationError:  # told with the other fields of the job
        return {}


# ── time, and what grows ─────────────────────────────────────────────────────────────────────────────────────────


def _too_long(task: TaskPlan, name: str, target: TargetFields) -> Iterator[Problem]:
    """Yield where a job would have more time, or after its failures more memory, than its target lets it have."""
    path, grow, most = ("tasks", task.name), task.policy.retry.grow, target.largest
    longest_s = target.longest_s or math.inf
    if (timeout_s := task.policy.timeout_s or 0) > longest_s:
        says = f"{duration_text(timeout_s)} is longer than a job may run on {name}: {duration_text(longest_s)}"
        yield Problem((*path, "timeout"), says)
    if _last(grow.timeout if grow else None) > longest_s:
        says = f"its last step is longer than a job may run on {name}: {duration_text(longest_s)}"
        yield Problem((*path, "retry", "grow", "timeout"), says)
    if most.memory is not None and _last(grow.memory if grow else None) > most.memory:
        says = f"its last step is more than a job may have on {name}: {binary_size_text(most.memory)}"
        yield Problem((*path, "retry", "grow", "memory"), says)


def _longest_timeout_s(policy: Policy, target: TargetFields, extra_s: float) -> float:
    """Return the longest timeout that an attempt can have on a target, after all growth; 0 without a timeout."""
    policy = _policy(policy, target, extra_s)
    first_s, grow = policy.timeout_s or 0.0, policy.retry.grow
    if grow is None or grow.timeout is None or grow.max.timeout is None:
        return first_s
    return max(first_s, min(_last(grow.timeout) or math.inf, grow.max.timeout.total_seconds()))


def _last(steps: float | tuple[float, ...] | None) -> float:
    """Return the last step of a growth; 0 for a factor, whose growth ends at the most that there is."""
    return steps[-1] if isinstance(steps, tuple) else 0


def _policy(policy: Policy, target: TargetFields, extra_s: float) -> Policy:
    """Return the policy of a job with the usual time of its target; nothing grows beyond the most that it gives."""
    changed: dict[str, object] = {}
    if policy.timeout_s is None and target.defaults.time is not None:
        changed["timeout_s"] = target.defaults.time.total_seconds()
    grow, most = policy.retry.grow, target.largest
    if grow is not None and (most.memory or most.time):
        time = most.time and most.time - timedelta(seconds=extra_s)  # what `after` and `checkpoint` leave of it
        bounds = {
            "memory": min(filter(None, (grow.max.memory, most.memory)), default=None),
            "timeout": min(filter(None, (grow.max.timeout, time)), default=None),
        }
        bounded = grow.model_copy(update={"max": grow.max.model_copy(update=bounds)})
        changed["retry"] = policy.retry.model_copy(update={"grow": bounded})
    return policy.model_copy(update=changed) if changed else policy
