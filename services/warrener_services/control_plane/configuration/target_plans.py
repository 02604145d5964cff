"""Applies the targets file to the jobs of a plan.

The targets and programs that a job names must exist, and its requests must be within the target's limits. The file is
applied to a plan before the plan is stored, so a run keeps the defaults, programs and limits that it was planned with.
Applying it involves no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cache

from pydantic import ValidationError

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.durations import format_duration_literal
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.sizes import format_binary_size
from warrener.formats.validation_messages import MAX_PROBLEMS, JsonPath, ValidationProblem, format_name, format_problems
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import (
    LOCAL_TARGET,
    get_job_queue,
    get_queue_target,
    get_target_queue,
    qualify_with_account,
)
from warrener.model.task_states import TaskRole
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import MAX_PLAN_BYTES, RunPlan, TaskPlan
from warrener.workflows.planning.target_settings import (
    TargetJobSettings,
    apply_target_settings,
    get_extra_time_s,
    validate_option_values,
    validate_resource_limits,
    validate_timeout,
    validate_total_time,
)
from warrener.workflows.spec.batch_options import parse_batch_options
from warrener.workflows.spec.resources import ResourcesSpec
from warrener.workflows.targets_config import TargetsConfig, TargetSpec, get_resource_amounts
from warrener.workflows.templates import TEMPLATE_OPEN


def apply_targets(plan: RunPlan, targets_config: TargetsConfig) -> RunPlan:
    """Return the plan with the settings of each job's target applied.

    Raises:
        InvalidWorkflowError: If a job does not fit its target. The error lists all problems.
    """
    if plan.run.target is not None:
        plan = replace(plan, tasks=_route_to_run_target(plan.tasks, plan.run.target))
    if not targets_config and not any(
        task.kind is TaskKind.JOB and _requires_targets_config(task, targets_config) for task in plan.tasks
    ):
        return plan
    applier = _TargetSettingsApplier(targets_config, plan.run.target)
    tasks = tuple(applier.apply(task) if task.kind is TaskKind.JOB else task for task in plan.tasks)
    if any(target.accounts for target in targets_config.targets.values()):
        tasks = tuple(_route_to_account(task, plan.run.owner, targets_config, applier.problems) for task in tasks)
    applier.problems += _validate_env_targets(tasks, targets_config)
    tasks = tuple(_apply_to_env_task(task, plan.run.owner, targets_config) for task in tasks)
    size = plan.size_bytes + sum(
        len(task.spec_json) - len(old.spec_json) for task, old in zip(tasks, plan.tasks, strict=True)
    )
    if size > MAX_PLAN_BYTES:
        message = f"the jobs of this run exceed {MAX_PLAN_BYTES:,} bytes after their targets' settings are applied"
        applier.problems.append(ValidationProblem(("tasks",), message))
    if applier.problems:
        raise InvalidWorkflowError(format_problems(applier.problems))
    return replace(plan, tasks=tasks, size_bytes=size)


def validate_jobs(definition: WorkflowDefinition, targets_config: TargetsConfig) -> Iterator[ValidationProblem]:
    """Check a workflow's jobs against the targets file, and yield the problems that do not depend on parameters."""
    for task in definition.task_templates:
        if task.kind is TaskKind.JOB:
            problems: list[ValidationProblem] = []
            _resolve_target_settings(task, targets_config, None, problems)
            yield from problems
    yield from _validate_env_targets(definition.task_templates, targets_config)


def _validate_env_targets(tasks: Iterable[TaskPlan], targets_config: TargetsConfig) -> Iterator[ValidationProblem]:
    """Check the targets of the env tasks that the user wrote. Those of generated ones are checked with their jobs."""
    for task in tasks:
        if task.kind is TaskKind.ENV and task.role is not TaskRole.BUILDER:
            name = task.spec.get("template", task.spec).get("target") or LOCAL_TARGET
            if targets_config.get_target(name) is None:
                yield _describe_unknown_target(task, name, targets_config)


def _describe_unknown_target(task: TaskPlan, name: str, targets_config: TargetsConfig) -> ValidationProblem:
    message = f"there is no target '{format_name(name)}' in this installation"
    return ValidationProblem((*task.spec_path, "target"), message, name, [*targets_config.targets, LOCAL_TARGET])


def _route_to_run_target(tasks: tuple[TaskPlan, ...], name: str) -> tuple[TaskPlan, ...]:
    """Route the jobs and env tasks that name no target to their run's target. Their cache keys stay the same."""
    policies: dict[int, TaskPolicy] = {}  # Many tasks share one policy.
    unmark = cache(lambda policy: policy.model_copy(update={"is_confinable": False}))

    def route(task: TaskPlan) -> TaskPlan:
        if task.policy.is_confinable:
            task = replace(task, policy=unmark(task.policy))
        if task.kind not in (TaskKind.JOB, TaskKind.ENV) or task.spec.get("template", task.spec).get("target"):
            return task
        if id(task.policy) not in policies:  # The job still uses its run's directory.
            policies[id(task.policy)] = task.policy.model_copy(update={"allows_cross_site": True})
        key = task.scheduling_key._replace(task_queue=get_target_queue(task.kind, name))
        return replace(task, scheduling_key=key, policy=policies[id(task.policy)])

    return tuple(map(route, tasks))


def _route_to_account(
    task: TaskPlan, owner: str, targets_config: TargetsConfig, problems: list[ValidationProblem]
) -> TaskPlan:
    """Route a job to the task queue for its owner's account, if its target uses per-owner accounts."""
    name = get_queue_target(task.scheduling_key.task_queue) or ""
    target = targets_config.targets.get(name)
    if target is None or not target.accounts:
        return task
    if owner in target.accounts:
        task_queue = get_job_queue(qualify_with_account(name, target.accounts[owner]))
        return replace(task, scheduling_key=task.scheduling_key._replace(task_queue=task_queue))
    if len(problems) <= MAX_PROBLEMS:
        message = f"the owner '{format_name(owner)}' has no account on {name}; an admin can add one to the targets file"
        problems.append(ValidationProblem((*task.spec_path, "target"), message))
    return task


def _apply_to_env_task(task: TaskPlan, owner: str, targets_config: TargetsConfig) -> TaskPlan:
    """Give an env task the account, the `init` lines and the `config` that the jobs of its target get."""
    if task.kind is not TaskKind.ENV:
        return task
    name = task.scheduling_key.task_queue.partition(".")[2]
    target = targets_config.targets.get(name) or targets_config.targets.get(LOCAL_TARGET) or TargetSpec()
    if owner in target.accounts:
        task_queue = get_target_queue(task.kind, qualify_with_account(name, target.accounts[owner]))
        task = replace(task, scheduling_key=task.scheduling_key._replace(task_queue=task_queue))
    setup = {key: value for key, value in (("init", [*target.init]), ("config", dict(target.config))) if value}
    if not setup:
        return task
    fields = {**task.spec.get("template", task.spec), **setup}
    spec = {**task.spec, "template": fields} if task.is_unresolved else fields
    return replace(task, spec=spec, spec_json=dump_json(spec))


def _requires_targets_config(task: TaskPlan, config: TargetsConfig) -> bool:
    """Return whether a job uses a field that only a targets file can resolve."""
    raw_spec = task.spec.get("template", task.spec)
    return (
        "program" in raw_spec
        or "target_options" in raw_spec
        or ("resources" in raw_spec and bool(config.local_capacity))
    )


@dataclass(slots=True)
class _TargetSettingsApplier:
    """Applies the defaults and limits in the targets file to the jobs of one run.

    Results are cached, because many tasks share their spec or policy.
    """

    config: TargetsConfig
    run_target: str | None
    problems: list[ValidationProblem] = field(default_factory=list)
    _task_cache: dict[tuple[int, int], TaskPlan] = field(default_factory=dict)
    _policy_cache: dict[tuple[int, str, float], TaskPolicy] = field(default_factory=dict)

    def apply(self, task: TaskPlan) -> TaskPlan:
        """Return the plan of a job with its target's settings applied."""
        key = (id(task.spec), id(task.policy))
        cached = self._task_cache.get(key)
        if cached is not None:
            return replace(task, spec=cached.spec, spec_json=cached.spec_json, policy=cached.policy)
        found: list[ValidationProblem] = []
        result = task if len(self.problems) > MAX_PROBLEMS else self._apply_uncached(task, found)
        if not found:
            self._task_cache[key] = result
        self.problems += found
        return result

    def _apply_uncached(self, task: TaskPlan, problems: list[ValidationProblem]) -> TaskPlan:
        settings = _resolve_target_settings(task, self.config, self.run_target, problems)
        if problems:
            return task
        if "template" in task.spec:
            spec = {**task.spec, "target_settings": settings._asdict()}
        else:
            spec = apply_target_settings(task.spec, settings, task.spec_path, problems)
        return replace(task, spec=spec, spec_json=dump_json(spec), policy=self._get_policy(task, settings.target))

    def _get_policy(self, task: TaskPlan, name: str) -> TaskPolicy:
        extra_s = get_extra_time_s(task.spec.get("template", task.spec))
        key = (id(task.policy), name, extra_s)
        if key not in self._policy_cache:
            target = self.config.get_target(name) or TargetSpec()
            self._policy_cache[key] = _apply_target_policy(task.policy, target, extra_s)
        return self._policy_cache[key]


def _resolve_target_settings(
    task: TaskPlan, targets_config: TargetsConfig, run_target: str | None, problems: list[ValidationProblem]
) -> TargetJobSettings:
    """Return the settings of a job's target, and validate the job against them as far as its templates allow."""
    raw_spec: Mapping[str, Json] = task.spec.get("template", task.spec)
    path = task.spec_path
    # A target from `--target` has a generated name, so the file's entry for the default target applies to it.
    default = run_target if run_target is not None and run_target in targets_config.targets else LOCAL_TARGET
    name = raw_spec.get("target") or default
    program = raw_spec.get("program")
    installations = targets_config.programs.get(program or "", {})
    if program is not None and program not in targets_config.programs:
        message = f"there is no program '{format_name(program)}' in this installation"
        hint = "" if targets_config.programs else "; an admin can define programs with `warrener admin apply`"
        problems.append(ValidationProblem((*path, "program"), message + hint, program, targets_config.programs))
    target = targets_config.get_target(name)
    if target is None:
        problems.append(_describe_unknown_target(task, name, targets_config))
        return TargetJobSettings(name)
    if installations and name not in installations:
        message = (
            f"{format_name(program)} is available on {' and '.join(sorted(installations))}, "
            f"not on {name}{_format_target_hint(name)}"
        )
        problems.append(ValidationProblem((*path, "program"), message))
    installation = installations.get(name)
    is_local = (raw_spec.get("target") or run_target or LOCAL_TARGET) == LOCAL_TARGET
    options = parse_batch_options(raw_spec.get("target_options") or {}, has_templates=True)
    templated_options = [option for option, value in options.items() if TEMPLATE_OPEN in value]
    settings = TargetJobSettings(
        name,
        installation.argv if installation else (),
        target.init,
        installation.modules if installation else (),
        target.default_resources,
        target.max_resources if targets_config else {},
        target.max_time_s,
        _get_max_timeout_s(task.policy, target, get_extra_time_s(raw_spec)),
        config=target.config,
        capacity=targets_config.local_capacity if is_local else {},
        allowed_options={option: target.options[option] for option in templated_options if option in target.options},
    )
    problems.extend(_validate_options(options, name, target, targets_config, path))
    problems.extend(validate_resource_limits(_get_constant_resources(raw_spec.get("resources")), settings, path))
    problems.extend(_validate_growth_limits(task, name, target))
    problems.extend(validate_total_time(raw_spec, settings, path))
    return settings


def _format_target_hint(name: str) -> str:
    return " (the default target)" if name == LOCAL_TARGET else ""


def _validate_options(
    options: Mapping[str, str], name: str, target: TargetSpec, targets_config: TargetsConfig, path: JsonPath
) -> Iterator[ValidationProblem]:
    for option, value in options.items():
        option_path = (*path, "target_options", option)
        allowed = target.options.get(option)
        if allowed is None:
            if targets_config.allow_any_options:
                continue
            offers = f"it offers {', '.join(target.options)}" if target.options else "it offers no options"
            remedy = (
                f"An admin can add `options: {{{option}: [{format_name(value)}]}}` under `targets: {name}:` in the "
                "targets file, and apply it with `warrener admin apply FILE`"
            )
            yield ValidationProblem(
                option_path, f"jobs on {name}{_format_target_hint(name)} cannot set {option}; {offers}. {remedy}"
            )
        elif TEMPLATE_OPEN not in value:
            yield from validate_option_values({option: value}, {option: allowed}, name, path)


def _get_constant_resources(resources: Json) -> dict[str, float]:
    """Return the resource requests that do not depend on templates."""
    if not resources or not isinstance(resources, Mapping):
        return {}
    plain = {
        name: value for name, value in resources.items() if not (isinstance(value, str) and TEMPLATE_OPEN in value)
    }
    try:
        return get_resource_amounts(ResourcesSpec.model_validate(plain))
    except ValidationError:  # This is reported when the job's fields are validated.
        return {}


# ── Time limits and resource growth ─────────────────────────────────────────────────────────────────────────


def _validate_growth_limits(task: TaskPlan, name: str, target: TargetSpec) -> Iterator[ValidationProblem]:
    """Yield a problem if a job's timeout, or a value to which `retries.grow` raises it or its memory, is too high.

    The limits are those of the job's target.
    """
    path = ("tasks", task.name)
    grow = task.policy.retries.grow
    limits = target.max
    max_time_s = target.max_time_s or math.inf
    yield from validate_timeout(task.policy.timeout_s or 0, target.max_time_s, name, path)
    if _get_last_step(grow.timeout if grow else None) > max_time_s:
        message = f"the last step exceeds the time limit on {name}: {format_duration_literal(max_time_s)}"
        yield ValidationProblem((*path, "retries", "grow", "timeout"), message)
    if limits.memory is not None and _get_last_step(grow.memory if grow else None) > limits.memory:
        message = f"the last step exceeds the maximum per job on {name}: {format_binary_size(limits.memory)}"
        yield ValidationProblem((*path, "retries", "grow", "memory"), message)


def _get_max_timeout_s(policy: TaskPolicy, target: TargetSpec, extra_s: float) -> float:
    """Return the longest timeout that a job can reach on a target as retries increase it, or 0 if it has no timeout."""
    policy = _apply_target_policy(policy, target, extra_s)
    first_s = policy.timeout_s or 0.0
    grow = policy.retries.grow
    if grow is None or grow.timeout is None or grow.max.timeout is None:
        return first_s
    return max(first_s, min(_get_last_step(grow.timeout) or math.inf, grow.max.timeout.total_seconds()))


def _get_last_step(steps: float | tuple[float, ...] | None) -> float:
    """Return the last value of a `retries.grow` setting that lists explicit values, and otherwise 0.

    A setting that is a factor needs no check, because its result is capped at the target's limit.
    """
    return steps[-1] if isinstance(steps, tuple) else 0


def _apply_target_policy(policy: TaskPolicy, target: TargetSpec, extra_s: float) -> TaskPolicy:
    """Return a job's policy with the target's default timeout, and `retries.grow` capped at the target's limits."""
    changed: dict[str, object] = {}
    if policy.timeout_s is None and not policy.has_templated_timeout and target.defaults.timeout is not None:
        changed["timeout_s"] = target.defaults.timeout.total_seconds()
    grow = policy.retries.grow
    limits = target.max
    if grow is not None and (limits.memory or limits.timeout):
        # Subtract the extra time that `after` and `checkpoint` need.
        time = limits.timeout and limits.timeout - timedelta(seconds=extra_s)
        bounds = {
            "memory": min(filter(None, (grow.max.memory, limits.memory)), default=None),
            "timeout": min(filter(None, (grow.max.timeout, time)), default=None),
        }
        bounded = grow.model_copy(update={"max": grow.max.model_copy(update=bounds)})
        changed["retries"] = policy.retries.model_copy(update={"grow": bounded})
    if (auto := policy.auto_memory) is not None and limits.memory:
        maximum = auto.max.model_copy(update={"memory": min(auto.max.memory or limits.memory, limits.memory)})
        changed["auto_memory"] = auto.model_copy(update={"max": maximum})
    return policy.model_copy(update=changed) if changed else policy
