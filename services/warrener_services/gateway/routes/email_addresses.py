"""Routes for the email addresses of run owners.

Workflows may send email to any stored address, and nothing proves that an address belongs to its owner. Therefore, only
administrators can set one.
"""

from __future__ import annotations

from typing import Annotated

from warrener.api.alerts import EmailAddressView, SetEmailAddressRequest
from warrener.api.base import MAX_PAGE_SIZE
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.core.field_types import SanitizeForStorage, validate_email_address
from warrener.db.base import Transaction
from warrener.messages.base import NameText
from warrener_services.gateway.email_addresses import store_email_address
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, create_router

router = create_router(prefix="/email-addresses", tags=["alerts"])


@router.get("", summary="List owners' email addresses")
async def list_email_addresses(
    caller: CallerDep, gateway: GatewayDep, after: Annotated[str, SanitizeForStorage] = ""
) -> list[EmailAddressView]:
    """List the email addresses of up to 1,000 owners, starting after the owner `after`. Users see only their own."""

    def read(tx: Transaction) -> list[EmailAddressView]:
        if caller.is_admin:
            return [EmailAddressView.from_row(row) for row in tx.email_addresses.list_page(after, MAX_PAGE_SIZE)]
        own = tx.email_addresses.get_by_owners([caller.user])
        return [EmailAddressView(owner=owner, address=address) for owner, address in own.items() if owner > after]

    return await gateway.read(read)


@router.post("", summary="Set an owner's email address")
async def set_email_address(request: SetEmailAddressRequest, gateway: GatewayDep) -> EmailAddressView:
    """Set the address that receives the emails about an owner's runs. It replaces any previous address at once."""
    try:
        address = validate_email_address(request.address)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None
    await gateway.write(lambda tx: store_email_address(tx, request.owner, address, gateway.clock.now()))
    return EmailAddressView(owner=request.owner, address=address)


@router.delete("/{owner}", summary="Delete an owner's email address")
async def remove_email_address(owner: NameText, gateway: GatewayDep) -> EmailAddressView:
    """Delete an owner's email address, and return it. Notifications that are already queued are still sent."""

    def write(tx: Transaction) -> EmailAddressView:
        tx.notifications.lock()
        address = tx.email_addresses.get_by_owners([owner]).get(owner)
        if address is None:
            raise NotFoundError(
                f"{owner} has no email address; `warrener admin emails list` lists the owners who have one"
            )
        tx.email_addresses.remove(owner)
        return EmailAddressView(owner=owner, address=address)

    return await gateway.write(write)
