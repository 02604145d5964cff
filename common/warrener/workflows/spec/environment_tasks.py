"""Generates the env tasks that build the software of a workflow's jobs: one for each request, target and site.

An environment is a property of its job, and not a step of the workflow. It must not change whether the job runs, so its
task is invisible to joins and to the checks of the graph, and it is allowed to fail. A job that is about to start waits
for the task, and fails with its message if there is no environment (`scheduler.lifecycle.environments`).
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem
from warrener.model.task_kinds import GENERATED_TASK_PREFIX, TaskKind
from warrener.model.task_queues import LOCAL_TARGET, get_target_queue
from warrener.model.task_states import TaskRole
from warrener.scheduling.retries import RetryPolicy
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.spec.placement import MAX_PLACEMENT_RULES
from warrener.workflows.spec.software import ENVIRONMENT_FIELDS, SOFTWARE_FIELDS, lacks_python, merge_software
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression, compile_template, iter_strings
from warrener.workflows.templates.filters import TemplateError
from warrener.workflows.templates.requirement_expressions import parse_requirement

_MAX_CONDITIONS = 5
_OLD_PYTHON_PATTERN = re.compile(r'(?:"python": "|[":]python[ =]+|/python-)(?:2|3\.[0-8])(?!\d)')
"""Finds a Python that cannot run `warrener.sdk` in the JSON of a request: as a version, a package or a locked URL."""


def add_environment_tasks(
    tasks: tuple[TaskSpec, ...],
    defaults: Mapping[str, Json],
    project: Mapping[str, Json],
    problems: list[ValidationProblem],
) -> tuple[TaskSpec, ...]:
    """Move the software fields of the jobs to generated env tasks, and return all tasks.

    Args:
        tasks: The parsed tasks, with their sites.
        defaults: The valid software fields of the workflow's `defaults`.
        project: The valid `ProjectEnvironmentSpec` of the workflow, or nothing.
        problems: Receives the errors.
    """
    if not (defaults or project) and all(task.spec.keys().isdisjoint(SOFTWARE_FIELDS) for task in tasks):
        return tasks
    converted: dict[int, tuple[dict[str, Json], str]] = {}  # Tasks that share a spec must continue to share it.
    requests: dict[str, tuple[dict[str, Json], JsonPath, list[TaskSpec]]] = {}
    result = [*tasks]
    for n, task in enumerate(tasks):
        if task.kind is not TaskKind.JOB:
            continue
        if id(task.spec) not in converted:
            software = merge_software({} if "program" in task.spec else defaults, task.spec)
            if _needs_project_environment(task, software, project):
                software |= {name: value for name, value in project.items() if name != "includes_local"}
            spec = {name: value for name, value in task.spec.items() if name not in SOFTWARE_FIELDS}
            spec |= {"modules": software["modules"]} if software.get("modules") else {}
            name = ""
            if field := next((field for field in SOFTWARE_FIELDS if field in software), None):
                request = _build_request(task, software, problems)
                name = _build_name(field, request, task)
                requests.setdefault(name, (request, task.spec_path if field in task.spec else ("defaults",), []))
            converted[id(task.spec)] = spec, name
        spec, name = converted[id(task.spec)]
        result[n] = replace(task, spec=spec, environment=name)
        if name:
            requests[name][2].append(task)
    for request, path, _ in requests.values():
        if invalid := [*_validate_templates(request, path)]:
            problems.extend(invalid)
            request.clear()  # Otherwise its templates would be reported again, for using unknown names.
    end = len(result) - bool(result and result[-1].role is TaskRole.PUBLISH)  # That task must remain the last one.
    requires = defaultdict[str, set[tuple[str, ...]]](set)
    for task in tasks:
        if task.policy.requires and not task.scheduling_key.site:
            requires[task.scheduling_key.task_queue].add(task.policy.requires)
    result[end:end] = [_build_task(name, *entry, requires) for name, entry in requests.items()]
    return tuple(result)


def _needs_project_environment(job: TaskSpec, software: Mapping[str, Json], project: Mapping[str, Json]) -> bool:
    """Return whether a job has neither asked for an environment nor declined one, and cannot use the user's own."""
    has_chosen = "program" in job.spec or any(name in job.spec or name in software for name in ENVIRONMENT_FIELDS)
    if has_chosen or not project:
        return False
    return project.get("includes_local", True) or job.spec.get("target") != LOCAL_TARGET


def _build_request(job: TaskSpec, software: dict[str, Json], problems: list[ValidationProblem]) -> dict[str, Json]:
    """Return the spec of a job's env task."""
    request = software | ({"target": job.spec["target"]} if job.spec.get("target") else {})
    if "container" in software:
        problems.extend(_validate_container_job(job))
    if "function" in job.spec and _OLD_PYTHON_PATTERN.search(json.dumps([software.get("pip"), software.get("conda")])):
        message = "a function needs Python 3.9 or newer; choose such a version, or run the code as a command"
        problems.append(ValidationProblem(job.spec_path, message))
    if "function" not in job.spec or not isinstance(conda := request.get("conda"), (list, dict)):
        return request
    conda = conda if isinstance(conda, dict) else {"dependencies": conda}
    packages = conda.get("dependencies", [])
    if lacks_python(conda.get("lock", "")):
        message = "a function needs Python, which the conda lock file does not have; add it there"
        problems.append(ValidationProblem((*job.spec_path, "conda"), message))
    if conda.get("lock") or isinstance(packages, str) or any(re.match(r"python(?![\w.-])", one) for one in packages):
        return request
    return request | {"conda": {**conda, "dependencies": [*packages, "python"]}}


def _validate_container_job(job: TaskSpec) -> Iterator[ValidationProblem]:
    resources = job.spec.get("resources")
    if isinstance(resources, dict) and isinstance(nodes := resources.get("nodes"), int) and nodes > 1:
        message = "a container runs on one node; set `container: false`, and use `srun apptainer exec` in the command"
        yield ValidationProblem((*job.spec_path, "resources", "nodes"), message)
    if "program" in job.spec:
        message = "a program is installed on the target, and not in the image; remove one of the two"
        yield ValidationProblem((*job.spec_path, "container"), message)


def _build_name(field: str, request: Mapping[str, Json], job: TaskSpec) -> str:
    # `finally` jobs run even after a cancellation, so their env tasks must do so too.
    key = [request, job.scheduling_key.site, job.policy.is_finally]
    return f"{GENERATED_TASK_PREFIX}{field}-{hashlib.sha256(json.dumps(key, sort_keys=True).encode()).hexdigest()[:10]}"


def _validate_templates(request: Mapping[str, Json], path: JsonPath) -> Iterator[ValidationProblem]:
    for location, text in iter_strings(dict(request), path):
        if TEMPLATE_OPEN in text and _varies_within_run(text, is_expression=False):
            message = "an environment is built before the job starts, so its templates can use only params and run"
            advice = "to vary it by item or by result, write one task for each environment, or use a Python workflow"
            yield ValidationProblem(location, f"{message}; {advice}")


def _varies_within_run(text: str, *, is_expression: bool) -> bool:
    with suppress(TemplateError):  # It is reported when the graph is built.
        used = (compile_expression if is_expression else compile_template)(text).references
        return bool(used.is_deferred or used.names or used.attempt)
    return is_expression


def _build_task(
    name: str,
    request: dict[str, Json],
    path: JsonPath,
    jobs: Sequence[TaskSpec],
    requires: Mapping[str, set[tuple[str, ...]]],
) -> TaskSpec:
    """Return the env task of some jobs. `requires` has the requirements of all jobs without a site, by task queue."""
    first = max(jobs, key=lambda job: job.priority)
    retry = max((job.policy.retries for job in jobs), key=lambda retry: retry.count)
    common = set(first.policy.requires).intersection(*(job.policy.requires for job in jobs))
    policy = TaskPolicy(
        # The site is the only attribute that an env worker is sure to share with the job workers.
        requires=tuple(text for text in sorted(common) if parse_requirement(text).names == {"site"}),
        job_requires=tuple(sorted(requires.get(first.scheduling_key.task_queue, ()))[:MAX_PLACEMENT_RULES]),
        allow_failure=True,
        retries=RetryPolicy().model_copy(update={"count": retry.count, "delay": retry.delay}),
        **{field: getattr(first.policy, field) for field in ("is_finally", "task_class", "run_site", "on_site_lost")},
    )
    key = SchedulingKey(get_target_queue(TaskKind.ENV, request.get("target")), site=first.scheduling_key.site)
    return TaskSpec(
        name, TaskKind.ENV, key, request, priority=first.priority, policy=policy, when=_combine_conditions(jobs),
        explicit_fields=first.explicit_fields, source_path=path, role=TaskRole.BUILDER,
    )  # fmt: skip


def _combine_conditions(jobs: Sequence[TaskSpec]) -> str | None:
    """Return a condition that is false if the run's parameters switch off all of these jobs."""
    conditions = sorted({job.when or "" for job in jobs})
    if len(conditions) > _MAX_CONDITIONS or any(
        not when or TEMPLATE_OPEN in when or _varies_within_run(when, is_expression=True) for when in conditions
    ):
        return None
    return " or ".join(f"({when})" for when in conditions)
