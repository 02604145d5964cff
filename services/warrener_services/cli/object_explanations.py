"""The part of `warrener why` that explains a workflow, a schedule, a trigger, a limit, a queue or a worker."""

from __future__ import annotations

from typing import TYPE_CHECKING

from warrener.api.status import StatusView, format_other_tasks
from warrener.core.errors import NotFoundError
from warrener.formats.validation_messages import format_name, suggest_name

if TYPE_CHECKING:
    from warrener.api.admin import LimitDetailView, WorkerView
    from warrener.api.datasets_and_events import EventConsumerView
    from warrener.api.overview import QueueView
    from warrener.client.sync_client import Client


def explain_object(client: Client, kind: str, name: str, project: str | None) -> StatusView:
    """Return the status of an object, with a count of the tasks of other projects that use it.

    Raises:
        NotFoundError: If there is no such object.
    """
    match kind:
        case "workflow":
            return client.get_workflow(name, project=project).status
        case "schedule":
            return client.get_schedule(name, project=project).status
        case "limit":
            limit: LimitDetailView = client.get(f"limit/{name}")
            return _add_other_tasks(limit.status, "Held by", limit.other_holders)
        case "queue":
            queue = _find_queue(client, name)
            return _add_other_tasks(queue.status, "In flight:", queue.other_in_flight)
        case "worker":
            worker: WorkerView = client.get(f"worker/{name}")
            status = StatusView(label=worker.state.capitalize(), reasons=[worker.note] if worker.note else [])
            return _add_other_tasks(status, "It is running", worker.other_tasks)
        case _:
            consumer: EventConsumerView = client.get(f"{kind}/{name}", project=project)
            return consumer.status


def _find_queue(client: Client, name: str) -> QueueView:
    queues: dict[str, QueueView] = {queue.name: queue for queue in client.get("queues")}
    if name not in queues:
        raise NotFoundError(f"no queue {format_name(name)!r} has tasks or workers{suggest_name(name, queues)}")
    return queues[name]


def _add_other_tasks(status: StatusView, prefix: str, count: int) -> StatusView:
    reasons = [*status.reasons, f"{prefix} {format_other_tasks(count)}."]
    return status.model_copy(update={"reasons": reasons}) if count else status
