"""Predicts which cached tasks would run again because their temporary outputs were deleted."""

from __future__ import annotations

from warrener.workflows.planning.plan import TaskPlan
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.paths import may_overlap
from warrener_services.gateway.dry_run.predictions import Prediction


def list_producers(outcomes: Outcomes, task: TaskPlan, index: int | None) -> list[Prediction]:
    """Return the predictions for the tasks and items whose deleted temporary outputs a task or item may read."""
    return [
        producer
        for name, is_by_item in task.temporary_needs.items()
        if outcomes.has_task(name)
        for producer in outcomes.list_upstream(task, name, index if is_by_item else None)
        if producer.missing
    ]


def predict_recreation(reader: Prediction) -> None:
    """Change the predictions for the cached tasks that would run again to give a task their temporary outputs."""
    pending = [reader] if reader.action in ("run", "unknown") else []
    while pending:
        reader = pending.pop()
        for producer in reader.producers:
            is_read = not reader.reads or any(may_overlap(a, b) for a in producer.missing for b in reader.reads)
            if is_read and _get_certainty(producer) < _get_certainty(reader):
                verb = "needs" if reader.action == "run" and not reader.depends_on else "may need"
                producer.action = reader.action
                producer.depends_on = reader.depends_on
                producer.reason = f"{reader.name} {verb} its temporary output"
                pending.append(producer)


def _get_certainty(prediction: Prediction) -> int:
    """Return a number that is higher the more certain it is that a task runs."""
    return {"unknown": 1, "run": 2 if prediction.depends_on else 3}.get(prediction.action, 0)
