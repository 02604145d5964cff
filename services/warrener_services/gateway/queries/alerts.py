"""Look up alerts."""

from __future__ import annotations

from warrener.core.errors import NotFoundError
from warrener.db.base import Transaction
from warrener.db.rows.alerts import AlertRow


def get_alert_row(tx: Transaction, alert_id: int) -> AlertRow:
    """Return an alert. Raise `NotFoundError` if it does not exist."""
    rows = tx.alerts.load([alert_id])
    if not rows or rows[0].alert.resolved:
        raise NotFoundError(f"there is no alert {alert_id}; `warrener admin alerts list` lists them")
    return rows[0]
