"""Jobs and the targets file: what a job names has to be there, and its target may have to honour it.

A plan is fitted before it is stored, so a run keeps the defaults, the programs and the bounds that it was planned with.
Pure.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta

from pydantic import ValidationError

from warrener.errors import InvalidWorkflow
from warrener.kinds import Kind
from warrener.lanes import HERE, lane_in, limits_in, line_of, of_job, site_in, target_of, with_account
from warrener.rules.retries import duration_text
from warrener.values.json_text import Json, compact
from warrener.values.problems import ENOUGH, Path, Problem, printable, sentences
from warrener.values.sizes import binary_size_text
from warrener.workflows.definition import Definition
from warrener.workflows.fields.policy import Policy
from warrener.workflows.planning import MAX_PLAN_BYTES, Plan, TaskPlan
from warrener.workflows.resources import AskedResources
from warrener.workflows.sections import OPEN
from warrener.workflows.targets_file.described import Described, TargetFields, amounts
from warrener.workflows.terms import JobTerms, extra_time_s, settled, too_much, total_time_problems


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
