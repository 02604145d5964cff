"""Mailboxes: an admin sets the address of an owner, and its reader agrees by a mailed code. No answer has the code."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Annotated

from fastapi import APIRouter

from warrener.api.alerts import ConfirmAsked, MailboxAsked, MailboxView
from warrener.api.base import LIMIT
from warrener.core.errors import NotFound, Refused
from warrener.core.field_types import Storable, address
from warrener.core.ids import new_token
from warrener.core.json_utils import compact
from warrener.db.base import Transaction
from warrener.db.rows.alerts import CODE_FOLD, Letter, Mailbox
from warrener.messages.base import NameText
from warrener_services.gateway.middleware.auth import Role
from warrener_services.gateway.routes.dependencies import TheCaller, TheGateway

router = APIRouter(prefix="/mailboxes", tags=["alerts"])

_CODE_LASTS = timedelta(days=1)
_BY_ADMINS = (
    "owners cannot change their own address yet, because the gateway has no proof of who calls; an admin runs"
    " `warrener notify set ADDRESS --owner NAME`"
)


@router.get("", summary="List the mailboxes of owners")
async def mailboxes(gateway: TheGateway, after: Annotated[str, Storable] = "") -> list[MailboxView]:
    """List up to a thousand, behind the owner `after`."""
    return await gateway.read(lambda tx: _views(tx, tx.mailboxes.page(after, LIMIT), gateway.clock.now()))


@router.post("", status_code=202, summary="Set the address of an owner")
async def set_mailbox(asked: MailboxAsked, caller: TheCaller, gateway: TheGateway) -> MailboxView:
    """Mail a code to the address. An earlier address holds until this one is confirmed; an earlier code is void."""
    if (owner := asked.owner) is None or Role.ADMIN not in caller.roles:
        raise Refused(_BY_ADMINS)
    try:
        wanted = address(asked.address)
    except ValueError as error:
        raise Refused(str(error)) from None
    code, now = new_token(gateway.rng), gateway.clock.now()

    def write(tx: Transaction) -> MailboxView:
        tx.letters.hold()
        old = tx.mailboxes.of([owner]).get(owner)
        new = Mailbox(owner, None if old is None else old.address, wanted, _digest(code), now)
        tx.mailboxes.put(new)
        tx.letters.add([Letter(new_token(gateway.rng), *_fold(new), compact({"code": code}), now, now, now, 0.0)])
        return _views(tx, [new], now)[0]

    return await gateway.write(write)


@router.post("/confirm", summary="Confirm an address by its code")
async def confirm_mailbox(asked: ConfirmAsked, gateway: TheGateway) -> MailboxView:
    """A code holds once, and for a day."""

    def write(tx: Transaction) -> MailboxView:
        tx.letters.hold()
        found = tx.mailboxes.with_code(_digest(asked.code))
        if found is None or gateway.clock.now() > found.set_at + _CODE_LASTS:
            raise NotFound("this code is wrong, used, or older than a day; `warrener notify set` mails a new one")
        tx.mailboxes.put(replace(found, address=found.wanted, wanted=None, code_digest=None))
        return MailboxView(owner=found.owner, address=found.wanted)

    return await gateway.write(write)


@router.delete("/{owner}", summary="Forget the addresses of an owner")
async def remove_mailbox(owner: NameText, caller: TheCaller, gateway: TheGateway) -> MailboxView:
    """Letters that are written already still go out."""
    if Role.ADMIN not in caller.roles:
        raise Refused(_BY_ADMINS)

    def write(tx: Transaction) -> None:
        tx.letters.hold()
        if not tx.mailboxes.of([owner]):
            raise NotFound(f"{owner} has no address; `warrener notify list` lists those who have one")
        tx.mailboxes.remove(owner)

    await gateway.write(write)
    return MailboxView(owner=owner)


def _digest(code: str) -> str:
    return hashlib.sha256(code.strip().lower().encode(errors="replace")).hexdigest()


def _fold(mailbox: Mailbox) -> tuple[str, str]:
    return f"mail:{mailbox.wanted}", f"{CODE_FOLD}{mailbox.owner}"


def _views(tx: Transaction, found: Sequence[Mailbox], now: datetime) -> list[MailboxView]:
    letters = tx.letters.latest([_fold(one) for one in found if one.wanted])
    outcomes = {fold: letter.outcome or "waits" for fold, letter in letters.items()}
    outcomes |= {_fold(one): "expired" for one in found if one.wanted and now > one.set_at + _CODE_LASTS}
    return [
        MailboxView(owner=one.owner, address=one.address, wanted=one.wanted, outcome=outcomes.get(_fold(one), ""))
        for one in found
    ]
