"""Predicts what publishing would do to the results of earlier runs."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from warrener.api.runs import PublishingForecastView
from warrener.core.errors import TaskFailedError
from warrener.messages.files import MAX_PLANNED_PATHS
from warrener.messages.run_files import (
    ForecastPublishing,
)
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.templates.filters import TemplateError
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.predictions import ANY_FILE, Prediction
from warrener_services.gateway.dry_run.rendering import get_spec, render_task
from warrener_services.gateway.dry_run.upstream_files import UpstreamFiles
from warrener_services.gateway.storage.site_files import NoWorkerError


async def forecast_publishing(
    dry_run: DryRunContext, outcomes: Outcomes, upstream: UpstreamFiles, task: TaskPlan, listed: Sequence[Prediction]
) -> PublishingForecastView | None:
    """Ask a job worker what would become of the earlier results. `listed` has all predictions so far."""
    spec = get_spec(task)
    queue = next((one.scheduling_key.task_queue for one in dry_run.plan.tasks if one.kind is TaskKind.JOB), None)
    layers = upstream.list_layers(task, None, ())
    uncached = (one for one in listed if one.entry is None and one.action != "skip")
    planned = sorted({path for one in uncached for path in one.writes} - {ANY_FILE})
    if queue is None or isinstance(layers, Prediction) or len(planned) > MAX_PLANNED_PATHS:
        return None
    with suppress(NoWorkerError, TaskFailedError, TemplateError):
        body = render_task(task, spec, *outcomes.get_results(spec))
        if isinstance(body, dict) and body.get("directory") and not body.get("code"):
            request = {"spec": body, "workflow": dry_run.plan.name, "run": dry_run.run.id, "planned": planned}
            found = await dry_run.files.request(
                dry_run.near, queue, ForecastPublishing(forecast=request), layers=layers
            )
            return PublishingForecastView.model_validate(found.page) if found.page else None
    return None
