"""Predicts whether `--touch` accepts the outputs of jobs that would otherwise run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from warrener.formats.json_utils import Json
from warrener.messages.file_requests import (
    TouchQuery,
)
from warrener.model.task_states import TaskState
from warrener_services.control_plane.cache.cache_keys import compute_task_id
from warrener_services.control_plane.cache.resolve import build_touch_request
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.predictions import Prediction
from warrener_services.gateway.storage.site_files import NoWorkerError


class TouchedJob(NamedTuple):
    """A job in a run with `--touch`, with its rendered spec as far as that is known, and its unresolved spec."""

    prediction: Prediction
    queue: str
    body: dict[str, Json]
    spec: Mapping[str, Any]


async def check_touched(dry_run: DryRunContext, jobs: Sequence[TouchedJob]) -> None:
    """Change the predictions for the jobs whose outputs would be accepted or rejected."""
    for queue in dict.fromkeys(job.queue for job in jobs):
        await _check_queue(dry_run, [job for job in jobs if job.queue == queue], queue)


async def _check_queue(dry_run: DryRunContext, jobs: Sequence[TouchedJob], queue: str) -> None:
    jobs = [job for job in jobs if job.prediction.action in ("run", "unknown")]

    def build_queries(tx: Transaction) -> list[TouchQuery]:
        queries = []
        for n, job in enumerate(jobs):
            previous = tx.events.get_latest_result(compute_task_id(job.spec, dry_run.run))
            touch = build_touch_request(job.spec["touch"], previous)
            task = f"{dry_run.plan.name}/{job.prediction.name}"
            queries.append(TouchQuery(n=n, job=job.body, touch=touch, task=task))
        return queries

    with suppress(NoWorkerError):
        for answer in await dry_run.files.query_inputs(await dry_run.gateway.read(build_queries), queue, dry_run.near):
            prediction = jobs[answer.n].prediction
            if not answer.problem:
                prediction.action = "accept"
                prediction.state = TaskState.SUCCEEDED
                if prediction.depends_on is not None:
                    prediction.reason = f"if the new result of {prediction.depends_on} affects it"
            elif prediction.depends_on is None or jobs[answer.n].spec["touch"]["is_named"]:
                prediction.action = "fail"
                prediction.state = TaskState.FAILED
                prediction.reason = answer.problem
