"""The history of resource requests, on every database."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from tests.contract.db.test_tasks import RUN, make_task_row
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import AttemptChanges, ChangeSet
from warrener_services.control_plane.db.rows.tasks import ResourceSuggestionRow


async def test_suggestions_are_merged_kept_apart_by_project_and_purged(store: Store) -> None:
    task, day = make_task_row(RUN), datetime(2026, 3, 1, tzinfo=UTC)
    large = ResourceSuggestionRow(task.project, task.workflow, task.name, day, 2**40, 60)
    slow = large._replace(day=day + timedelta(days=1), memory_bytes=2**30, time_s=600)
    changes = ChangeSet(attempts=AttemptChanges(suggestions=[large, slow, slow._replace(project="other", time_s=900)]))
    for _ in range(2):
        await store.transact(lambda tx: tx.write(changes))
    assert await store.read(lambda tx: tx.run_times.get_suggestion(task)) == (2**40, 600)
    assert await store.transact(lambda tx: tx.run_times.purge(slow.day, 10)) == 1
    assert await store.read(lambda tx: tx.run_times.get_suggestion(task)) == (2**30, 600)
