"""Parses the tasks of a workflow and applies the workflow's defaults.

The kind-specific section of each task is validated as far as that is possible before its templates are rendered. This
module also assigns tasks to sites, based on the site of the run directory and the sites of individual tasks.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from pydantic import ValidationError

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    convert_validation_error,
    describe_value,
    format_name,
    list_public_fields,
)
from warrener.model import task_queues
from warrener.model.task_kinds import (
    GENERATED_TASK_PREFIX,
    MAP_GROUP_SUFFIX,
    SITE_BOUND_KINDS,
    WORKERLESS_KINDS,
    TaskKind,
)
from warrener.model.task_queues import SITE_BOUND_QUEUES
from warrener.scheduling.joins import FAILURE_CONDITIONS
from warrener.scheduling.limits import merge_limit_uses
from warrener.scheduling.retries import RESOURCE_BY_CAUSE, RetryPolicy, RetryResourceGrowth
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.spec.base import (
    NON_TEMPLATE_FIELDS,
    UNRENDERED_CONTEXT,
    NameSyntaxRule,
    reject_misplaced_fields,
    validate_model,
    validate_name,
)
from warrener.workflows.spec.control_flow import (
    Dependency,
    parse_dependencies,
    validate_item_source,
)
from warrener.workflows.spec.data_fields import DeferredCompletionSpec, apply_data_settings, parse_task_data
from warrener.workflows.spec.external_jobs import EXTERNAL_FIELD, convert_to_call
from warrener.workflows.spec.job_files import (
    OUTPUT_LIST_FIELDS,
    flatten_files,
    list_paths,
    resolve_output_list,
)
from warrener.workflows.spec.params import parse_params
from warrener.workflows.spec.resources import drop_auto_memory
from warrener.workflows.spec.task import (
    CACHE_OFF_REASON,
    JOB_DEFAULT_FIELDS,
    KIND_FIELDS,
    TaskFieldsSpec,
    TaskSpec,
    WorkflowDefaultsSpec,
    merge_defaults,
)
from warrener.workflows.spec.task_kinds import (
    COMMAND_FIELDS,
    KIND_SPECS,
    SIZED_FIELDS,
    JobSpec,
    get_file_text,
    get_section_name,
    get_spec_path,
    is_job,
)
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.filters import check_cpu_limit


@dataclass(frozen=True, slots=True)
class TaskKindSpecParser:
    """Parses the sections that say what tasks do, such as `stage` or `call`, and collects their problems."""

    raw_tasks: Mapping[str, Json]
    """The tasks as written in the definition."""
    problems: list[ValidationProblem]

    def parse(self, kind: TaskKind, raw: Json, path: JsonPath) -> dict[str, Json] | None:
        """Validate a job or a section such as `call`, and return it unrendered, or None if it is invalid.

        Values that contain templates are checked only after they are rendered.
        """
        if kind is TaskKind.STAGE and isinstance(raw, list):
            spec: dict[str, Json] = {"items": raw}
        elif kind is not TaskKind.STAGE and isinstance(raw, dict):
            spec = reject_misplaced_fields(raw, kind.value, path, self.problems)
        else:
            expected = "a list of {from: …, to: …}" if kind is TaskKind.STAGE else "a mapping"
            self.problems.append(
                ValidationProblem(
                    path, f"expected {expected}, got {describe_value(raw)}{_suggest_long_form(kind, raw)}"
                )
            )
            return None
        if kind is TaskKind.JOB and _is_task_list(spec.get("after"), self.raw_tasks):
            message = "after is a command that runs after the job's own; to wait for a task, write needs: [TASK, …]"
            self.problems.append(ValidationProblem((*path, "after"), message))
            return None
        if not self._validate(kind, spec, path):
            return None
        if kind is not TaskKind.JOB:
            return spec
        for name in OUTPUT_LIST_FIELDS:
            spec = resolve_output_list(spec, name, path, self.problems)
        spec = flatten_files(spec)
        if "files" in spec:
            spec["files"] = {name: get_file_text(text) for name, text in spec["files"].items()}
        return _complete_script_job(spec, path, self.problems) if "script" in spec else spec

    def validate_retry_growth(
        self, task: TaskFieldsSpec, spec: Mapping[str, Json], retry: Json, path: JsonPath, *, has_auto_memory: bool
    ) -> None:
        """Check that the task sets each resource that its `retries.grow` increases.

        A `grow` in the workflow's defaults is not checked, because it applies only to the tasks that set the resource.
        """
        if task.retries.grow is None or not isinstance(retry, dict) or "grow" not in retry:
            return
        resources = spec.get("resources")
        has_memory = has_auto_memory or (isinstance(resources, dict) and "memory" in resources)
        has_timeout = task.timeout is not None or "timeout" in spec
        missing = {
            "timeout": task.retries.grow.timeout and not has_timeout and "add timeout: 10m to the task",
            "memory": task.retries.grow.memory
            and not has_memory
            and "write resources: {memory: 4GiB} next to the command",
        }
        self.problems.extend(
            ValidationProblem((*path, "retries", "grow", resource), f"the task sets no {resource} to grow; {advice}")
            for resource, advice in missing.items()
            if advice
        )
        steps = task.retries.grow.timeout
        if task.timeout and isinstance(steps, tuple) and steps[0] <= task.timeout.total_seconds():
            message = "the first step must be longer than the task's timeout, which applies to the first attempt"
            self.problems.append(ValidationProblem((*path, "retries", "grow", "timeout"), message))

    def validate_retry_causes(self, policy: RetryPolicy, retry: Json, path: JsonPath, *, has_auto_memory: bool) -> None:
        """Check that the task retries the cause of each entry in its own `retries.grow`."""
        if not isinstance(retry, dict) or "grow" not in retry:
            return
        for resource, message in _find_unretried_growth(policy, has_auto_memory=has_auto_memory):
            self.problems.append(ValidationProblem((*path, "retries", "grow", resource), message))

    def _validate(self, kind: TaskKind, spec: dict[str, Json], path: JsonPath) -> bool:
        """Validate a section except for its templated values, and return whether it is valid."""
        try:
            KIND_SPECS[kind].model_validate(spec, context=UNRENDERED_CONTEXT)
        except ValidationError as error:
            found = [
                problem
                for problem, value in convert_validation_error(error, KIND_SPECS[kind], path)
                if not (
                    isinstance(value, str) and TEMPLATE_OPEN in value and problem.path[-1] not in NON_TEMPLATE_FIELDS
                )
            ]
            self.problems.extend(found)
            return not found
        return True


def _complete_script_job(job: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]) -> dict[str, Json]:
    """Return a parsed job with the default for `config`, and with its logs as optional outputs.

    A job that declares no outputs, or works in the project, keeps its logs anyway.
    """
    completed = {"config": "{{ params }}", **job}
    logs = list_paths(job.get("log"))
    outputs = job.get("outputs", ())
    if shared := {*logs}.intersection(outputs):
        message = f"{min(shared)[:200]} is also in outputs; remove it from there"
        problems.append(ValidationProblem((*path, "log"), message))
    if logs and outputs and job.get("workdir") != "project":
        completed["outputs"] = [*outputs, *logs]
        completed["optional"] = [*job.get("optional", ()), *logs]
    return completed


def _is_task_list(value: Json, raw_tasks: Mapping[str, Json]) -> bool:
    """Return whether a value is the name of a task, or a list of such names."""
    names = value if isinstance(value, list) else [value]
    return all(isinstance(name, str) and name in raw_tasks for name in names)


def _suggest_long_form(kind: TaskKind, raw: Json) -> str:
    """Return a hint with the correct syntax for an unsupported short form, or an empty string if there is none."""
    if kind is TaskKind.CALL and isinstance(raw, str):
        return f"; write {{function: {format_name(raw)}}}"
    if kind is TaskKind.ENV and isinstance(raw, (str, list)):
        return "; write {pip: […]}"
    return ""


TASK_NAME_RULE = NameSyntaxRule(
    re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,126}[A-Za-z0-9])?"),
    "a task name must have 1 to 128 letters, digits, dots, - and _, and begin and end with a letter or digit",
)
_SINGLE_SHOT_KINDS = {TaskKind.SWITCH: "a switch", TaskKind.APPROVE: "an approval task"}
_KIND_CHOICES = ", ".join(("shell", "argv", *KIND_FIELDS))
_JOB_FIELDS = frozenset(JobSpec.model_fields.keys() - TaskFieldsSpec.model_fields.keys())
_SUGGESTED_JOB_FIELDS = tuple(sorted(_JOB_FIELDS.intersection(list_public_fields(JobSpec))))


def parse_defaults(fields: Mapping[str, Json], problems: list[ValidationProblem]) -> dict[str, Json]:
    """Parse the workflow's `defaults` for its tasks."""
    supported = reject_misplaced_fields(fields, "task", ("defaults",), problems)
    if supported.pop("site", None) is not None:
        problems.append(ValidationProblem(("defaults", "site"), "set the run's site at the top level, next to tasks:"))
    constant = _drop_templated_requests(supported)
    return supported if validate_model(WorkflowDefaultsSpec, constant, ("defaults",), problems) else {}


def _has_template(value: Json) -> bool:
    return isinstance(value, str) and TEMPLATE_OPEN in value


def _drop_templated_requests(fields: Mapping[str, Json]) -> dict[str, Json]:
    """Return some fields without the templates in the `SIZED_FIELDS`, which are validated with each job."""
    constant = {name: value for name, value in fields.items() if name != "timeout" or not _has_template(value)}
    for name in SIZED_FIELDS:
        if isinstance(constant.get(name), dict):
            constant[name] = {key: value for key, value in constant[name].items() if not _has_template(value)}
    return constant


@dataclass(frozen=True, slots=True)
class TaskParser:
    """Parses the tasks of one definition, and collects their problems."""

    defaults: Mapping[str, Json]
    raw_tasks: Mapping[str, Json]
    problems: list[ValidationProblem]
    finally_tasks: Collection[str] = ()
    """The names of the `finally` tasks, which start after all other tasks have finished."""
    has_max_parallel: bool = False
    """Whether the workflow has `max_parallel`, which limits the group "" of all its tasks."""
    map_groups: dict[str, int] = field(default_factory=dict, init=False)
    """The limits of the implicit groups for the maps with `max_parallel` that have been parsed so far."""
    _task_cache: dict[str, TaskSpec] = field(default_factory=dict)
    """Valid tasks, keyed by their text without `needs`. Large workflows contain many nearly identical tasks."""
    _fields_cache: dict[str, TaskFieldsSpec] = field(default_factory=dict)
    """Validated task fields, keyed by their text without `needs` and the kind-specific section."""

    def parse(self, name: str) -> TaskSpec:
        """Parse a task. An invalid task becomes a placeholder, so that dependencies can still be checked."""
        check_cpu_limit()
        path: JsonPath = ("tasks", name)
        validate_name(name, TASK_NAME_RULE, path, self.problems)
        if name.startswith(GENERATED_TASK_PREFIX):
            self.problems.append(ValidationProblem(path, "this name is reserved; choose another"))
        raw = self.raw_tasks[name]
        if len(self.problems) > MAX_PROBLEMS:
            return TaskSpec(name, TaskKind.CALL, SchedulingKey(task_queues.TaskQueue("")), {})
        needs = self._parse_needs(raw, path)
        text = f"{name in self.finally_tasks}{_get_cache_key(raw)}"
        shared = self._task_cache.get(text)
        if shared is None:
            problem_count = len(self.problems)
            shared = self._parse_task(name, raw, path)
            if shared is None:
                return TaskSpec(name, TaskKind.CALL, SchedulingKey(task_queues.TaskQueue("")), {}, needs)
            # A task with its own implicit group cannot be shared.
            if len(self.problems) == problem_count and name + MAP_GROUP_SUFFIX not in self.map_groups:
                self._task_cache[text] = shared
        if shared.policy.handles_failure and all(need.condition not in FAILURE_CONDITIONS for need in needs):
            text = "handles_failure: the task does not depend on a failure; add needs: [{task: …, on: failed}]"
            self.problems.append(ValidationProblem(path, text))
        for other in shared.policy.together.tasks if shared.policy.together else ():
            if all(need.task != other for need in needs):
                text = f"'{format_name(other)}' must run first; add it to needs as well"
                self.problems.append(ValidationProblem((*path, "together", "with"), text))
        return replace(shared, name=name, needs=needs)

    def _parse_needs(self, raw: Json, path: JsonPath) -> tuple[Dependency, ...]:
        if not isinstance(raw, dict) or "needs" not in raw:
            return ()
        return parse_dependencies(raw["needs"], (*path, "needs"), self.problems)

    def _parse_task(self, name: str, raw: Json, path: JsonPath) -> TaskSpec | None:
        if not isinstance(raw, dict):
            hint = "; write {shell: …} for a command" if isinstance(raw, str) else ""
            message = f"expected a mapping with one of {_KIND_CHOICES}, got {describe_value(raw)}{hint}"
            self.problems.append(ValidationProblem(path, message))
            return None
        fields = reject_misplaced_fields(raw, "task", path, self.problems)
        fields = self._reject_misplaced_fields(fields, path)
        approve = fields.get("approve")
        input_fields = approve.get("fields") if isinstance(approve, dict) else None
        task = self._validate_fields(fields, path)
        kind = (
            self._get_kind(fields, path)
            if input_fields is None
            else self._validate_approval_fields(fields, input_fields, path)
        )
        if input_fields is not None:
            fields = {**fields, TaskKind.APPROVE.value: {"fields": input_fields}}
        if kind is TaskKind.DRIVER and (len(self.raw_tasks) > 1 or fields.keys() - {kind, "lease", "description"}):
            message = "a driver must be the only task of its workflow, and can have only a lease and a description"
            self.problems.append(ValidationProblem(path, message))
        if kind is TaskKind.CALL and EXTERNAL_FIELD in fields:
            call = convert_to_call(fields, path, self.problems)
            if call is None or task is None:
                return None
            # The timeout applies to the external job, not to the call that launches it.
            defer = (task.defer or DeferredCompletionSpec()).model_copy(update={"timeout": task.timeout})
            fields = {**fields, "call": call}
            task = task.model_copy(update={"timeout": None, "defer": defer})
        return self._build_task(name, task, kind, fields)

    def _reject_misplaced_fields(self, fields: dict[str, Json], path: JsonPath) -> dict[str, Json]:
        """Remove and report the job fields of a task without a command, and the `environment` of a job."""
        forbidden = {"environment"} if is_job(fields) else _JOB_FIELDS
        misplaced = [name for name in fields if name in forbidden]
        for name in misplaced:
            if name == "after" and _is_task_list(fields[name], self.raw_tasks):
                message = "unknown field 'after'; write needs: [TASK, …]"
            elif name == "environment":
                message = (
                    "a job cannot have 'environment'; write env for variables, and pip, conda or container for software"
                )
            else:
                message = f"only a task with a command ({', '.join(COMMAND_FIELDS)}) can have '{name}'"
                if name == "env" and fields.keys().isdisjoint(KIND_FIELDS):
                    message += "; to build software in advance, write environment"
            self.problems.append(ValidationProblem((*path, name), message))
        return {name: value for name, value in fields.items() if name not in misplaced}

    def _build_task(
        self, name: str, task: TaskFieldsSpec | None, kind: TaskKind | None, fields: Mapping[str, Json]
    ) -> TaskSpec | None:
        path: JsonPath = ("tasks", name)
        spec_parser = TaskKindSpecParser(self.raw_tasks, self.problems)
        if kind is None:
            return None
        if kind is TaskKind.JOB:
            section, has_auto_memory = self._apply_job_defaults(fields)
        else:
            section = fields[get_section_name(kind)]
            has_auto_memory = False
        spec = spec_parser.parse(kind, section, get_spec_path(name, kind))
        if task is None or spec is None:
            return None
        data = parse_task_data(task, fields, kind, path, self.problems)
        spec = apply_data_settings(spec, kind, data)
        spec_parser.validate_retry_growth(task, spec, fields.get("retries"), path, has_auto_memory=has_auto_memory)
        spec_parser.validate_retry_causes(task.retries, fields.get("retries"), path, has_auto_memory=has_auto_memory)
        if not isinstance(spec.get("resources", {}), dict):
            message = "expected a mapping such as {cpus: 4, memory: 8GiB}; each of its values may be a template"
            self.problems.append(ValidationProblem((*path, "resources"), message))
        limits = merge_limit_uses(limit.to_use() for limit in task.limits)
        scheduling_key = SchedulingKey(
            _get_task_queue(kind, spec),
            tuple(sorted(use for use in limits if TEMPLATE_OPEN not in use.name)),
            task.site,
        )
        is_finally = name in self.finally_tasks
        is_workflow_function = spec.get("is_workflow_function") is True
        if is_workflow_function and len(self.raw_tasks) > 1:
            self.problems.append(ValidationProblem(path, "a driver must be the only task of its workflow"))
        groups: tuple[str, ...] = ("",) if self.has_max_parallel and not is_workflow_function else ()
        if (for_each := task.for_each) is not None:
            self.problems.extend(validate_item_source(for_each, (*path, "for_each")))
            if for_each.max_parallel is not None:
                self.map_groups[name + MAP_GROUP_SUFFIX] = for_each.max_parallel
                groups += (name + MAP_GROUP_SUFFIX,)
        updates: dict[str, Any] = {
            "groups": groups,
            "uses_events": bool(data),
            "is_workflow_function": is_workflow_function,
            "auto_memory": _get_memory_growth(task.retries.grow) if has_auto_memory else None,
        }
        policy = _build_policy(task, spec, is_finally=is_finally, **updates)
        when = None if task.when is True else str(task.when).lower() if task.when is False else task.when
        self.problems.extend(
            ValidationProblem((*path, field), message) for field, message in _find_conflicts(task, kind)
        )
        return TaskSpec(
            name,
            kind,
            scheduling_key,
            spec,
            (),
            task.priority,
            task.slots,
            policy,
            when,
            for_each,
            explicit_fields=frozenset(task.model_fields_set & {"priority", "retries"}),
            data=data,
            uncached_reason=CACHE_OFF_REASON if fields.get("cache") is False else "",
            templated_limits=tuple(use for use in limits if TEMPLATE_OPEN in use.name),
        )

    def _apply_job_defaults(self, fields: Mapping[str, Json]) -> tuple[dict[str, Json], bool]:
        """Return a task's job fields with their defaults and without `memory: auto`, and whether it had that."""
        job = {name: value for name, value in fields.items() if name in _JOB_FIELDS}
        job |= {
            name: self.defaults[name]
            for name in ("workdir", "input_mode", "old_outputs")
            if self.defaults.get(name) and name not in job
        }
        timeout = fields.get("timeout", self.defaults.get("timeout"))
        if _has_template(timeout):
            job["timeout"] = timeout
        if options := self.defaults.get("target_options"):
            job = merge_defaults({"target_options": options}, job)
        if not isinstance(job.get("resources", {}), dict):
            return job, False
        defaults = dict(self.defaults.get("resources") or {})
        options = job.get("target_options")
        if isinstance(options, dict) and options.keys() & {"mem-per-cpu", "mem-per-gpu"}:
            defaults.pop("memory", None)
        merged = defaults | job.pop("resources", {})
        resources = drop_auto_memory(merged)
        return job | ({"resources": resources} if resources else {}), len(resources) < len(merged)

    def _validate_fields(self, fields: Mapping[str, Json], path: JsonPath) -> TaskFieldsSpec | None:
        """Validate the fields that all kinds of tasks share, except `needs`. The result is cached."""
        common_fields = {
            name: value
            for name, value in fields.items()
            if name != "needs" and name not in KIND_FIELDS and name not in _JOB_FIELDS
        }
        if is_job(fields) and _has_template(fields.get("timeout")):
            common_fields["timeout"] = None  # It is rendered with the fields of the job.
        text = repr(common_fields)
        defaults = {name: value for name, value in self.defaults.items() if name not in JOB_DEFAULT_FIELDS}
        defaults = _drop_templated_requests(defaults)
        validated = self._fields_cache.get(text) or validate_model(
            TaskFieldsSpec, merge_defaults(defaults, common_fields), path, self.problems, _SUGGESTED_JOB_FIELDS
        )
        if validated is not None:
            self._fields_cache[text] = validated
        return validated

    def _get_kind(self, fields: Mapping[str, Json], path: JsonPath) -> TaskKind | None:
        found = _list_kind_fields(fields)
        if len(found) == 1:
            return KIND_FIELDS.get(found[0], TaskKind.JOB)
        detail = f"has {' and '.join(found)}" if found else "has none"
        if not found and "approve" in fields:
            detail += "; put approve on the task that has to wait, or request values with approve: {fields: …}"
        elif not found and "awaits" in fields:
            detail += "; put awaits on the task that has to wait"
        self.problems.append(
            ValidationProblem(path, f"a task must have exactly one of {_KIND_CHOICES}; this one {detail}")
        )
        return None

    def _validate_approval_fields(self, fields: Mapping[str, Json], input_fields: Json, path: JsonPath) -> TaskKind:
        """Validate the input fields of an approval. The response is the task's output, so it can do no other work."""
        fields_path = (*path, TaskKind.APPROVE.value, "fields")
        if found := _list_kind_fields(fields):
            message = (
                f"the response is the task's output, so the task cannot also have {found[0]}; move that to another task"
            )
            self.problems.append(ValidationProblem(fields_path, message))
        if isinstance(input_fields, dict):
            specs = parse_params(input_fields, self.problems, fields_path)
            approve = fields[TaskKind.APPROVE]
            if isinstance(approve, dict) and approve.get("default") == "approve":
                self.problems.extend(
                    ValidationProblem(
                        (*fields_path, name),
                        "the field would have no value if the approval times out; give it a default",
                    )
                    for name, spec in specs.items()
                    if spec.required
                )
        return TaskKind.APPROVE


def _list_kind_fields(fields: Mapping[str, Json]) -> list[str]:
    """Return the fields that say what a task does. Several commands count as one, because `JobSpec` reports them."""
    return [name for name in COMMAND_FIELDS if name in fields][:1] + [name for name in KIND_FIELDS if name in fields]


def _find_conflicts(task: TaskFieldsSpec, kind: TaskKind) -> Iterator[tuple[str, str]]:
    """Yield each field that conflicts with another field of the task, with an error message."""
    if task.site and kind not in SITE_BOUND_KINDS:
        yield "site", "allowed only for jobs, stage and environment"
    if task.for_each is not None and kind in _SINGLE_SHOT_KINDS:
        yield "for_each", f"{_SINGLE_SHOT_KINDS[kind]} runs only once; put for_each on a downstream task"


def _get_cache_key(raw: Json) -> str:
    """Return the text of a task without its `needs`."""
    return repr({name: value for name, value in raw.items() if name != "needs"} if isinstance(raw, dict) else raw)


def _get_task_queue(kind: TaskKind, spec: Mapping[str, Json]) -> task_queues.TaskQueue:
    if kind is TaskKind.CALL:
        return task_queues.get_app_queue(spec["function"].partition(".")[0])
    return task_queues.get_target_queue(kind, spec.get("target"))


def _find_unretried_growth(policy: RetryPolicy, *, has_auto_memory: bool) -> Iterator[tuple[str, str]]:
    """Yield each resource in `grow` whose failure cause the policy does not retry, with a message."""
    if policy.on is None and not policy.not_on:
        return
    if has_auto_memory and policy.on is not None:  # `memory: auto` retries this cause unless `not_on` lists it.
        policy = policy.model_copy(update={"on": (*policy.on, "oom")})
    for cause, resource in RESOURCE_BY_CAUSE.items():
        if getattr(policy.grow, resource, None) and not policy.may_retry(cause):
            advice = f"add '{cause}' to retries.on, or remove it from retries.not_on"
            yield resource, f"has no effect, because '{cause}' is not retried; {advice}"


def find_unretried_defaults(task: TaskSpec) -> Iterator[ValidationProblem]:
    """Report each entry of `retries.grow` that a valid task gets from `defaults` in vain.

    The workflow's `grow` concerns only the tasks that set the resource.
    """
    policy = task.policy
    has_auto_memory = policy.auto_memory is not None
    resources = task.spec.get("resources")
    has_resource = {
        "memory": has_auto_memory or (isinstance(resources, dict) and "memory" in resources),
        "timeout": policy.has_templated_timeout or (policy.timeout_s is not None and task.kind not in WORKERLESS_KINDS),
    }
    for resource, message in _find_unretried_growth(policy.retries, has_auto_memory=has_auto_memory):
        if has_resource[resource]:
            advice = "It comes from defaults; to exempt the task, give it retries: {grow: null}"
            yield ValidationProblem(("tasks", task.name, "retries", "grow", resource), f"{message}. {advice}")


def _get_memory_growth(grow: RetryResourceGrowth | None) -> RetryResourceGrowth:
    """Return how `memory: auto` grows: as `retries.grow` says, and otherwise by doubling."""
    if grow is None:
        return RetryResourceGrowth.model_validate({"memory": "2x"})
    return grow.model_copy(update={"memory": grow.memory or 2.0})


def _build_policy(task: TaskFieldsSpec, spec: Mapping[str, Json], *, is_finally: bool, **others: Any) -> TaskPolicy:
    return TaskPolicy(
        timeout_s=_to_seconds(task.timeout),
        has_templated_timeout="timeout" in spec,
        lease_s=_to_seconds(task.lease),
        start_timeout_s=_to_seconds(task.start_timeout),
        deadline_s=_to_seconds(task.deadline),
        start_timeout_from=task.start_timeout_from,
        deadline_at=task.deadline_at,
        expected_duration_s=_to_seconds(task.expected_duration),
        retries=task.retries,
        on_lost=task.on_lost,
        on_site_lost=task.on_site_lost,
        allows_cross_site=bool(
            (task.site or spec.get("target")) and any(map(spec.get, ("inputs", "outputs", "gets_upstream")))
        ),
        once=spec.get("once") is True,
        join=task.join,
        handles_failure=task.handles_failure,
        allow_failure=task.allow_failure,
        is_finally=is_finally,
        continue_exit=_get_continue_exit_code(spec),
        delay_s=_to_seconds(task.delay),
        approve=None if task.approve is None else task.approve.to_policy(),
        rate_limit=task.rate_limit or "",
        task_class=task.task_class,
        group=task.group,
        requires=tuple(dict.fromkeys(task.requires)),
        prefer=task.prefer,
        spread=task.spread,
        together=task.together,
        **others,
    )


def _get_continue_exit_code(spec: Mapping[str, Any]) -> int | None:
    checkpoint = spec.get("checkpoint")
    code = checkpoint.get("exit") if isinstance(checkpoint, dict) else None
    return code if isinstance(code, int) else None


def _to_seconds(duration: timedelta | None) -> float | None:
    return None if duration is None else duration.total_seconds()


def assign_sites(tasks: tuple[TaskSpec, ...], site: str, problems: list[ValidationProblem]) -> tuple[TaskSpec, ...]:
    """Return the tasks, with those that need the run directory pinned to the site that holds it.

    That site is `site`, or otherwise the first site that a stage task specifies.
    """
    pinned = [task for task in tasks if task.scheduling_key.site]
    if not site and not pinned:
        return tasks
    stages = [task for task in pinned if task.kind is TaskKind.STAGE]
    site = site or next((task.scheduling_key.site for task in stages), "")
    message = f"staging must run at site {site}, which holds the run directory; use sftp: for files on other hosts"
    problems.extend(
        ValidationProblem((*task.task_path, "site"), message) for task in stages if task.scheduling_key.site != site
    )
    return tuple(_pin_to_site(site, tasks)) if site else tasks


def _pin_to_site(site: str, tasks: Sequence[TaskSpec]) -> Iterator[TaskSpec]:
    policies: dict[int, TaskPolicy] = {}  # The tasks of large workflows share their policy objects.
    for task in tasks:
        if task.kind not in SITE_BOUND_KINDS:
            yield task
            continue
        if id(task.policy) not in policies:
            policies[id(task.policy)] = task.policy.model_copy(update={"run_site": site})
        key = task.scheduling_key
        if not key.site and key.task_queue in SITE_BOUND_QUEUES:
            key = key._replace(site=site)
        yield replace(task, scheduling_key=key, policy=policies[id(task.policy)])
