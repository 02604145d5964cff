"""Applies the scheduling policy that is in force to the plan of a run.

Classes are applied before the plan is stored, so a run keeps the settings that it was planned with.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.validation_messages import suggest_name
from warrener.model.task_kinds import WORKERLESS_KINDS
from warrener.model.users import OWNER_SEPARATOR, Role
from warrener.scheduling.limits import (
    PROJECT_PREFIX,
    QUOTA_PREFIX,
    LimitUse,
    get_limit_project,
    merge_limit_uses,
)
from warrener.workflows.planning.plan import RunAttributes, RunPlan, TaskPlan, add_limits
from warrener.workflows.scheduling_policy import (
    DEFAULT_CLASS,
    DEFAULT_POLICY,
    HIGHEST_PRIORITY,
    SchedulingPolicy,
    TaskClassRuleSpec,
    TaskClassSpec,
    parse_scheduling_policy,
)
from warrener.workflows.templates.requirement_expressions import parse_requirement

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction
    from warrener_services.control_plane.db.rows.users import ProjectRow

_EMPTY_CLASS = TaskClassSpec()
_EMPTY_RULE = TaskClassRuleSpec(when="true")


class ActiveSchedulingPolicy(NamedTuple):
    """The scheduling policy that is in effect. Version 0 means that no policy has ever been applied."""

    version: int = 0
    policy: SchedulingPolicy = DEFAULT_POLICY
    projects: Mapping[str, ProjectRow] = {}
    """The projects that have quotas or a maximum priority."""

    def has_run_quota(self, owner: str, project: str) -> bool:
        """Return whether a quota may keep an owner from having another run in a project."""
        return project in self.projects or self.policy.get_quota(owner).max_queued is not None

    def get_user_max_priority(self, tx: Transaction, name: str, project: str) -> int:
        """Return the highest priority that a user or an owner may choose in a project.

        An owner who is not a user was chosen by an administrator. Expired OIDC groups still count, because a schedule
        must not depend on a daily login.
        """
        if (row := self.projects.get(project)) is None or row.max_priority is None:
            return HIGHEST_PRIORITY
        user = tx.users.get(name.partition(OWNER_SEPARATOR)[0])
        is_exempt = user is None or user.is_admin or tx.projects.get_roles(user, None).get(project) is Role.MAINTAINER
        return HIGHEST_PRIORITY if is_exempt else row.max_priority


def describe_max_priority(project: str, maximum: int) -> str:
    """Return why a submitter cannot have a higher priority, and what to do."""
    return (
        f"the submitters of the project {project} can use priorities up to {maximum}; ask a maintainer to change the "
        "priority once the run has started, or an administrator to raise the project's `max_priority`"
    )


def limit_priorities(plan: RunPlan, maximum: int) -> RunPlan:
    """Lower the priorities above a maximum. Rejecting them could fail a run long after it was accepted."""
    if maximum >= HIGHEST_PRIORITY:
        return plan
    tasks = (replace(task, priority=maximum) if task.priority > maximum else task for task in plan.tasks)
    return replace(plan, tasks=tuple(tasks))


def load_active_policy(tx: Transaction, cached: ActiveSchedulingPolicy) -> ActiveSchedulingPolicy:
    """Return the current policy, which is usually the cached one. Raise `ValueError` if it cannot be parsed."""
    projects = tx.projects.load_limited()
    if tx.scheduling.get_version() == cached.version:
        return cached._replace(projects=projects)
    row = tx.scheduling.get_latest()
    try:
        return (
            ActiveSchedulingPolicy(projects=projects)
            if row is None
            else ActiveSchedulingPolicy(row.version, parse_scheduling_policy(json.loads(row.text)), projects)
        )
    except InvalidWorkflowError as error:  # The policy was written by a later release.
        raise ValueError(f"the scheduling file cannot be read: {error}") from error


def apply_task_classes(plan: RunPlan, scheduling_policy: SchedulingPolicy) -> RunPlan:
    """Return the plan with the task classes and the owner's quota applied.

    The class given in the submission takes precedence, then the class in the workflow, and then the first matching
    rule.

    Raises:
        InvalidWorkflowError: If a class is unknown or not permitted, if a priority exceeds the maximum of its class,
            or if a task uses a limit of another project.
    """
    _check_limit_projects(plan)
    run = plan.run
    if not (
        plan.classes
        or run.task_class
        or scheduling_policy.rules
        or scheduling_policy.quotas
        or DEFAULT_CLASS in scheduling_policy.classes
    ):
        return plan
    named = {run.task_class} if run.task_class else plan.classes
    if problems := list(
        islice(filter(None, (_get_class_error(name, run, scheduling_policy) for name in sorted(named))), 10)
    ):
        raise InvalidWorkflowError(problems)
    attributes = {"workflow": plan.name, "owner": run.owner, "project": run.project}
    rule = next(
        (candidate for candidate in scheduling_policy.rules if parse_requirement(candidate.when).matches(attributes)),
        _EMPTY_RULE,
    )
    cache: dict[object, dict[str, Any]] = {}
    tasks = []
    for task in plan.tasks:
        key = task.scheduling_key, task.priority, task.policy, task.explicit_fields
        if key not in cache:
            cache[key] = _get_class_overrides(task, run, rule, scheduling_policy)
        tasks.append(replace(task, **cache[key]))
    return replace(plan, tasks=tuple(tasks))


def _check_limit_projects(plan: RunPlan) -> None:
    """Reject the limits of other projects. This needs the plan, because a template can build the name of a limit."""
    for task in plan.tasks:
        for use in task.scheduling_key.limits:
            if get_limit_project(use.name) not in (None, plan.run.project):
                advice = f"use a shared limit, or one named {PROJECT_PREFIX}{plan.run.project}:NAME"
                raise InvalidWorkflowError(
                    [f"tasks.{task.name}.limits: {use.name} belongs to another project; {advice}"]
                )


def _get_class_error(name: str, run: RunAttributes, scheduling_policy: SchedulingPolicy) -> str | None:
    if name not in scheduling_policy.classes:
        return (
            f"task_class: there is no class '{name}'; "
            f"available classes: {', '.join(scheduling_policy.classes)}{suggest_name(name, scheduling_policy.classes)}"
        )
    allow = scheduling_policy.classes[name].allow
    if allow is None or run.owner in allow.owners or run.project in allow.projects:
        return None
    return f"task_class: {run.owner} may not use the class {name}; an admin can add the owner or project to its `allow`"


def _get_class_overrides(
    task: TaskPlan, run: RunAttributes, rule: TaskClassRuleSpec, scheduling_policy: SchedulingPolicy
) -> dict[str, Any]:
    """Return the scheduling key, priority and policy that a task has after its task class is applied."""
    chosen = run.task_class or task.policy.task_class
    name = chosen or rule.task_class or (DEFAULT_CLASS if DEFAULT_CLASS in scheduling_policy.classes else "")
    fields = scheduling_policy.classes.get(name, _EMPTY_CLASS)
    priority = task.priority
    max_priority = scheduling_policy.get_max_priority(name)
    if run.priority is None and "priority" not in task.explicit_fields:
        defaults = (fields.priority, rule.priority) if chosen else (rule.priority, fields.priority)
        priority = min(next(candidate for candidate in (*defaults, priority) if candidate is not None), max_priority)
    if priority > max_priority:
        where = f"tasks.{task.name}.priority" if run.priority is None else "priority"
        raise InvalidWorkflowError(
            [f"{where}: {priority} exceeds the maximum priority of the class {name}: {max_priority}"]
        )
    policy = task.policy.model_copy(update={"task_class": name, **_get_class_defaults(task, fields)})
    quota = (
        [] if scheduling_policy.get_quota(run.owner).max_running is None else [LimitUse(QUOTA_PREFIX + run.owner, 1)]
    )
    # A task that uses one of the limits of its class may take more units or hold them longer, but never less.
    uses = [*task.scheduling_key.limits, *(limit.to_use() for limit in fields.limits), *quota]
    key = add_limits(task.scheduling_key, merge_limit_uses(uses))
    return {"scheduling_key": key, "priority": priority, "policy": policy}


def _get_class_defaults(task: TaskPlan, fields: TaskClassSpec) -> dict[str, Any]:
    """Return the queue order of a task class, and those of its defaults that the task does not set itself.

    A task that runs without a worker gets no defaults.
    """
    if task.kind in WORKERLESS_KINDS:
        return {}
    found: dict[str, Any] = {"queue_order": fields.order}
    for name, default in (("start_timeout_s", fields.start_timeout), ("deadline_s", fields.deadline)):
        if default is not None and getattr(task.policy, name) is None:
            found[name] = default.total_seconds()
    if task.policy.deadline_at is not None:
        found.pop("deadline_s", None)
    if fields.retries is not None and "retries" not in task.explicit_fields:
        found["retries"] = fields.retries
    return found
