"""List the task queues, with their backlogs and the main reasons why their tasks have not started."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence

from warrener.api.admin import WorkerView, count_used_slots
from warrener.api.overview import QueueView, WaitCauseView
from warrener.api.status import StatusLevel, format_other_tasks
from warrener.api.tasks import WaitReasonView
from warrener.model.task_queues import get_queue_target
from warrener.model.task_states import WaitReason
from warrener.scheduling.ordering import NEVER
from warrener_services.control_plane.db.rows.monitoring import ReadyTaskCount
from warrener_services.gateway.explain.explainer import WaitExplainer
from warrener_services.gateway.explain.tasks import explain_tasks
from warrener_services.gateway.queries.statuses import Obstacle, build_status, format_task_count

_MAX_EXPLAINED_QUEUES = 20
_MAX_CAUSES = 5


def list_queue_views(explainer: WaitExplainer) -> list[QueueView]:
    """Return each task queue that has tasks or workers, starting with the one whose oldest task has waited longest."""
    ready = defaultdict[str, list[ReadyTaskCount]](list)
    for count in sorted(explainer.tx.monitoring.count_ready(), key=lambda count: count.oldest_ready_at or NEVER):
        ready[count.key.task_queue].append(count)
    in_flight = Counter[str]()
    for key, _, number in explainer.tx.monitoring.count_in_flight():
        in_flight[key.task_queue] += number
    other_ready, other_in_flight = _count_competing_tasks(explainer)
    workers = defaultdict[str, list[WorkerView]](list)
    for worker in explainer.workers:
        for name in worker.task_queues if worker.state != "gone" else ():
            workers[name].append(worker)
    views = []
    for position, name in enumerate([*ready, *sorted({*in_flight, *workers} - {*ready})]):
        up = [worker for worker in workers[name] if worker.state == "up"]
        causes = _list_causes(explainer, ready[name]) if position < _MAX_EXPLAINED_QUEUES else []
        view = QueueView(
            name=name,
            target=get_queue_target(name),
            ready=sum(count.number for count in ready[name]) + other_ready[name],
            other_ready=other_ready[name],
            oldest_ready_at=ready[name][0].oldest_ready_at if ready[name] else None,
            in_flight=in_flight[name] + other_in_flight[name],
            other_in_flight=other_in_flight[name],
            workers=[worker.name for worker in up],
            slots=sum(worker.slots for worker in up),
            used=sum(map(count_used_slots, up)),
            free=sum(worker.free for worker in up),
            causes=causes,
            wait_reason=causes[0].reason if causes else None,
        )
        status = build_status(_iter_obstacles(view), "Working" if view.in_flight or view.used else "Idle")
        views.append(view.model_copy(update={"status": status}))
    return views


def _count_competing_tasks(explainer: WaitExplainer) -> tuple[Counter[str], Counter[str]]:
    """Count by queue the ready and the in-flight tasks of the other projects that share a pool with a visible one."""
    ready = Counter[str]()
    in_flight = Counter[str]()
    for count in explainer.tx.monitoring.count_hidden_tasks():
        list_pools = explainer.pool_directory.list_serving
        pools = set(list_pools(count.project))
        if any(pools.intersection(list_pools(project)) for project in explainer.tx.runs.visible_projects or ()):
            (in_flight if count.in_flight else ready)[count.key.task_queue] += count.number
    return ready, in_flight


def _iter_obstacles(queue: QueueView) -> Iterator[Obstacle]:
    if not queue.workers:
        yield Obstacle("No worker is up for it.", "No worker", "error" if queue.ready else "neutral")
    label = "Stuck" if any(cause.reason.is_stuck for cause in queue.causes) else "Waiting"
    level: StatusLevel = "warning" if label == "Stuck" else "neutral"
    for cause in queue.causes:
        yield Obstacle(f"{format_task_count(cause.count)}: {cause.reason.summary}.", label, level)
    if rest := queue.ready - queue.other_ready - sum(cause.count for cause in queue.causes):
        yield Obstacle(f"{format_task_count(rest)}: Not examined; each task's page has its cause.", label, level)
    if queue.other_ready:
        verb = "is" if queue.other_ready == 1 else "are"
        yield Obstacle(f"{format_other_tasks(queue.other_ready)} {verb} waiting.", label, level)


def _list_causes(explainer: WaitExplainer, counts: Sequence[ReadyTaskCount]) -> list[WaitCauseView]:
    """Group ready tasks by the wait that their scheduler has reported, and explain one task of each large group."""
    groups = defaultdict[Hashable, list[ReadyTaskCount]](list)
    for count in counts:
        groups[_get_cause_key(explainer, count)].append(count)
    sized = [(sum(count.number for count in group), group[0]) for group in groups.values()]
    totals = Counter[str]()
    reasons = dict[str, WaitReasonView]()
    for number, oldest in sorted(sized, key=lambda item: -item[0])[:_MAX_CAUSES]:
        if (reason := _explain_first(explainer, oldest)) is not None:
            totals[reason.summary] += number
            reasons.setdefault(reason.summary, reason)
    return [WaitCauseView(count=number, reason=reasons[summary]) for summary, number in totals.most_common()]


def _get_cause_key(explainer: WaitExplainer, count: ReadyTaskCount) -> Hashable:
    """Return a value that is equal only for tasks whose explanations have the same summary."""
    if not explainer.has_scheduler(count.shard):
        return None
    if (wait := explainer.get_wait(count.shard, count.key)) is None:
        return explainer.get_demand(count.shard) is None
    details = {
        WaitReason.LIMIT: tuple(use.units for use in count.key.limits if use.name == wait.name),
        WaitReason.TOO_FEW_SLOTS: count.key.need,
        WaitReason.NO_POOL: count.key.project,
        WaitReason.DRIVER_WORKER: count.key.driver_worker,
    }
    return wait.model_dump_json(), details.get(wait.reason)


def _explain_first(explainer: WaitExplainer, count: ReadyTaskCount) -> WaitReasonView | None:
    """Explain the first of the ready tasks that were counted together."""
    task = explainer.find_task(ref) if (ref := explainer.tx.monitoring.find_first_ready(count)) else None
    if task is None or (run := explainer.tx.runs.load([task.run]).get(task.run)) is None:
        return None
    (view,) = explain_tasks(explainer, run, [task], is_brief=True)
    return WaitReasonView.from_row(view, run=run.id)
