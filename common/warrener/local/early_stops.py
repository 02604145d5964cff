"""Stops a run before its first job if a dry run foresees that it must fail.

Only the dry run decides that. But it costs about half as much as a run in which nothing has changed, so `may_stop`
first looks for the things without which it would foresee nothing. It renders one item of each map, and hashes no file.
It may well find such a thing in a correct workflow, which then merely starts later.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path

from pydantic import ValidationError

from warrener.api.runs import DryRunView, RunView
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.files.patterns import iter_source_paths
from warrener.formats.json_utils import Json
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.workflows.future_inputs import add_planned_files
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.sources import KnownRun, find_known_run, list_outputs
from warrener.workflows.spec.base import UNRENDERED_CONTEXT
from warrener.workflows.spec.directory import to_wildcards
from warrener.workflows.spec.task_kinds import JobSpec, prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN

_MAX_NAMED_STOPS = 3


def raise_foreseen_stops(view: DryRunView) -> None:
    """Raise `InvalidWorkflowError` if a dry run has found failures that are certain to fail the run."""
    stops = [task for task in view.tasks if task.stops_run]
    if not stops:
        return
    problems = [f"{task.name} would fail: {task.reason}" for task in stops[:_MAX_NAMED_STOPS]]
    if others := stops[_MAX_NAMED_STOPS:]:
        problems.append(f"{len(others):,} more would fail; --dry-run lists them")
    raise InvalidWorkflowError([*problems, "Nothing was run."])


def may_stop(
    definition: WorkflowDefinition, params: Mapping[str, Json], previous: RunView | None, *, force: bool = False
) -> bool:
    """Return whether a dry run might foresee a failure of a YAML workflow. This blocks.

    Args:
        definition: The workflow, whose directory is on this host.
        params: The parameters of the run.
        previous: The last run of this definition with these parameters.
        force: Whether the run ignores cached results.
    """
    if previous is not None and previous.state == RunState.FAILED:
        return True
    success = previous if previous is not None and previous.state == RunState.SUCCEEDED and not force else None
    if success is None and any(map(_depends_on_outcomes, definition.task_templates)):
        return True
    if definition.directory is None:
        return False
    try:
        return _Project(definition, params).may_stop(success)
    except (OSError, TaskFailedError):
        return True


def _depends_on_outcomes(task: TaskPlan) -> bool:
    """Return whether skips may leave out a result that a task publishes, or cached values may break its templates."""
    return "required_results" in task.spec or (task.is_unresolved and "tasks." in task.spec_json)


def _is_in_project(task: TaskPlan) -> bool:
    return task.kind is TaskKind.JOB and prefers_project_dir(task.spec.get("workdir"), task.spec.get("function"))


def _keeps_files(job: TaskPlan) -> bool:
    return "function" in job.spec or job.spec.get("old_outputs") == "keep"


def _to_pattern(text: str) -> str:
    return normalize_path(to_wildcards(text))


class _Project:
    """Compares a workflow with its directory."""

    def __init__(self, definition: WorkflowDefinition, params: Mapping[str, Json]) -> None:
        self._definition = definition
        self._params = params
        self._tasks = definition.task_templates
        self._directory = Path(definition.directory or "/")
        self._reader = SourceReader(LocalAccess(trusts_workflows=True), None)
        self._existing: dict[int, set[str]] = {}
        self._named = set[str]()
        """The source files that `_may_lack_inputs` has found, with the scripts and their modules."""

    @cached_property
    def _run(self) -> KnownRun:
        return find_known_run(self._definition, self._params)

    def may_stop(self, success: RunView | None) -> bool:
        """Return whether a job may be unable to start. `success` is a run whose results may still be cached."""
        jobs = [task for task in self._tasks if task.kind is TaskKind.JOB]
        if any(map(self._may_lack_inputs, jobs)) or any(map(self._may_read_leftovers, jobs)):
            return True
        if not (blocked := [job for job in jobs if self._may_find_old_outputs(job)]):
            return False
        # Old outputs stop only a job that is not cached.
        return success is None or any(job.uncached_reason for job in blocked) or self._has_changed(jobs, success)

    def _may_find_old_outputs(self, job: TaskPlan) -> bool:
        """Return whether the project has files at the paths of a job's outputs that it may be unable to replace."""
        if not _is_in_project(job) or _keeps_files(job):
            return False
        is_shared = self._has_items(job) and any("*" in text or "{" not in text for text in list_outputs(job))
        has_rule = job.spec.get("old_outputs") or "script" in job.spec
        return (is_shared or not has_rule) and bool(self._list_existing(job))

    def _may_read_leftovers(self, job: TaskPlan) -> bool:
        """Return whether a job may take outputs of an earlier run for its inputs."""
        if _keeps_files(job) or not (_is_in_project(job) or "upstream_outputs" in job.spec):
            return False
        return any(self._has_leftovers(self._tasks[n]) for n in job.file_needs)

    def _has_changed(self, jobs: Sequence[TaskPlan], run: RunView) -> bool:
        """Return whether a source has changed since a run began, or an output or a directory since it ended."""
        outputs = {path for job in jobs for path in self._list_existing(job)}
        texts = {text for job in jobs for text in self._run.render(job, {}).get("inputs", ())}
        patterns = {*map(_to_pattern, texts), *self._run.iter_copied_and_listed_paths()}
        patterns.difference_update(_to_pattern(text) for job in jobs for text in list_outputs(job))
        sources = self._named.union(*(iter_source_paths(self._directory, pattern) for pattern in patterns)) - outputs
        parents = {path.rpartition("/")[0] for path in (*sources, *outputs)}  # They show what was removed.
        end_s = (run.finished_at or run.accepted_at).timestamp()
        return (
            any((self._directory / parent).stat().st_ctime > end_s for parent in parents)
            or any(time_s > end_s for path in outputs for time_s in self._iter_change_times(path))
            or any(time_s > run.accepted_at.timestamp() for path in sources for time_s in self._iter_change_times(path))
        )

    def _iter_change_times(self, name: str) -> Iterator[float]:
        """Yield the Unix time of the last change to a path, and to everything in it."""
        path = os.path.join(self._directory, name)  # noqa: PTH118 - there may be many
        stats = os.stat(path)  # noqa: PTH116
        yield stats.st_ctime
        if stat.S_ISDIR(stats.st_mode):
            yield from (Path(entry.source).stat().st_ctime for entry in self._reader.list_entries(name, path))

    def _has_items(self, task: TaskPlan) -> bool:
        return "for_each" in self._definition.definition["tasks"].get(task.name, ()) or any(
            TEMPLATE_OPEN in text for text in list_outputs(task)
        )

    def _list_existing(self, task: TaskPlan) -> set[str]:
        """Return the paths in the project that have the form of a task's outputs, for any item."""
        if task.n not in self._existing:
            texts: Sequence[str] = list_outputs(task)
            if any(TEMPLATE_OPEN in text for text in texts):  # A parameter may be a list, or have a slash.
                texts = [*self._run.render(task, {}).get("outputs", texts), *self._list_planned(task)]
            patterns = {_to_pattern(text) for text in texts}
            globs = [pattern for pattern in patterns if "*" in pattern]
            found = {path for pattern in globs for path in iter_source_paths(self._directory, pattern)}
            found.update(path for path in patterns - found if os.path.exists(f"{self._directory}/{path}"))  # noqa: PTH110
            self._existing[task.n] = found
        return self._existing[task.n]

    def _list_planned(self, task: TaskPlan) -> list[str]:
        """Return the outputs of a task or of its items, as far as they are known."""
        items = [item for item in self._run.items.get(task.n, ()) if not item.is_skipped]
        outputs = [path for item in items for path in item.outputs]
        if not outputs and task.kind is TaskKind.JOB:
            outputs = self._run.render(task, {}).get("outputs", ())
        return [normalize_path(path) for path in outputs]

    def _has_leftovers(self, writer: TaskPlan) -> bool:
        """Return whether the project may have a file with the form of a task's outputs that the run does not write."""
        existing = self._list_existing(writer)
        if not existing:
            return False
        if writer.n in self._run.optional or "when" in self._definition.definition["tasks"].get(writer.name, ()):
            return True
        planned = self._list_planned(writer)
        if _is_in_project(writer):  # It runs again if a directory or a pattern has other files than it has left.
            patterns = [path for path in planned if "*" in path and TEMPLATE_OPEN not in path]
            planned += (path for pattern in patterns for path in iter_source_paths(self._directory, pattern))
        elif "optional" in writer.spec or any((self._directory / path).is_dir() for path in existing):
            return True
        return not existing.issubset(planned)

    def _may_lack_inputs(self, job: TaskPlan) -> bool:
        """Return whether the inputs of a job cannot be resolved. The first item of a map stands for all."""
        spec = job.spec
        if not (spec.get("needs_directory") or spec.get("inputs") or spec.get("files")):
            return False
        try:
            rendered = self._run.render(job, self._run.get_first_item(job.n))
            first = JobSpec.model_validate(rendered, context=UNRENDERED_CONTEXT)
            existing = InputResolver(first, FileView(), self._reader).resolve(missing_ok=True)
            self._named.update(entry.path for entry in existing.entries if entry.kind == "file")
            is_preceded = job.n in self._run.preceded
            unknown = [name for name in first.inputs if (is_preceded or TEMPLATE_OPEN in name) and not is_url(name)]
            upstream = add_planned_files(first, FileView(), [*first.produced, *unknown], existing)
            InputResolver(first, upstream, self._reader).resolve(is_private=not first.prefers_project_dir)
        except (TaskFailedError, ValidationError):
            return True
        return False
