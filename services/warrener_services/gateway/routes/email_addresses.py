"""Routes for the email addresses of run owners.

An administrator sets an owner's address, and the recipient confirms it with a code that is sent to that address. No
response ever contains the code.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Annotated

from warrener.api.alerts import ConfirmEmailAddressRequest, EmailAddressView, SetEmailAddressRequest
from warrener.api.base import MAX_PAGE_SIZE
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.core.field_types import SanitizeForStorage, validate_email_address
from warrener.core.ids import new_token
from warrener.core.json_utils import dump_json
from warrener.db.base import Transaction
from warrener.db.rows.alerts import CONFIRMATION_GROUP_PREFIX, EmailAddressRow, NotificationRow
from warrener.messages.base import NameText
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, create_router

router = create_router(prefix="/email-addresses", tags=["alerts"])

_CODE_TTL = timedelta(days=1)
_ADMIN_ONLY_MESSAGE = (
    "owners cannot change their own email address yet, because the gateway does not authenticate "
    "individual users; ask an administrator to run `warrener admin emails set ADDRESS --owner NAME`"
)


@router.get("", summary="List owners' email addresses")
async def list_email_addresses(
    gateway: GatewayDep, after: Annotated[str, SanitizeForStorage] = ""
) -> list[EmailAddressView]:
    """List the email addresses of up to 1,000 owners, starting after the owner `after`."""
    return await gateway.read(
        lambda tx: _build_views(tx, tx.email_addresses.list_page(after, MAX_PAGE_SIZE), gateway.clock.now())
    )


@router.post("", status_code=202, summary="Set an owner's email address")
async def set_email_address(
    request: SetEmailAddressRequest, caller: CallerDep, gateway: GatewayDep
) -> EmailAddressView:
    """Set an owner's email address, and send a confirmation code to it.

    The previous address remains in use until the new one is confirmed. Any previous code becomes invalid.
    """
    if (owner := request.owner) is None or not caller.is_admin:
        raise InvalidRequestError(_ADMIN_ONLY_MESSAGE)
    try:
        pending_address = validate_email_address(request.address)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None
    code, now = new_token(gateway.rng), gateway.clock.now()

    def write(tx: Transaction) -> EmailAddressView:
        tx.notifications.lock()
        old = tx.email_addresses.get_by_owners([owner]).get(owner)
        new = EmailAddressRow(owner, None if old is None else old.address, pending_address, _hash_code(code), now)
        tx.email_addresses.put(new)
        email = NotificationRow(
            new_token(gateway.rng), *_get_group_key(new), dump_json({"code": code}), now, now, now, 0.0
        )
        tx.notifications.add([email])
        return _build_views(tx, [new], now)[0]

    return await gateway.write(write)


@router.post("/confirm", summary="Confirm an email address")
async def confirm_email_address(request: ConfirmEmailAddressRequest, gateway: GatewayDep) -> EmailAddressView:
    """Confirm an email address with the code that was sent to it. A code can be used once, and expires after a day."""

    def write(tx: Transaction) -> EmailAddressView:
        tx.notifications.lock()
        found = tx.email_addresses.find_by_code(_hash_code(request.code))
        if found is None or gateway.clock.now() > found.set_at + _CODE_TTL:
            raise NotFoundError(
                "this code is invalid, already used, or more than a day old; "
                "`warrener admin emails set` sends a new one"
            )
        tx.email_addresses.put(replace(found, address=found.pending_address, pending_address=None, code_digest=None))
        return EmailAddressView(owner=found.owner, address=found.pending_address)

    return await gateway.write(write)


@router.delete("/{owner}", summary="Delete an owner's email addresses")
async def remove_email_address(owner: NameText, caller: CallerDep, gateway: GatewayDep) -> EmailAddressView:
    """Delete an owner's confirmed and pending email addresses. Notifications that are already queued are still sent."""
    if not caller.is_admin:
        raise InvalidRequestError(_ADMIN_ONLY_MESSAGE)

    def write(tx: Transaction) -> None:
        tx.notifications.lock()
        if not tx.email_addresses.get_by_owners([owner]):
            raise NotFoundError(
                f"{owner} has no email address; `warrener admin emails list` lists the owners who have one"
            )
        tx.email_addresses.remove(owner)

    await gateway.write(write)
    return EmailAddressView(owner=owner)


def _hash_code(code: str) -> str:
    return hashlib.sha256(code.strip().lower().encode(errors="replace")).hexdigest()


def _get_group_key(row: EmailAddressRow) -> tuple[str, str]:
    return f"mail:{row.pending_address}", f"{CONFIRMATION_GROUP_PREFIX}{row.owner}"


def _build_views(tx: Transaction, found: Sequence[EmailAddressRow], now: datetime) -> list[EmailAddressView]:
    notifications = tx.notifications.get_latest([_get_group_key(row) for row in found if row.pending_address])
    outcomes = {group: notification.outcome or "pending" for group, notification in notifications.items()}
    outcomes |= {
        _get_group_key(row): "expired" for row in found if row.pending_address and now > row.set_at + _CODE_TTL
    }
    return [EmailAddressView.from_row(row, outcome=outcomes.get(_get_group_key(row), "")) for row in found]
