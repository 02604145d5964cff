"""What all parts of one dry run share."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.storage.site_files import SiteFileClient

_ITEMS_PER_TURN = 10


@dataclass(slots=True)
class DryRunContext:
    """The run that is being predicted, with the means to ask about it.

    Attributes:
        plan: The run's plan, with task classes and targets applied.
        run: The run, which is not stored.
        files: Sends requests to the job workers.
        near: The run that holds the latest hit. Its site has the manifests.
    """

    gateway: GatewayContext
    definition: WorkflowDefinition
    plan: RunPlan
    run: RunRow
    files: SiteFileClient
    near: RunRow | None = None

    def has_wait(self, task: TaskPlan) -> bool:
        """Return whether a task waits for a time, a person or an event. Files may change meanwhile."""
        written = self.definition.definition
        has_sensor = bool(written.get("awaits")) or "awaits" in written["tasks"].get(task.name, ())
        return has_sensor or task.policy.approve is not None or bool(task.policy.delay_s)


async def yield_to_requests(index: int | None) -> None:
    """Keep a large map from stopping the gateway's other requests."""
    if not (index or 0) % _ITEMS_PER_TURN:
        await asyncio.sleep(0)
