"""Finds the files that the user of an application has given to a run, so that a corrected run can keep them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from cachetools import LRUCache

from warrener.api.workflows import ParamFile
from warrener.core.errors import NotFoundError
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.json_utils import parse_json_object
from warrener.workflows.spec.task_kinds import LAUNCH_FIELD
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.state.contents import explain_store_errors

_PREFIX = f"{LAUNCH_FILES_DIR}/"


class RunUpload(NamedTuple):
    """The digest of the manifest of a run's upload, and the names of the run's attachments."""

    manifest: str
    attachments: tuple[str, ...]


class GivenFiles(NamedTuple):
    """The files of a run that are still stored, by parameter and by the name of the attachment."""

    params: Mapping[str, ParamFile]
    attachments: Mapping[str, ParamFile]


_uploads: LRUCache[str, RunUpload] = LRUCache(1_000)
"""The upload of each definition, by its digest. An open list of runs is rendered again and again."""


async def load_upload(gateway: GatewayContext, run: RunRow) -> RunUpload:
    """Return what the definition of an application's run says about its upload."""

    def read(tx: Transaction) -> RunUpload:
        fields = parse_json_object(tx.runs.get_definition(run.digest) or "{}")
        attachments = fields.get(LAUNCH_FIELD, {}).get("attachments", ())
        return RunUpload((fields.get("code") or {}).get("digest", ""), tuple(attachments))

    if (upload := _uploads.get(run.digest)) is None:
        upload = _uploads[run.digest] = await gateway.read(read)
    return upload


def list_uploaded_params(run: RunRow) -> dict[str, str]:
    """Return the name of the file for each parameter of a run that has an upload."""
    return {
        name: value.removeprefix(_PREFIX)
        for name, value in parse_json_object(run.params).items()
        if isinstance(value, str) and value.startswith(_PREFIX)
    }


async def load_given_files(gateway: GatewayContext, run: RunRow) -> GivenFiles:
    """Return the user's files of a run. The files of the deployment are never among them."""
    upload = await load_upload(gateway, run)
    entries = []
    with suppress(NotFoundError):  # A cleanup has deleted the manifest.
        async with gateway.manifest_check_lock:
            manifest = await gateway.contents.read_manifest(run.project, upload.manifest)
        entries = [entry for entry in manifest if entry.kind == "file" and entry.path.startswith(_PREFIX)]
    with explain_store_errors():
        stored = await gateway.contents.find_sizes(run.project, {entry.digest for entry in entries})
    files = {
        name: ParamFile.model_construct(name=name, digest=entry.digest, size_bytes=entry.size_bytes)
        for entry in entries
        if entry.digest in stored and (name := entry.path.removeprefix(_PREFIX))
    }
    return GivenFiles(
        {param: files[name] for param, name in list_uploaded_params(run).items() if name in files},
        {name: files[name] for name in upload.attachments if name in files},
    )
