"""Lets a scheduler harness recover from exceptions as the scheduler loop does, instead of failing the test."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from tests.support.scheduler_harness import SchedulerHarness, run_sync
from warrener.core.errors import FencedError, UnavailableError
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.alerts import AlertFilter
from warrener_services.scheduler.loop.error_guard import ErrorGuard


def guard_errors(harness: SchedulerHarness) -> None:
    """Put the ticks and the reloads of a harness under an `ErrorGuard`. Errors that it cannot attribute are raised."""
    guard = ErrorGuard(harness.store, cast("Any", SimpleNamespace(now=lambda: harness.now)))
    apply = harness.store.apply

    def load() -> None:
        run_sync(guard.transact(lambda tx: harness.engine.load(tx, harness.epochs, harness.now), harness.epochs))

    async def apply_guarded(work: Callable[[Transaction], tuple[Any, ChangeSet]]) -> Any:
        computed: list[ChangeSet] = []

        def compute(tx: Transaction) -> tuple[Any, ChangeSet]:
            result, changes = work(tx)
            computed.append(changes)
            return result, changes

        try:
            return await apply(compute)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:
            if not await guard.record(error, harness.epochs, *computed):
                raise
        load()
        return await apply_guarded(work)

    cast("Any", harness.store).apply = apply_guarded
    cast("Any", harness).acquire_shards = load


def list_alerts(harness: SchedulerHarness) -> list[tuple[str, str]]:
    """Return the kind and the subject of each stored alert, including those that no tick has raised."""
    rows = harness.transact_quietly(lambda tx: tx.alerts.list(AlertFilter()))
    return [(row.alert.kind, row.alert.subject) for row in rows]
