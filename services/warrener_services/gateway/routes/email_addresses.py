"""Routes for the email addresses of run owners.

An owner or an admin sets the address, and the recipient confirms it with a code that is sent to that address. No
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
from warrener.core.errors import ConflictError, ForbiddenError, InvalidRequestError, NotFoundError
from warrener.core.field_types import SanitizeForStorage, validate_email_address
from warrener.core.ids import new_token
from warrener.core.json_utils import dump_json
from warrener.db.base import Transaction
from warrener.db.changes import ChangeSet
from warrener.db.commit_events import CommitTopic
from warrener.db.rows.alerts import CONFIRMATION_GROUP_PREFIX, EmailAddressRow, NotificationRow
from warrener.messages.base import NameText
from warrener.scheduling.alerts import Alert, AlertKind
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, create_router

router = create_router(prefix="/email-addresses", tags=["alerts"])

_CODE_TTL = timedelta(days=1)
_CODE_INTERVAL = timedelta(minutes=1)


@router.get("", summary="List owners' email addresses")
async def list_email_addresses(
    caller: CallerDep, gateway: GatewayDep, after: Annotated[str, SanitizeForStorage] = ""
) -> list[EmailAddressView]:
    """List the email addresses of up to 1,000 owners, starting after the owner `after`. Users see only their own."""

    def read(tx: Transaction) -> list[EmailAddressView]:
        if caller.is_admin:
            found = tx.email_addresses.list_page(after, MAX_PAGE_SIZE)
        else:
            found = [row for row in tx.email_addresses.get_by_owners([caller.user]).values() if row.owner > after]
        return _build_views(tx, found, gateway.clock.now())

    return await gateway.read(read)


@router.post("", status_code=202, summary="Set an owner's email address")
async def set_email_address(
    request: SetEmailAddressRequest, caller: CallerDep, gateway: GatewayDep
) -> EmailAddressView:
    """Set an owner's email address, and send a confirmation code to it.

    The previous address remains in use until the new one is confirmed. Any previous code becomes invalid.
    """
    owner = _resolve_owner(caller, request.owner)
    try:
        pending_address = validate_email_address(request.address)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None
    code, now = new_token(gateway.rng), gateway.clock.now()

    def write(tx: Transaction) -> EmailAddressView:
        tx.notifications.lock()
        old = tx.email_addresses.get_by_owners([owner]).get(owner)
        _check_code_interval(caller, old, now)
        new = EmailAddressRow(owner, None if old is None else old.address, pending_address, _hash_code(code), now)
        tx.email_addresses.put(new)
        email = NotificationRow(
            new_token(gateway.rng), *_get_group_key(new), dump_json({"code": code}), now, now, now, 0.0
        )
        tx.notifications.add([email])
        tx.topics.add(CommitTopic.ALERTS)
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
        text = f"{found.owner} has confirmed an email address."
        resolution = Alert(AlertKind.OWNER_UNREACHABLE, found.owner, text, resolved=True)
        tx.write(ChangeSet(alerts=[(resolution, gateway.clock.now())]))
        return EmailAddressView(owner=found.owner, address=found.pending_address)

    return await gateway.write(write)


@router.delete("/{owner}", summary="Delete an owner's email addresses")
async def remove_email_address(owner: NameText, caller: CallerDep, gateway: GatewayDep) -> EmailAddressView:
    """Delete an owner's confirmed and pending email addresses. Notifications that are already queued are still sent."""
    owner = _resolve_owner(caller, owner)

    def write(tx: Transaction) -> None:
        tx.notifications.lock()
        if (old := tx.email_addresses.get_by_owners([owner]).get(owner)) is None:
            raise NotFoundError(
                f"{owner} has no email address; `warrener admin emails list` lists the owners who have one"
            )
        _check_code_interval(caller, old, gateway.clock.now())
        tx.email_addresses.remove(owner)

    await gateway.write(write)
    return EmailAddressView(owner=owner)


def _resolve_owner(caller: ApiCaller, requested: str | None) -> str:
    if caller.limited_to is not None:  # The address also receives the notifications of other projects.
        raise ForbiddenError("a token that is limited to a project cannot change email addresses; use another token")
    if caller.is_built_in and requested is None:
        raise InvalidRequestError("name the owner of the address: `warrener admin emails set ADDRESS --owner NAME`")
    # Impersonation applies only in the service account's projects, whereas an address applies in all of them.
    return replace(caller, can_impersonate=False).resolve_owner(requested)


def _check_code_interval(caller: ApiCaller, old: EmailAddressRow | None, now: datetime) -> None:
    """Keep a user from flooding a mailbox with codes."""
    if not caller.is_admin and old is not None and old.pending_address and now < old.set_at + _CODE_INTERVAL:
        raise ConflictError("a confirmation code was sent less than a minute ago; try again in a minute")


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
