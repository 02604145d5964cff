"""Routes to upload and download code packages, in chunks that keep requests small and transactions short."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response
from pydantic import Field

from warrener.api.base import RequestModel
from warrener.api.code_packages import MissingChunksResponse, PackageChunkListRequest, UploadPackageChunkRequest
from warrener.api.links import API_PREFIX
from warrener.api.run_files import JsonTextPage
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.core.field_types import MAX_INT32, SanitizeForStorage
from warrener.core.ids import new_token
from warrener.core.json_utils import dump_json
from warrener.db.base import Transaction
from warrener.db.rows.runs import CodePackageRow
from warrener.fs.code_package import MAX_PACKAGE_CHUNKS, check_upload
from warrener.messages.base import DigestText, RunIdText, Token
from warrener.messages.signing import is_same_token
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_run, find_task
from warrener_services.gateway.queries.tasks import build_output_page
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(prefix="/code-packages", tags=["code packages"])
public_router = APIRouter(prefix=f"{API_PREFIX}/code-packages", tags=["code packages"])

PackageDigestParam = Annotated[DigestText, Path(description="The SHA-256 digest of the code package.")]


@router.put("/{digest}", summary="Start or complete a code package upload")
async def upload_package(
    digest: PackageDigestParam, request: PackageChunkListRequest, project: ProjectDep, gateway: GatewayDep
) -> MissingChunksResponse:
    """Start or complete the upload of a code package.

    Upload each chunk that the response lists as `missing`, then repeat this request. Once no chunk is missing,
    the project's workflows can refer to the package.
    """

    def offer(tx: Transaction) -> bool:
        tx.packages.register(project, digest, new_token(gateway.rng), gateway.clock.now())
        return tx.packages.get_complete(project, digest) is not None

    if await gateway.write(offer):
        return MissingChunksResponse(missing=[])
    missing = {*request.chunks}.difference(await gateway.read(lambda tx: tx.packages.list_chunks(project, digest)))
    if not missing:
        async with gateway.package_check_lock:
            await asyncio.to_thread(
                _verify_package,
                digest,
                [await _read_chunk(gateway, project, digest, chunk) for chunk in request.chunks],
            )
        await gateway.write(lambda tx: tx.packages.mark_complete(project, digest, request.chunks))
    return MissingChunksResponse(missing=sorted(missing))


@router.post("/{digest}/chunks", summary="Upload a chunk of a code package")
async def upload_chunk(
    digest: PackageDigestParam, request: UploadPackageChunkRequest, project: ProjectDep, gateway: GatewayDep
) -> None:
    """Upload one chunk of a code package.

    The response is sent once the chunk is committed. Uploading the same chunk again has no effect.
    """

    def add(tx: Transaction) -> None:
        tx.packages.register(project, digest, new_token(gateway.rng), gateway.clock.now())
        if tx.packages.get_complete(project, digest) is None:
            tx.packages.add_chunk(project, digest, request.content)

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
    row = await _find_signed_package(gateway, digest, until_s, signature)
    if row is None or n >= len(row.chunks):
        raise NotFoundError("this code package URL is invalid or has expired; each dispatch message contains a new one")
    return Response(
        await _read_chunk(gateway, row.project, digest, row.chunks[n]), media_type="application/octet-stream"
    )


class RunValueRequest(RequestModel):
    """A worker's request for the output of a task, or else for a parameter."""

    run: RunIdText
    task: Annotated[str, Field(max_length=1_000), SanitizeForStorage] | None = None
    parameter: str = Field(default="", max_length=1_000)
    start: int = Field(default=0, ge=0, le=MAX_INT32, description="Pass `next` from the previous page.")
    until_s: int = Field(ge=0, le=2**53)
    signature: Token


@public_router.get("/{digest}/run-values", summary="Download an argument of a function", openapi_extra={"security": []})
async def download_run_value(
    digest: PackageDigestParam, request: Annotated[RunValueRequest, Query()], gateway: GatewayDep
) -> JsonTextPage:
    """Download an output or a parameter that a function of this package needs, and that is too large for a message.

    Workers call this route with the signed URL from their dispatch message, which replaces the bearer token.
    """
    if await _find_signed_package(gateway, digest, request.until_s, request.signature, request.run) is None:
        raise NotFoundError("this URL is invalid or has expired; each dispatch message contains a new one")

    def read(tx: Transaction) -> JsonTextPage:
        if request.task is not None:
            return build_output_page(tx, find_task(tx, request.run, request.task)[1], request.start)
        run = find_run(tx, request.run)
        definition = WorkflowDefinition.load_stored(tx.runs.get_definition(run.digest) or "{}")
        return JsonTextPage(text=dump_json(definition.resolve_params(json.loads(run.params)).get(request.parameter)))

    return await gateway.read(read)


async def _find_signed_package(
    gateway: GatewayContext, digest: str, until_s: int, signature: str, run: str = ""
) -> CodePackageRow | None:
    """Return the copy of a package whose key has signed a URL, or `None` if the URL is invalid or has expired."""
    if until_s <= gateway.clock.now().timestamp():
        return None
    rows = await gateway.read(lambda tx: tx.packages.list_complete(digest))
    return next((row for row in rows if is_same_token(row.sign(until_s, run), signature)), None)


async def _read_chunk(gateway: GatewayContext, project: str, package: str, digest: str) -> bytes:
    return await gateway.read(lambda tx: tx.packages.get_chunk(project, package, digest)) or b""


def _verify_package(package: str, chunks: Sequence[bytes]) -> None:
    content = b"".join(chunks)
    if hashlib.sha256(content).hexdigest() != package:
        raise InvalidRequestError(
            "the SHA-256 digest of these chunks does not match the code package; list all chunks in the correct order"
        )
    check_upload(content)
