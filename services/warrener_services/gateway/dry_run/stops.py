"""Decides which of the predicted failures would fail the run, whatever the tasks before them do.

A real run is not started if there is one, so any doubt counts against it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cache

from pydantic import ValidationError

from warrener.core.shell_and_paths import is_external_path, normalize_path
from warrener.files.patterns import PathPatterns, may_overlap
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.workflows.job_inputs import list_job_words
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.sources import may_create_any_file
from warrener.workflows.spec.base import UNRENDERED_CONTEXT
from warrener.workflows.spec.job_files import list_paths
from warrener.workflows.spec.task_kinds import JobSpec, prefers_project_dir
from warrener_services.control_plane.runs.layers import DependencyGraph
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.predictions import Prediction
from warrener_services.gateway.dry_run.rendering import get_spec


def mark_stops(dry_run: DryRunContext, graph: DependencyGraph, predictions: Sequence[Prediction]) -> None:
    """Set `stops_run` for those of a run's predictions that are such failures."""
    failures = [one for one in predictions if one.action == "fail" and not (one.may_be_cached or one.assumed_tables)]
    tasks = dry_run.plan.tasks
    if not failures or any(task.policy.is_dynamic for task in tasks):
        return
    running = defaultdict[int, list[Prediction]](list)
    for one in predictions:
        if one.action != "cached" and one.state is not TaskState.SKIPPED:
            running[one.n].append(one)
    handled = {one.n for task in tasks if task.policy.handles_failure for one in graph.list_upstream(task.n)}

    @cache
    def list_running_upstream(n: int) -> list[int]:
        return [one.n for one in graph.list_upstream(n) if one.n in running]

    @cache
    def is_certain(n: int) -> bool:
        upstream = list_running_upstream(n)
        if any(m in handled or _may_fail(tasks[m]) or dry_run.has_wait(tasks[m]) for m in (n, *upstream)):
            return False
        return not any(_has_unknown_effects(dry_run, tasks[m]) for m in upstream)

    @cache
    def list_named(n: int) -> set[str]:
        return {name for one in running[n] for name in _list_undeclared_paths(one.job)}

    for failure in (one for one in failures if is_certain(one.n)):
        upstream = list_running_upstream(failure.n)
        paths = _list_declared_paths(failure.job)
        if upstream and any(path.startswith("/") for path in paths):  # No task can declare that it writes these.
            continue
        named = (name for n in upstream for name in list_named(n))
        failure.stops_run = not any(may_overlap(name, path) for name in named for path in paths)


def _may_fail(task: TaskPlan) -> bool:
    """Return whether the run can succeed although a task, or one of its items, has failed."""
    return task.policy.allow_failure or bool(get_spec(task).get("for_each", {}).get("tolerate"))


def _has_unknown_effects(dry_run: DryRunContext, task: TaskPlan) -> bool:
    """Return whether a task that runs may change any file of the project, or may make its readers be skipped."""
    template = dry_run.definition.task_templates[task.n]
    if task.kind is not TaskKind.JOB:
        return may_create_any_file(template)
    if {*template.spec.get("optional", ())}.difference(list_paths(template.spec.get("log"))):
        return True
    is_cacheable = any("cache" in get_spec(task).get(name, ()) for name in ("data", "item_data"))
    is_in_project = prefers_project_dir(template.spec.get("workdir"), template.spec.get("function"))
    return is_in_project and (may_create_any_file(template) or not is_cacheable)


def _list_declared_paths(job: Mapping[str, Json]) -> list[str]:
    paths: Iterable[Json] = (*job.get("inputs", ()), *job.get("outputs", ()))
    return [normalize_path(path) for path in paths if isinstance(path, str)]


def _list_undeclared_paths(job: Mapping[str, Json]) -> list[str]:
    """Return the paths in the project that a command names besides its own files. It may create or remove them."""
    try:
        spec = JobSpec.model_validate(job, context=UNRENDERED_CONTEXT)
    except ValidationError:
        return []
    own = PathPatterns((*spec.inputs, *spec.outputs))
    prefix = f"{spec.directory}/"
    words = [normalize_path(word.text) for word in list_job_words(spec)]
    names = [word.removeprefix(prefix) for word in words if spec.prefers_project_dir or word.startswith(prefix)]
    return [name for name in names if name.strip("*./") and not is_external_path(name) and not own.overlaps(name)]
