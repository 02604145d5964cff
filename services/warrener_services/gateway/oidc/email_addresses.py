"""Stores the email addresses of run owners, which administrators and the identity provider set."""

from __future__ import annotations

from datetime import datetime

from warrener.model.alerts import Alert, AlertKind
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.alerts import EmailAddressRow


def store_email_address(tx: Transaction, owner: str, address: str, now: datetime) -> None:
    """Set an owner's address, which must be valid, and resolve the alert that the owner has none."""
    if tx.email_addresses.get_by_owners([owner]).get(owner) == address:
        return
    # The alert processor holds this lock, so it cannot raise the alert after the resolution below.
    tx.notifications.lock()
    tx.email_addresses.put(EmailAddressRow(owner, address))
    resolution = Alert(AlertKind.OWNER_UNREACHABLE, owner, f"{owner} now has an email address.", resolved=True)
    tx.write(ChangeSet(alerts=[(resolution, now)]))
