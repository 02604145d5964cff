"""Tests for how suspensions appear in the list of workers."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import SchedulerHarness, make_job_worker
from warrener.api.admin import WorkerView
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow, SuspensionScope
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.gateway.queries.workers import build_worker_views

HOUR = timedelta(hours=1)


def get_view(harness: SchedulerHarness, *suspensions: SuspensionRow) -> WorkerView:
    """Return the view of the worker `a`, which serves the target `hpc`, under these suspensions."""
    worker = WorkerRow.from_heartbeat(make_job_worker("a").heartbeat(apps=["hpc"]), harness.now)

    def work(tx: Transaction) -> WorkerView:
        for suspension in suspensions:
            tx.suspensions.set(suspension)
        return build_worker_views(tx, [worker], harness.now)[0]

    return harness.transact(work)


@pytest.mark.parametrize(
    ("scope", "name", "action"),
    [
        ("worker", "a", "drained"),
        ("host", "a", "its host was drained"),
        ("target", "hpc", "its target was paused"),
        ("site", "local", "its site was paused"),
    ],
)
def test_active_suspension_is_shown(harness: SchedulerHarness, scope: SuspensionScope, name: str, action: str) -> None:
    view = get_view(harness, SuspensionRow(scope, name, "ada", "disks", harness.now, ends_at=harness.now + HOUR))
    assert (view.state, view.note) == ("draining", f"{action} by ada until 13:00:00 UTC: disks")
    assert view.suspension is not None
    assert view.suspension.scope == scope


def test_earliest_planned_suspension_is_noted_and_ended_one_is_ignored(harness: SchedulerHarness) -> None:
    now = harness.now
    view = get_view(
        harness,
        SuspensionRow("worker", "a", "ada", "", now, begins_at=now + 2 * HOUR),
        SuspensionRow("host", "a", "ada", "", now, begins_at=now + HOUR),
        SuspensionRow("site", "local", "ada", "", now - HOUR, ends_at=now),
    )
    assert (view.state, view.suspension, view.note) == ("up", None, "a drain scheduled from 13:00:00 UTC")
