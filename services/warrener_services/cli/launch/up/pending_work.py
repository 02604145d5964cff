"""Finds the work in the database that keeps a server from becoming idle."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from datetime import UTC, datetime

from warrener.core.errors import StoreUnavailableError, WarrenerError
from warrener_services.control_plane.db.base import Store, Transaction

_MAX_UNPROCESSED_ALERTS = 100


async def has_unfinished_runs(store: Store, references: Collection[str] | None) -> bool:
    """Return whether a run is unfinished. `references` limits this to some runs, given as a user would name them."""
    from warrener_services.gateway.queries.runs import find_run

    def read(tx: Transaction) -> bool:
        if references is None:
            return tx.runs.is_any_active()
        ids = []
        for reference in references:
            with suppress(WarrenerError):  # The client was told that there is no such run.
                ids.append(find_run(tx, reference).id)
        return tx.runs.is_any_active(tx.runs.list_latest_ids(ids))  # A rerun may have started another run.

    try:
        return await store.read(read)
    except StoreUnavailableError:  # The project was deleted or moved.
        return False


def has_stored_work(tx: Transaction) -> bool:
    """Return whether a run, a schedule, an alert or a notification still needs the services."""
    return (
        tx.runs.is_any_unfinished()
        or tx.schedules.is_any_deployed()
        or has_alerts_to_send(tx)
        or tx.notifications.get_next_try_after(datetime.now(UTC)) is not None
    )


def has_alerts_to_send(tx: Transaction) -> bool:
    """Return whether processing the alerts might notify somebody."""
    # Services report that they are healthy when they start. Without an open incident, nobody is told about that.
    rows = tx.alerts.list_unprocessed(_MAX_UNPROCESSED_ALERTS)
    latest = tx.alerts.get_latest({row.incident for row in rows})
    return (
        len(rows) == _MAX_UNPROCESSED_ALERTS
        or not all(row.alert.resolved for row in rows)
        or any(incident.resolved_at is None for incident in latest.values())
        or bool(tx.notifications.list_due(datetime.now(UTC), 1, include_open=True))
    )
