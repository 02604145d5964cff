"""Routes to upload files to a project by digest, and those with which workers use the gateway's store."""

# ruff: noqa: FAST003 - `LinkDep` takes the parameter `digest`

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import PurePosixPath
from typing import Annotated, Any

from fastapi import APIRouter, Depends, Path, Query, Request, Response
from pydantic import Field

from warrener.api.base import RequestModel
from warrener.api.links import API_PREFIX
from warrener.api.run_files import JsonTextPage
from warrener.api.uploads import (
    CHUNK_BYTES,
    MAX_DOWNLOADED_DIGESTS,
    ContentChunk,
    DirectoryAccessView,
    DownloadedChunksResponse,
    FindMissingRequest,
    MissingContentsResponse,
    SealedKeyView,
    StateKeyRequest,
    UploadChunksRequest,
)
from warrener.api.workflows import ParamFile
from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError, TaskFailedError
from warrener.files.manifest import LAUNCH_FILES_DIR, PARAM_FILES_DIR, VARIABLES_DIR, Entry, Manifest
from warrener.files.patterns import is_selected
from warrener.formats.json_utils import Json, dump_json
from warrener.fs.project_roots import current_project
from warrener.messages.base import DigestText, RunIdText, Token
from warrener.messages.encryption import seal_key
from warrener.messages.run_files import MAX_PIECE_BYTES
from warrener.messages.signing import is_same_token
from warrener.messages.state_keys import STATE_KEYS
from warrener.model.ids import new_token
from warrener.model.pools import DEFAULT_POOL
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.directory import DirectoryPath
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import UploadRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router
from warrener_services.gateway.state.contents import explain_store_errors
from warrener_services.gateway.storage.transfers import (
    Receiver,
    build_content_response,
    iter_body,
    write_parts,
)

router = create_router(prefix="/uploads", tags=["uploads"])
public_router = APIRouter(prefix=f"{API_PREFIX}/uploads", tags=["uploads"])

ManifestParam = Annotated[DigestText, Path(description="The SHA-256 digest of the manifest.")]
ContentParam = Annotated[DigestText, Path(description="The SHA-256 digest of the file.")]
_SIGNED: dict[str, Any] = {"security": []}
_BINARY_BODY: dict[str, Any] = {"requestBody": {"content": {"application/octet-stream": {}}}}
_INVALID_LINK = "this URL is invalid or has expired; each dispatch message contains a new one"
_MAX_RESPONSE_BYTES = 8 * CHUNK_BYTES


@router.get("/directory", summary="Ask whether a workflow's files must be uploaded")
async def get_directory_access(
    path: Annotated[DirectoryPath, Query(description="The workflow's directory.")],
    project: ProjectDep,
    gateway: GatewayDep,
    inode: Annotated[int | None, Query(ge=0, le=2**64, description="Its inode number on the client's host.")] = None,
) -> DirectoryAccessView:
    """Return whether the project's workers can read a directory in place."""
    return DirectoryAccessView(is_shared=await _is_directory_shared(gateway, project, path, inode))


@router.post("/state-key", summary="Seal the key of a program's state")
async def seal_state_key(request: StateKeyRequest, project: ProjectDep, gateway: GatewayDep) -> SealedKeyView:
    """Return a key in a form that only the project's jobs can use. Nothing is stored."""
    if (public_key := await gateway.read(lambda tx: tx.secrets.get_public_key())) is None:
        raise ConflictError("there is no key for a program's state before a scheduler has run; start one")
    return SealedKeyView(sealed=seal_key(public_key, project, STATE_KEYS, request.key))


@router.post("/missing", summary="Find the contents that must be uploaded")
async def find_missing(
    request: FindMissingRequest, project: ProjectDep, gateway: GatewayDep
) -> MissingContentsResponse:
    """Return which of some contents the project lacks, and where an interrupted upload of each continues."""
    return MissingContentsResponse(missing=await Receiver(gateway, project).find_missing({*request.digests}))


@router.put("/contents/{content}", summary="Upload a file", openapi_extra=_BINARY_BODY)
async def upload_content(
    content: ContentParam, request: Request, project: ProjectDep, gateway: GatewayDep
) -> MissingContentsResponse:
    """Upload a file of any size as the request's body. It is discarded if it does not match its digest.

    What has arrived is kept if the request breaks off. To continue, send no body with `Content-Range: bytes */SIZE`,
    which returns the offset in `missing`, and then the rest with `Content-Range: bytes FIRST-LAST/SIZE`.
    """
    return await Receiver(gateway, project).receive_stream(content, request)


@router.post("/chunks", summary="Upload small files")
async def upload_chunks(
    request: UploadChunksRequest, project: ProjectDep, gateway: GatewayDep
) -> MissingContentsResponse:
    """Upload several small files at once. A file is discarded if it does not match its digest."""
    return await Receiver(gateway, project).receive_chunks(request.chunks)


@router.put("/manifests/{digest}", summary="Complete an upload")
async def register_manifest(digest: ManifestParam, project: ProjectDep, gateway: GatewayDep) -> None:
    """Check an uploaded manifest, so that the project's workflows can have its digest as their `code`.

    The manifest is a JSON array with `[path, "file", mode, mtime_ns, size_bytes, digest]` for each file, and
    `[path, "directory", mode, mtime_ns]` for each directory that has been uploaded completely.
    """
    async with gateway.manifest_check_lock:
        manifest = await gateway.contents.read_manifest(project, digest)
        files = [entry for entry in manifest if entry.kind == "file" and not is_selected(entry.path, VARIABLES_DIR)]
        with explain_store_errors():
            sizes = await gateway.contents.find_sizes(project, {digest, *(file.digest for file in files)}, renews=True)
            suspects = {file.digest for file in files if sizes.get(file.digest, file.size_bytes) != file.size_bytes}
            await gateway.contents.discard_damaged(project, suspects)
        _check_uploaded(files, sizes, project)
    row = UploadRow(project, digest, new_token(gateway.rng), gateway.clock.now())
    await gateway.write(lambda tx: tx.uploads.register(row))


def _check_uploaded(files: Iterable[Entry], sizes: Mapping[str, int], project: str) -> None:
    for file in files:
        if sizes.get(file.digest) != file.size_bytes:
            path = file.path.removeprefix(f"{LAUNCH_FILES_DIR}/")
            raise InvalidRequestError(
                f"the project {project} has no content with the digest and the size of "
                f"{path[:200]!r}; upload that, also if a cleanup has deleted it meanwhile"
            )


@router.get("/manifests/{digest}", summary="List the files of an upload")
async def get_manifest(digest: ManifestParam, project: ProjectDep, gateway: GatewayDep) -> list[list[Any]]:
    """Return the entries of an uploaded manifest."""
    async with gateway.manifest_check_lock:
        return [[*entry[:6]] for entry in await gateway.contents.read_manifest(project, digest)]


async def attach_param_files(
    gateway: GatewayContext,
    files: Mapping[str, ParamFile],
    project: str,
    text: str,
    params: dict[str, Json],
    *,
    directory: str = "",
) -> tuple[str, dict[str, Json]]:
    """Return a definition whose upload also has some files, as JSON, and a run's parameters with their paths.

    With `directory`, all files are put there. Otherwise each gets a directory of its own.
    """
    definition = await asyncio.to_thread(json.loads, text)
    code = definition.get("code") or {}
    mtime_ns = int(gateway.clock.now().timestamp()) * 10**9
    parents = {name: directory or f"{PARAM_FILES_DIR}/{file.digest[:16]}" for name, file in files.items()}
    params = params | {name: f"{parents[name]}/{file.name}" for name, file in files.items()}
    entries = [Entry(params[name], "file", 0o644, mtime_ns, one.size_bytes, one.digest) for name, one in files.items()]
    receiver = Receiver(gateway, project)
    _check_uploaded(entries, await receiver.find_sizes({entry.digest for entry in entries}), project)
    async with gateway.manifest_check_lock:
        for entry in await gateway.contents.read_manifest(project, code["digest"]) if code else ():
            # The definition of an earlier run also has the files of that run's parameters.
            if not entry.path.startswith(f"{PARAM_FILES_DIR}/") or entry.path in params.values():
                entries.append(entry)  # noqa: PERF401
    data = await asyncio.to_thread(Manifest(entries).to_bytes)
    digest = hashlib.sha256(data).hexdigest()
    await receiver.add_small({digest: data})
    await register_manifest(digest, project, gateway)
    # With a directory in `code`, the paths of parameters stay relative, and jobs look for them in the upload.
    code = {"directory": definition.get("directory") or f"/{PARAM_FILES_DIR}", **code, "digest": digest}
    definition["code"] = code
    return await asyncio.to_thread(json.dumps, definition), params


async def keep_param_files(gateway: GatewayContext, project: str, old: Json, new: Json, params: Json) -> Json:
    """Return an edited definition with the files of the old one that are still parameters, or None if there is none."""
    if not old.get("code") or f'"{PARAM_FILES_DIR}/' not in dump_json(params):
        return None
    async with gateway.manifest_check_lock:
        manifest = await gateway.contents.read_manifest(project, old["code"]["digest"])
    files = {
        name: ParamFile.model_construct(name=path.rpartition("/")[2], digest=entry.digest, size_bytes=entry.size_bytes)
        for name, path in params.items()
        if (entry := manifest.entries.get(str(path))) and entry.digest and entry.path.startswith(f"{PARAM_FILES_DIR}/")
    }
    return json.loads((await attach_param_files(gateway, files, project, dump_json(new), params))[0]) if files else None


async def _verify_link(
    digest: ManifestParam, until_s: Annotated[int, Query(ge=0, le=2**53)], signature: Token, gateway: GatewayDep
) -> UploadRow:
    manifest = await _find_signed_manifest(gateway, digest, until_s, signature)
    if manifest is None:
        raise NotFoundError(_INVALID_LINK)
    return manifest


LinkDep = Annotated[UploadRow, Depends(_verify_link)]
"""The manifest that has signed the URL from a worker's dispatch message, which replaces the bearer token."""


@public_router.get("/manifests/{digest}/chunks", summary="Download small files as a worker", openapi_extra=_SIGNED)
async def download_chunks(
    link: LinkDep,
    content: Annotated[list[DigestText], Query(max_length=MAX_DOWNLOADED_DIGESTS, description="Their digests.")],
    gateway: GatewayDep,
) -> DownloadedChunksResponse:
    """Download the first few small ones of some contents of the manifest's project, with a signed URL."""
    with explain_store_errors():
        sizes = await gateway.contents.find_sizes(link.project, content)
        small = list[str]()
        total_bytes = 0
        for key, size_bytes in sizes.items():
            if size_bytes <= CHUNK_BYTES and total_bytes < _MAX_RESPONSE_BYTES:
                small.append(key)
                total_bytes += size_bytes
        found = await gateway.contents.read_small(link.project, small)
    return DownloadedChunksResponse.model_construct(
        chunks=[
            ContentChunk.model_construct(digest=key, size_bytes=len(one), content=one) for key, one in found.items()
        ],
        large=[key for key, size_bytes in sizes.items() if size_bytes > CHUNK_BYTES],
        missing=[key for key in content if key not in found and (key in small or key not in sizes)],
    )


@public_router.get(
    "/manifests/{digest}/contents/{content}", summary="Download a file as a worker", openapi_extra=_SIGNED
)
async def download_content(link: LinkDep, content: ContentParam, request: Request, gateway: GatewayDep) -> Response:
    """Stream a content of the manifest's project, or a `Range` of it, with a signed URL."""
    read = partial(gateway.contents.read, link.project, content)
    with explain_store_errors(), suppress(FileNotFoundError, KeyError):
        size_bytes = (await gateway.contents.find_sizes(link.project, [content]))[content]
        return await build_content_response(
            request, content, size_bytes, read, media_type="application/octet-stream", headers={}
        )
    raise NotFoundError(f"the project has no content {content[:12]}")


@public_router.post(
    "/manifests/{digest}/missing", summary="Find the results to send as a worker", openapi_extra=_SIGNED
)
async def find_missing_results(
    link: LinkDep, request: FindMissingRequest, gateway: GatewayDep
) -> MissingContentsResponse:
    """Do what `POST /uploads/missing` does, with a signed URL."""
    receiver = Receiver(gateway, link.project, link.digest)
    return MissingContentsResponse(missing=await receiver.find_missing({*request.digests}))


@public_router.put(
    "/manifests/{digest}/contents/{content}", summary="Send a result as a worker", openapi_extra=_SIGNED | _BINARY_BODY
)
async def upload_result(
    link: LinkDep, content: ContentParam, request: Request, gateway: GatewayDep
) -> MissingContentsResponse:
    """Do what `PUT /uploads/contents/{content}` does, with a signed URL."""
    return await Receiver(gateway, link.project, link.digest).receive_stream(content, request)


@public_router.put(
    "/pieces/{name}", summary="Pass on a part of a file as a worker", openapi_extra=_SIGNED | _BINARY_BODY
)
async def upload_piece(
    name: Annotated[str, Path(pattern=r"^[0-9a-f]{32}$")], request: Request, gateway: GatewayDep
) -> None:
    """Send the bytes that a gateway has asked a worker for. Their secret name replaces the bearer token."""
    with explain_store_errors():
        try:
            file = gateway.contents.locate_piece(name).open("r+b")
        except FileNotFoundError:
            raise NotFoundError(
                "nobody is waiting for this; several gateways must share WARRENER_CONTENT_DIR"
            ) from None
        with file:
            async for parts in iter_body(request):
                await write_parts(file, parts, MAX_PIECE_BYTES)
            if str(file.tell()) != request.headers.get("content-length"):
                raise InvalidRequestError("the body is incomplete")


class RunValueRequest(RequestModel):
    """A worker's request for a parameter of a run."""

    run: RunIdText
    parameter: str = Field(max_length=1_000)
    until_s: int = Field(ge=0, le=2**53)
    signature: Token


@public_router.get(
    "/manifests/{digest}/run-values", summary="Download an argument of a function", openapi_extra=_SIGNED
)
async def download_run_value(
    digest: ManifestParam, request: Annotated[RunValueRequest, Query()], gateway: GatewayDep
) -> JsonTextPage:
    """Download a parameter that a function of this upload needs, and that is too large for a message.

    Workers call this route with the signed URL from their dispatch message, which replaces the bearer token.
    """
    if await _find_signed_manifest(gateway, digest, request.until_s, request.signature, request.run) is None:
        raise NotFoundError(_INVALID_LINK)

    def read(tx: Transaction) -> JsonTextPage:
        run = find_run(tx, request.run)
        definition = WorkflowDefinition.load_stored(tx.runs.require_definition(run.digest))
        return JsonTextPage(text=dump_json(definition.resolve_params(json.loads(run.params)).get(request.parameter)))

    return await gateway.read(read)


async def _find_signed_manifest(
    gateway: GatewayContext, digest: str, until_s: int, signature: str, run: str = ""
) -> UploadRow | None:
    """Return the copy of a manifest whose key has signed a URL, or `None` if the URL is invalid or has expired."""
    if until_s <= gateway.clock.now().timestamp():
        return None
    rows = await gateway.read(lambda tx: tx.uploads.list_manifests(digest))
    return next((row for row in rows if is_same_token(row.sign(until_s, run), signature)), None)


async def _is_directory_shared(gateway: GatewayContext, project: str, directory: str, inode: int | None) -> bool:
    """Return whether some job worker and some staging worker of a project may use a directory, as far as is known."""
    if gateway.local_access is not None:
        current_project.set(project)
        try:
            await asyncio.to_thread(gateway.local_access.resolve_workflow_directory, directory, inode)
        except TaskFailedError:
            return False
        return True
    workers = await gateway.read(lambda tx: tx.workers.list_serving(project, gateway.clock.now()))
    if not any(worker.kind in (TaskKind.JOB, TaskKind.STAGE) for worker in workers):
        # A project's own pool rarely sees its users' directories, and an upload also works if it does.
        return DEFAULT_POOL in await gateway.read(lambda tx: tx.pools.load().list_serving(project))
    for kind in (TaskKind.JOB, TaskKind.STAGE):
        known = [worker.attributes.file_roots for worker in workers if worker.kind == kind and worker.attributes]
        roots = [root for advertised in known for root in advertised or ()]
        if known and None not in known and not any(map(PurePosixPath(directory).is_relative_to, roots)):
            return False
    return True
