"""Packs come and go in pieces, so that no request is large and no transaction long."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response

from warrener.api.code_packages import PackAsked, PackView, PieceAsked
from warrener.core.errors import NotFound, Refused
from warrener.core.ids import new_token
from warrener.db.base import Transaction
from warrener.fs.code_package import MOST_PIECES, files_in
from warrener.messages.base import DigestText, Token
from warrener.messages.signing import same_token
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.routes.dependencies import TheGateway

router = APIRouter(prefix="/packs", tags=["packs"])
open_router = APIRouter(prefix="/packs", tags=["packs"])

ThePack = Annotated[DigestText, Path(description="The SHA-256 of the pack.")]


@router.put("/{pack}", summary="Offer a pack of code")
async def send_pack(pack: ThePack, asked: PackAsked, gateway: TheGateway) -> PackView:
    """Send each piece that is `missing`, and offer the pack again. Once none is missing, workflows may name it."""

    def offer(tx: Transaction) -> bool:
        tx.packs.offer(pack, new_token(gateway.rng), gateway.clock.now())
        return tx.packs.whole(pack) is not None

    if await gateway.write(offer):
        return PackView(missing=[])
    missing = {*asked.pieces}.difference(await gateway.read(lambda tx: tx.packs.pieces(pack)))
    if not missing:
        async with gateway.checking_a_pack:
            await asyncio.to_thread(_check, pack, [await _piece(gateway, pack, digest) for digest in asked.pieces])
        await gateway.write(lambda tx: tx.packs.complete(pack, asked.pieces))
    return PackView(missing=sorted(missing))


@router.post("/{pack}/pieces", summary="Send a piece of a pack")
async def send_piece(pack: ThePack, asked: PieceAsked, gateway: TheGateway) -> None:
    """Answer once the piece is committed; the same piece again changes nothing."""

    def add(tx: Transaction) -> None:
        tx.packs.offer(pack, new_token(gateway.rng), gateway.clock.now())
        if tx.packs.whole(pack) is None:
            tx.packs.add_piece(pack, asked.content)

    await gateway.write(add)


@open_router.get("/{pack}/pieces/{n}", summary="Fetch a piece, as workers do", openapi_extra={"security": []})
async def fetch_piece(
    pack: ThePack,
    n: Annotated[int, Path(ge=0, le=MOST_PIECES - 1)],
    until_s: Annotated[int, Query(ge=0, le=2**53)],
    signature: Annotated[Token, Query()],
    gateway: TheGateway,
) -> Response:
    """Return its bytes. The signed address of an order stands in for the token."""
    row = await gateway.read(lambda tx: tx.packs.whole(pack)) if until_s > gateway.clock.now().timestamp() else None
    if row is None or not same_token(row.signature(until_s), signature) or n >= len(row.pieces):
        raise NotFound("this address of a pack is wrong, or its time is over; each order has a new one")
    return Response(await _piece(gateway, pack, row.pieces[n]), media_type="application/octet-stream")


async def _piece(gateway: Gateway, pack: str, digest: str) -> bytes:
    return await gateway.read(lambda tx: tx.packs.piece(pack, digest)) or b""


def _check(pack: str, pieces: Sequence[bytes]) -> None:
    content = b"".join(pieces)
    if hashlib.sha256(content).hexdigest() != pack:
        raise Refused("these pieces have another SHA-256 than the pack; name all of them, in their order")
    files_in(content)
