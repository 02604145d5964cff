"""Look up alerts."""

from __future__ import annotations

import re

from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.alerts import AlertRow


def get_alert_row(tx: Transaction, alert_id: str) -> AlertRow:
    """Return an alert. Raise `NotFoundError` if it does not exist."""
    if not re.fullmatch(r"[0-9]{1,18}", alert_id):
        raise InvalidRequestError("alert: expected the number of an alert")
    rows = tx.alerts.load([int(alert_id)])
    if not rows or rows[0].alert.resolved:
        raise NotFoundError(f"there is no alert {alert_id}; `warrener admin alerts list` lists them")
    return rows[0]
