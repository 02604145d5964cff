"""Copies what Warrener has recorded about the attempts of a call into a Django `TaskResult`."""

from __future__ import annotations

from datetime import datetime

from django.conf import settings
from django.tasks import TaskResult
from django.utils import timezone

from warrener.api.tasks import TaskDetailView
from warrener_plugins.django.messages import update_result


def copy_attempts(detail: TaskDetailView, result: TaskResult) -> None:
    """Set the workers of a result, from which Django counts its attempts, and the times at which they started."""
    # While a call waits for another attempt, its own fields still describe the last entry of `attempts`.
    by_number = {one.attempt: (one.worker, one.started_at) for one in detail.attempts}
    by_number.setdefault(detail.attempt, (detail.worker, detail.started_at))
    started = [(worker or "", started_at) for worker, started_at in by_number.values() if started_at]
    if started:
        update_result(
            result,
            worker_ids=[worker for worker, _ in started],
            started_at=convert_time(started[0][1]),
            last_attempted_at=convert_time(started[-1][1]),
        )


def convert_time(time: datetime | None) -> datetime | None:
    """Return a time as `timezone.now` would, which is naive and local without `USE_TZ`."""
    if time is None or settings.USE_TZ:
        return time
    naive: datetime = timezone.make_naive(time, timezone.get_default_timezone())
    return naive
