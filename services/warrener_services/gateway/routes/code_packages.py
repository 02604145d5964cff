"""Routes to upload and download code packages, in chunks that keep requests small and transactions short."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response

from warrener.api.base import API_PREFIX
from warrener.api.code_packages import MissingChunksResponse, PackageChunkListRequest, UploadPackageChunkRequest
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.core.ids import new_token
from warrener.db.base import Transaction
from warrener.fs.code_package import MAX_PACKAGE_CHUNKS, list_package_files
from warrener.messages.base import DigestText, Token
from warrener.messages.signing import is_same_token
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.dependencies import GatewayDep

router = APIRouter(prefix="/code-packages", tags=["code packages"])
public_router = APIRouter(prefix=f"{API_PREFIX}/code-packages", tags=["code packages"])

PackageDigestParam = Annotated[DigestText, Path(description="The SHA-256 digest of the code package.")]


@router.put("/{digest}", summary="Start or complete a code package upload")
async def upload_package(
    digest: PackageDigestParam, request: PackageChunkListRequest, gateway: GatewayDep
) -> MissingChunksResponse:
    """Start or complete the upload of a code package.

    Upload each chunk that the response lists as `missing`, then repeat this request. Once no chunk is missing,
    workflows can refer to the package.
    """

    def offer(tx: Transaction) -> bool:
        tx.packages.register(digest, new_token(gateway.rng), gateway.clock.now())
        return tx.packages.get_complete(digest) is not None

    if await gateway.write(offer):
        return MissingChunksResponse(missing=[])
    missing = {*request.chunks}.difference(await gateway.read(lambda tx: tx.packages.list_chunks(digest)))
    if not missing:
        async with gateway.package_check_lock:
            await asyncio.to_thread(
                _verify_package, digest, [await _read_chunk(gateway, digest, chunk) for chunk in request.chunks]
            )
        await gateway.write(lambda tx: tx.packages.mark_complete(digest, request.chunks))
    return MissingChunksResponse(missing=sorted(missing))


@router.post("/{digest}/chunks", summary="Upload a chunk of a code package")
async def upload_chunk(digest: PackageDigestParam, request: UploadPackageChunkRequest, gateway: GatewayDep) -> None:
    """Upload one chunk of a code package.

    The response is sent once the chunk is committed. Uploading the same chunk again has no effect.
    """

    def add(tx: Transaction) -> None:
        tx.packages.register(digest, new_token(gateway.rng), gateway.clock.now())
        if tx.packages.get_complete(digest) is None:
            tx.packages.add_chunk(digest, request.content)

    await gateway.write(add)


@public_router.get("/{digest}/chunks/{n}", summary="Download a chunk of a code package", openapi_extra={"security": []})
async def download_chunk(
    digest: PackageDigestParam,
    n: Annotated[int, Path(ge=0, le=MAX_PACKAGE_CHUNKS - 1)],
    until_s: Annotated[int, Query(ge=0, le=2**53)],
    signature: Annotated[Token, Query()],
    gateway: GatewayDep,
) -> Response:
    """Download one chunk of a code package.

    Workers call this route with the signed URL from their dispatch message, which replaces the bearer token.
    """
    row = (
        await gateway.read(lambda tx: tx.packages.get_complete(digest))
        if until_s > gateway.clock.now().timestamp()
        else None
    )
    if row is None or not is_same_token(row.sign(until_s), signature) or n >= len(row.chunks):
        raise NotFoundError("this code package URL is invalid or has expired; each dispatch message contains a new one")
    return Response(await _read_chunk(gateway, digest, row.chunks[n]), media_type="application/octet-stream")


async def _read_chunk(gateway: GatewayContext, package: str, digest: str) -> bytes:
    return await gateway.read(lambda tx: tx.packages.get_chunk(package, digest)) or b""


def _verify_package(package: str, chunks: Sequence[bytes]) -> None:
    content = b"".join(chunks)
    if hashlib.sha256(content).hexdigest() != package:
        raise InvalidRequestError(
            "the SHA-256 digest of these chunks does not match the code package; list all chunks in the correct order"
        )
    list_package_files(content)
