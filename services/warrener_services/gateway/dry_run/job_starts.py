"""Asks workers what it would take to start the jobs that would run."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from warrener.formats.json_utils import Json
from warrener.messages.files import MAX_COPIED_BYTES, InputQuery, Layer
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.predictions import Prediction
from warrener_services.gateway.dry_run.upstream_files import UpstreamFiles
from warrener_services.gateway.storage.site_files import NoWorkerError


class _Job(NamedTuple):
    """A job that may get copies of its inputs, or find old outputs.

    `layers` has the outputs of its cached upstream tasks. `planned` has what the others write, if it is in the project.
    """

    prediction: Prediction
    queue: str
    body: dict[str, Json]
    layers: list[Layer]
    has_explicit_needs: bool
    planned: list[str] | None


class JobStartChecker:
    """Collects the jobs of a run, in order to ask about all of them at the end."""

    def __init__(self, dry_run: DryRunContext, upstream: UpstreamFiles) -> None:
        self._dry_run = dry_run
        self._upstream = upstream
        self._jobs: list[_Job] = []

    def add(self, task: TaskPlan, index: int | None, prediction: Prediction, known: dict[str, Json]) -> None:
        """Record a task or an item, if it is a job that matters here. `known` is its spec, as far as it is rendered."""
        is_in_project = prefers_project_dir(known.get("workdir"), known.get("function"))
        may_stop = is_in_project and "function" not in known and known.get("old_outputs") != "keep"
        if task.kind is TaskKind.JOB and (may_stop or not is_in_project):
            layers = self._upstream.list_layers(task, index, ())
            assert not isinstance(layers, Prediction)
            builders = (n for n in task.needs if self._dry_run.plan.tasks[n].role is TaskRole.BUILDER)
            has_explicit_needs = not {*task.needs} <= {*task.inferred_needs, *builders}
            planned = self._upstream.list_planned(task, known) if may_stop else None
            queue = task.scheduling_key.task_queue
            self._jobs.append(_Job(prediction, queue, known, layers, has_explicit_needs, planned))

    async def measure_copies(self) -> int:
        """Return the bytes of existing files that the jobs which would run get copied.

        This also predicts the failure of a job whose input is missing on its host, unless another task may create it,
        and that of a job which would find files of earlier runs in the project.
        """
        by_queue: dict[str, list[InputQuery]] = {}
        for n, job in enumerate(self._jobs):
            if job.prediction.action == "run":
                task = f"{self._dry_run.plan.name}/{job.prediction.name}"
                query = InputQuery(
                    n=n, job=job.body, layers=job.layers, is_size_only=True, task=task, planned=job.planned or []
                )
                by_queue.setdefault(job.queue, []).append(query)
        total_bytes = 0
        for queue, queries in by_queue.items():
            with suppress(NoWorkerError):
                answers = await self._dry_run.files.query_inputs(queries, queue, self._dry_run.near)
                total_bytes += sum(answer.copied_bytes for answer in answers)
                for answer in answers:
                    job = self._jobs[answer.n]
                    is_certain = job.planned is not None or (job.body.get("code") and not job.has_explicit_needs)
                    if answer.is_task_error and is_certain:
                        job.prediction.action = "fail"
                        job.prediction.reason = answer.problem
        return min(total_bytes, MAX_COPIED_BYTES)
