"""Tasks and their classes. A plan is classed before it is stored, so a run keeps what it was planned with. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from typing import Any

from warrener.errors import InvalidWorkflow
from warrener.kinds import WITHOUT_WORKERS, Kind
from warrener.lanes import limits_in
from warrener.rules.limits import ATTEMPT, QUOTA, Use, uses_of
from warrener.values.problems import meant
from warrener.workflows.planning import Plan, RunFacts, TaskPlan
from warrener.workflows.run_limits import with_uses
from warrener.workflows.scheduling_file.scheduling import DEFAULT_CLASS, ClassFields, ClassRule, Scheduling
from warrener.workflows.templates.requirements import requirement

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
