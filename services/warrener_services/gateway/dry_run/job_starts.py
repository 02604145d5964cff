"""Asks workers what it would take to start the jobs that would run."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import is_inner_path
from warrener.formats.json_utils import Json
from warrener.messages.file_requests import (
    StartQuery,
)
from warrener.messages.files import MAX_COPIED_BYTES, MAX_PLANNED_PATHS, Layer
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.paths import list_read_paths
from warrener_services.gateway.dry_run.predictions import ANY_FILE, Prediction
from warrener_services.gateway.dry_run.upstream_files import UpstreamFiles
from warrener_services.gateway.storage.site_files import NoWorkerError

_PATH_FIELDS = ("inputs", "outputs", "script", "shell", "argv", "args", "env")


class _Job(NamedTuple):
    """A job that may get copies of its inputs, or may be unable to start.

    Attributes:
        layers: The outputs of its cached upstream tasks.
        planned: What the others may write among its files.
        is_known: Whether enough is known about its files to say that it would fail.
    """

    prediction: Prediction
    queue: str
    layers: list[Layer]
    planned: list[str]
    is_in_project: bool
    is_known: bool


class JobStartChecker:
    """Collects the jobs of a run, in order to ask about all of them at the end."""

    def __init__(self, dry_run: DryRunContext, upstream: UpstreamFiles) -> None:
        self._dry_run = dry_run
        self._upstream = upstream
        self._jobs: list[_Job] = []
        self._may_files_appear: dict[int, bool] = {}

    def add(self, task: TaskPlan, index: int | None, prediction: Prediction, known: dict[str, Json]) -> None:
        """Record a task or an item, if it is a job that matters here. `known` is its spec, as far as it is rendered."""
        if task.kind is not TaskKind.JOB:
            return
        prediction.job = known
        is_in_project = prefers_project_dir(known.get("workdir"), known.get("function"))
        if is_in_project and "function" in known:
            return
        layers = self._upstream.list_layers(task, index, ())
        assert not isinstance(layers, Prediction)
        builders = (n for n in task.needs if self._dry_run.plan.tasks[n].role is TaskRole.BUILDER)
        has_explicit_needs = not {*task.needs} <= {*task.inferred_needs, *builders}
        inputs = [path for path in known.get("inputs", ()) if isinstance(path, str)]
        paths = [*inputs, *(path for path in known.get("outputs", ()) if isinstance(path, str))]
        if has_explicit_needs and not is_in_project:
            paths += list_read_paths(task.kind, known)
        planned = self._upstream.list_planned(task, paths)
        if task.n not in self._may_files_appear:
            self._may_files_appear[task.n] = self._upstream.may_files_appear(task)
        if may_appear := self._may_files_appear[task.n] or ANY_FILE in planned:
            planned = [path for path in planned if path != ANY_FILE]
            planned += (path for path in map(normalize_path, inputs) if is_inner_path(path))
        is_known = True
        if known.get("code") and any(path.startswith("/") for path in inputs):
            is_known = not has_explicit_needs
        elif not is_in_project:
            has_templates = any(TEMPLATE_OPEN in str(known.get(name)) for name in _PATH_FIELDS)
            gets_anything = may_appear and (not inputs or task.policy.is_dynamic)
            is_known = not (has_templates or gets_anything)
        if len(planned) > MAX_PLANNED_PATHS:
            planned = [ANY_FILE]
        self._jobs.append(_Job(prediction, task.scheduling_key.task_queue, layers, planned, is_in_project, is_known))

    async def measure_copies(self) -> int:
        """Return the bytes of existing files that the jobs which would run get copied.

        This also predicts the failure of a job whose input is missing or must be declared, unless another task may
        create it, and that of a job which would find files of earlier runs in the project.
        """
        by_queue: dict[str, list[StartQuery]] = {}
        for n, job in enumerate(self._jobs):
            prediction = job.prediction
            if prediction.action == "run" or (prediction.action == "unknown" and not job.is_in_project):
                task = f"{self._dry_run.plan.name}/{prediction.name}"
                query = StartQuery(n=n, job=prediction.job, layers=job.layers, task=task, planned=job.planned)
                by_queue.setdefault(job.queue, []).append(query)
        total_bytes = 0
        for queue, queries in by_queue.items():
            with suppress(NoWorkerError):
                answers = await self._dry_run.files.query_inputs(queries, queue, self._dry_run.near)
                for answer in answers:
                    job = self._jobs[answer.n]
                    if job.prediction.action == "run":
                        total_bytes += answer.copied_bytes
                    if answer.is_task_error and job.is_known:
                        job.prediction.action = "fail"
                        job.prediction.reason = answer.problem
                        # Old outputs stop only a job that starts, but inputs are resolved for the cache too.
                        job.prediction.may_be_cached = job.is_in_project and job.prediction.depends_on is not None
        return min(total_bytes, MAX_COPIED_BYTES)
