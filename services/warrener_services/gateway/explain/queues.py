"""List the task queues, with their backlogs and the reasons why their first tasks have not started."""

from __future__ import annotations

from collections import Counter, defaultdict

from warrener.api.admin import WorkerView, count_used_slots
from warrener.api.overview import QueueView
from warrener.api.tasks import WaitReasonView
from warrener.model.task_queues import get_queue_target
from warrener.scheduling.ordering import NEVER
from warrener_services.control_plane.db.rows.monitoring import ReadyTaskCount
from warrener_services.gateway.explain.explainer import WaitExplainer
from warrener_services.gateway.explain.tasks import explain_tasks

_MAX_EXPLAINED_QUEUES = 20


def list_queue_views(explainer: WaitExplainer) -> list[QueueView]:
    """Return each task queue that has tasks or workers, starting with the one whose oldest task has waited longest."""
    ready = defaultdict[str, list[ReadyTaskCount]](list)
    for count in sorted(explainer.tx.monitoring.count_ready(), key=lambda count: count.oldest_ready_at or NEVER):
        ready[count.key.task_queue].append(count)
    in_flight = Counter[str]()
    for key, _, number in explainer.tx.monitoring.count_in_flight():
        in_flight[key.task_queue] += number
    workers = defaultdict[str, list[WorkerView]](list)
    for worker in explainer.workers:
        for name in worker.task_queues if worker.state != "gone" else ():
            workers[name].append(worker)
    views = []
    for position, name in enumerate([*ready, *sorted({*in_flight, *workers} - {*ready})]):
        oldest = next(iter(ready[name]), None)
        up = [worker for worker in workers[name] if worker.state == "up"]
        views.append(
            QueueView(
                name=name,
                target=get_queue_target(name),
                ready=sum(count.number for count in ready[name]),
                oldest_ready_at=oldest and oldest.oldest_ready_at,
                in_flight=in_flight[name],
                workers=[worker.name for worker in up],
                slots=sum(worker.slots for worker in up),
                used=sum(map(count_used_slots, up)),
                free=sum(worker.free for worker in up),
                wait_reason=_explain_first(explainer, oldest) if oldest and position < _MAX_EXPLAINED_QUEUES else None,
            )
        )
    return views


def _explain_first(explainer: WaitExplainer, count: ReadyTaskCount) -> WaitReasonView | None:
    """Explain the first of the ready tasks that were counted together."""
    for task in explainer.tx.tasks.list_ready([count.shard], count.key, 1):
        for run in explainer.tx.runs.load([task.run]).values():
            (view,) = explain_tasks(explainer, run, [task], is_brief=True)
            return WaitReasonView.from_row(view, run=run.id)
    return None
