"""Routes to upload files to a project by digest, and for workers to download them."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import PurePosixPath
from typing import Annotated, Any

from fastapi import APIRouter, Path, Query
from pydantic import Field

from warrener.api.base import RequestModel
from warrener.api.links import API_PREFIX
from warrener.api.run_files import JsonTextPage
from warrener.api.uploads import (
    CHUNK_BYTES,
    MAX_DOWNLOADED_DIGESTS,
    MAX_MANIFEST_BYTES,
    ContentChunk,
    DirectoryAccessView,
    DownloadedChunksResponse,
    FindMissingRequest,
    MissingContentsResponse,
    UploadChunksRequest,
)
from warrener.api.workflows import ParamFile
from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError, TaskFailedError
from warrener.core.ids import new_token
from warrener.core.json_utils import Json, dump_json
from warrener.core.pools import DEFAULT_POOL
from warrener.core.sizes import format_size
from warrener.core.task_kinds import TaskKind
from warrener.core.users import TokenScanner
from warrener.db.base import Transaction
from warrener.db.rows.runs import UploadRow
from warrener.files.manifest import PARAM_FILES_DIR, VARIABLES_DIR, Entry, InvalidManifestError, Manifest, is_selected
from warrener.fs.project_roots import current_project
from warrener.messages.base import DigestText, RunIdText, Token
from warrener.messages.signing import is_same_token
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.directory import DirectoryPath
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(prefix="/uploads", tags=["uploads"])
public_router = APIRouter(prefix=f"{API_PREFIX}/uploads", tags=["uploads"])

ManifestParam = Annotated[DigestText, Path(description="The SHA-256 digest of the manifest.")]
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


@router.post("/missing", summary="Find the contents that must be uploaded")
async def find_missing(
    request: FindMissingRequest, project: ProjectDep, gateway: GatewayDep
) -> MissingContentsResponse:
    """Return which of some contents the project lacks, and where an interrupted upload of each continues."""
    rows = await gateway.write(lambda tx: tx.uploads.list_contents(project, request.digests, gateway.clock.now()))
    return MissingContentsResponse(missing=_list_missing(request.digests, rows))


@router.post("/chunks", summary="Upload parts of files")
async def upload_chunks(
    request: UploadChunksRequest, project: ProjectDep, gateway: GatewayDep
) -> MissingContentsResponse:
    """Upload the next chunk of each of some files. A chunk with any other `start` is ignored.

    The request with the last chunk of a file returns once the file has been verified. A file is discarded if it does
    not match its digest, or contains an API token.
    """
    chunks = {chunk.digest: chunk for chunk in request.chunks}
    quota_bytes = gateway.get_upload_quota()
    whole = {digest: chunk for digest, chunk in chunks.items() if len(chunk.content) == chunk.size_bytes}
    rejected = {digest: found for digest, chunk in whole.items() if (found := _Verifier(chunk.content).check(digest))}

    def store(tx: Transaction) -> dict[str, UploadRow]:
        rows = tx.uploads.list_contents(project, chunks)
        now = gateway.clock.now()
        accepted = [chunk for chunk in chunks.values() if chunk.digest not in rejected]
        for chunk in accepted:  # An earlier request may have claimed a wrong size.
            if (row := rows.get(chunk.digest)) and not row.is_verified and row.size_bytes != chunk.size_bytes:
                tx.uploads.delete(rows.pop(chunk.digest))
        if new_bytes := sum(chunk.size_bytes for chunk in accepted if chunk.digest not in rows):
            _check_quota(project, tx.uploads.get_used_bytes(project), new_bytes, quota_bytes)
        for chunk in accepted:
            if chunk.digest not in rows:
                tx.uploads.start(UploadRow(project, chunk.digest, new_token(gateway.rng), chunk.size_bytes, now))
            tx.uploads.append(project, chunk.digest, chunk.start, chunk.content, is_verified=chunk.digest in whole)
        return tx.uploads.list_contents(project, chunks)

    rows = await gateway.write(store)
    if received := [row for row in rows.values() if row.received_bytes == row.size_bytes and not row.is_verified]:
        rejected |= {row.digest: problem for row in received if (problem := await _verify(gateway, row))}
        rows = await gateway.read(lambda tx: tx.uploads.list_contents(project, chunks))
    return MissingContentsResponse(missing=_list_missing(chunks, rows), rejected=rejected)


@router.put("/manifests/{digest}", summary="Complete an upload")
async def register_manifest(digest: ManifestParam, project: ProjectDep, gateway: GatewayDep) -> None:
    """Check an uploaded manifest, so that the project's workflows can have its digest as their `code`.

    The manifest is a JSON array with `[path, "file", mode, mtime_ns, size_bytes, digest]` for each file, and
    `[path, "directory", mode, mtime_ns]` for each directory that has been uploaded completely.
    """
    async with gateway.manifest_check_lock:
        row, manifest = await read_manifest(gateway, project, digest)
        files = [entry for entry in manifest if entry.kind == "file"]

        def register(tx: Transaction) -> None:
            rows = tx.uploads.list_contents(project, {digest, *(file.digest for file in files)}, gateway.clock.now())
            for file in (file for file in files if not is_selected(file.path, VARIABLES_DIR)):
                found = rows.get(file.digest)
                if found is None or not found.is_verified or found.size_bytes != file.size_bytes:
                    raise InvalidRequestError(
                        f"the manifest lists {file.path[:200]!r}, but the project {project} has no content with its "
                        "digest and size; upload that first"
                    )
            tx.uploads.mark(row, is_manifest=True)

        await gateway.write(register)


@router.get("/manifests/{digest}", summary="List the files of an upload")
async def get_manifest(digest: ManifestParam, project: ProjectDep, gateway: GatewayDep) -> list[list[Any]]:
    """Return the entries of an uploaded manifest."""
    async with gateway.manifest_check_lock:
        return [[*entry[:6]] for entry in (await read_manifest(gateway, project, digest))[1]]


async def attach_param_files(
    gateway: GatewayContext, files: Mapping[str, ParamFile], project: str, text: str, params: dict[str, Json]
) -> tuple[str, dict[str, Json]]:
    """Return a definition whose upload also has some files, as JSON, and a run's parameters with their paths."""
    definition = await asyncio.to_thread(json.loads, text)
    code = definition.get("code") or {}
    mtime_ns = int(gateway.clock.now().timestamp()) * 10**9
    params = params | {name: f"{PARAM_FILES_DIR}/{file.digest[:16]}/{file.name}" for name, file in files.items()}
    entries = [Entry(params[name], "file", 0o644, mtime_ns, one.size_bytes, one.digest) for name, one in files.items()]
    async with gateway.manifest_check_lock:
        for entry in (await read_manifest(gateway, project, code["digest"]))[1] if code else ():
            # The definition of an earlier run also has the files of that run's parameters.
            if not entry.path.startswith(f"{PARAM_FILES_DIR}/") or entry.path in params.values():
                entries.append(entry)  # noqa: PERF401
    data = await asyncio.to_thread(Manifest(entries).to_bytes)
    digest = hashlib.sha256(data).hexdigest()
    for start in range(0, len(data), CHUNK_BYTES):
        content = data[start : start + CHUNK_BYTES]
        chunk = ContentChunk.model_construct(digest=digest, size_bytes=len(data), start=start, content=content)
        await upload_chunks(UploadChunksRequest(chunks=[chunk]), project, gateway)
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
        _, manifest = await read_manifest(gateway, project, old["code"]["digest"])
    files = {
        name: ParamFile.model_construct(name=path.rpartition("/")[2], digest=entry.digest, size_bytes=entry.size_bytes)
        for name, path in params.items()
        if (entry := manifest.entries.get(str(path))) and entry.digest and entry.path.startswith(f"{PARAM_FILES_DIR}/")
    }
    return json.loads((await attach_param_files(gateway, files, project, dump_json(new), params))[0]) if files else None


class DownloadRequest(RequestModel):
    """A worker's request for uploaded contents."""

    content: list[DigestText] = Field(min_length=1, max_length=MAX_DOWNLOADED_DIGESTS, description="Their digests.")
    start: int = Field(default=0, ge=0, le=2**50, description="How much of the first one has been downloaded.")
    until_s: int = Field(ge=0, le=2**53)
    signature: Token


@public_router.get("/manifests/{digest}/chunks", summary="Download uploaded files", openapi_extra={"security": []})
async def download_chunks(
    digest: ManifestParam, request: Annotated[DownloadRequest, Query()], gateway: GatewayDep
) -> DownloadedChunksResponse:
    """Download the first few chunks of some contents of the manifest's project.

    Workers call this route with the signed URL from their dispatch message, which replaces the bearer token.
    """
    if (manifest := await _find_signed_manifest(gateway, digest, request.until_s, request.signature)) is None:
        raise NotFoundError("this URL is invalid or has expired; each dispatch message contains a new one")
    chunks = list[ContentChunk]()
    missing = list[str]()
    damaged = list[UploadRow]()

    def read(tx: Transaction) -> None:
        rows = tx.uploads.list_contents(manifest.project, request.content)
        size_bytes = 0
        del chunks[:], missing[:]  # The transaction may be repeated.
        for index, key in enumerate(request.content):
            row = rows.get(key)
            start = 0 if index else request.start
            while size_bytes < _MAX_RESPONSE_BYTES:
                if row is None or not row.is_verified or (content := tx.uploads.get_chunk(row, start)) is None:
                    missing.append(key)
                    damaged.extend([row] if row and row.is_verified and tx.uploads.is_chunk_start(row, start) else [])
                    break
                chunks.append(
                    ContentChunk.model_construct(digest=key, size_bytes=row.size_bytes, start=start, content=content)
                )
                start = start + len(content)
                size_bytes = size_bytes + len(content)
                if start == row.size_bytes:
                    break

    await gateway.read(read)
    if damaged:  # The next upload replaces them.
        await gateway.write(lambda tx: [*map(tx.uploads.delete, damaged)])
    return DownloadedChunksResponse.model_construct(chunks=chunks, missing=missing)


class RunValueRequest(RequestModel):
    """A worker's request for a parameter of a run."""

    run: RunIdText
    parameter: str = Field(max_length=1_000)
    until_s: int = Field(ge=0, le=2**53)
    signature: Token


@public_router.get(
    "/manifests/{digest}/run-values", summary="Download an argument of a function", openapi_extra={"security": []}
)
async def download_run_value(
    digest: ManifestParam, request: Annotated[RunValueRequest, Query()], gateway: GatewayDep
) -> JsonTextPage:
    """Download a parameter that a function of this upload needs, and that is too large for a message.

    Workers call this route with the signed URL from their dispatch message, which replaces the bearer token.
    """
    if await _find_signed_manifest(gateway, digest, request.until_s, request.signature, request.run) is None:
        raise NotFoundError("this URL is invalid or has expired; each dispatch message contains a new one")

    def read(tx: Transaction) -> JsonTextPage:
        run = find_run(tx, request.run)
        definition = WorkflowDefinition.load_stored(tx.runs.get_definition(run.digest) or "{}")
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


def _list_missing(digests: Iterable[str], rows: Mapping[str, UploadRow]) -> dict[str, int]:
    found = {digest: rows.get(digest) for digest in digests}
    return {digest: row.received_bytes if row else 0 for digest, row in found.items() if not (row and row.is_verified)}


def _check_quota(project: str, used_bytes: int, new_bytes: int, quota_bytes: int) -> None:
    if used_bytes + new_bytes > quota_bytes:
        raise ConflictError(
            f"another {format_size(new_bytes)} would exceed the quota for uploads of the project {project}, which uses "
            f"{format_size(used_bytes)} of {format_size(quota_bytes)}; put large data where the workers can read it, "
            "or ask an administrator to raise WARRENER_UPLOAD_QUOTA"
        )


class _Verifier:
    """Checks a content that arrives in chunks."""

    def __init__(self, first: bytes = b"") -> None:
        self._digest = hashlib.sha256()
        self._tokens = TokenScanner()
        self.update(first)

    def update(self, chunk: bytes) -> None:
        self._digest.update(chunk)
        self._tokens.update(chunk)

    def check(self, digest: str) -> str:
        """Return why the content cannot be stored under a digest, or else nothing."""
        if self._digest.hexdigest() != digest:
            return "does not match its digest"
        return "contains a Warrener token" if self._tokens.has_token else ""


async def _verify(gateway: GatewayContext, row: UploadRow) -> str:
    """Accept a completely received content, or discard it and return why."""
    verifier = _Verifier()
    start = 0
    while chunk := await gateway.read(partial(_get_chunk, row, start)):
        await asyncio.to_thread(verifier.update, chunk)
        start += len(chunk)
    problem = verifier.check(row.digest)
    await gateway.write(lambda tx: tx.uploads.delete(row) if problem else tx.uploads.mark(row))
    return problem


def _get_chunk(row: UploadRow, start: int, tx: Transaction) -> bytes | None:
    return tx.uploads.get_chunk(row, start)


async def read_manifest(gateway: GatewayContext, project: str, digest: str) -> tuple[UploadRow, Manifest]:
    """Return an uploaded manifest. Raise `NotFoundError` if the project does not have it."""
    row = (await gateway.read(lambda tx: tx.uploads.list_contents(project, [digest]))).get(digest)
    if row is not None and row.size_bytes > MAX_MANIFEST_BYTES:
        raise InvalidRequestError(f"the manifest is larger than {MAX_MANIFEST_BYTES >> 20} MiB; upload fewer files")
    if row is None or not row.is_verified or (data := await gateway.read(lambda tx: tx.uploads.read(row))) is None:
        raise NotFoundError(f"the manifest {digest[:12]} has not been uploaded to the project {project}")
    try:
        return row, await asyncio.to_thread(_parse_manifest, data)
    except InvalidManifestError as error:
        raise InvalidRequestError(str(error)) from None


def _parse_manifest(data: bytes) -> Manifest:
    manifest = Manifest.from_bytes(data).validate()
    for entry in manifest:
        if entry.kind not in ("file", "directory") or entry != Entry(*entry[:6]):
            raise InvalidManifestError(
                f"the manifest lists {entry.path[:200]!r}, which is not a plain file or directory"
            )
    return manifest
