"""Identifies what a stage task, or the reader of a map's items, gets from local files and from buckets.

The task records this digest, as a job records that of its inputs. Linked runs ask for the current one.
Files on other hosts are not examined, because that could need a login or a download. A glob on a target is listed.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import unquote

from warrener.core.errors import TaskFailedError
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.patterns import match_source_paths
from warrener.files.transfers.base import ObjectStoreTransfer, is_object_url
from warrener.formats.json_utils import Json
from warrener.fs.threads import run_in_thread
from warrener.workflows.item_sources import list_glob_items, list_url_glob_items, read_source_file
from warrener.workflows.job_inputs import SourceReader
from warrener.workflows.planning.map_items import ItemSourceSpec
from warrener.workflows.spec.task_kinds import StageTaskSpec


def list_sources(body: Mapping[str, Json]) -> list[str]:
    """Return the glob, the files or the URLs that the digest for the spec of a stage task covers."""
    if source := body.get("source"):
        files = [name for n, name in enumerate(source.get("files", ())) if n not in source.get("produced", ())]
        return [source["pattern"]] if "pattern" in source else files
    urls = (item["from"] for item in body.get("items", ()))
    return [url for url in urls if url.startswith("file:") or (is_url(url) and is_object_url(url))]


async def hash_sources(
    body: Mapping[str, Json],
    reader: SourceReader,
    get_object_store: Callable[[str], ObjectStoreTransfer],
    list_remote: Callable[[ItemSourceSpec], Awaitable[dict[str, Json] | None]],
) -> str:
    """Return the digest for the spec of a stage task, or an empty string if the task has no such sources.

    `list_remote` is `list_remote_glob_items` for the caller's site.
    """
    versions: list[Json] = []
    for source in list_sources(body):
        versions.append(None)
        with suppress(TaskFailedError, OSError):  # The task itself reports this, unless upstream outputs match.
            if body.get("source"):
                glob = ItemSourceSpec.model_validate(body["source"])
                if glob.files:
                    versions.append(await run_in_thread(read_source_file, glob, source, reader.access))
                elif is_url(source):
                    versions += await list_url_glob_items(glob, get_object_store(source))
                elif remote := await list_remote(glob):
                    versions += remote
                else:
                    versions += await run_in_thread(list_glob_items, glob, None, reader.access)
            elif source.startswith("file:"):
                versions += await run_in_thread(partial(_list_local_files, source, body, reader))
            else:
                versions += ((file.path, file.version) for file in await get_object_store(source).list_files(source))
    return hashlib.sha256(json.dumps(versions).encode()).hexdigest()[:32] if versions else ""


def get_local_path(url: str) -> str:
    """Return the path or pattern of a `file:` URL. A relative one is relative to the workflow's directory."""
    path = unquote(url.removeprefix("file:").removeprefix("//localhost"))
    return normalize_path(f"/{path.lstrip('/')}" if path.startswith("/") else path)


def _list_local_files(url: str, body: Mapping[str, Json], reader: SourceReader) -> list[Json]:
    spec = StageTaskSpec.model_validate(body)
    path = get_local_path(url)
    is_absolute = path.startswith("/")
    base = Path("/") if is_absolute else reader.access.resolve_workflow_directory(spec.directory, spec.directory_inode)
    matches = sorted(match_source_paths(base, path))
    entries = (entry for match in matches for entry in reader.list_entries(match, base / match))
    return sorted((entry.path, reader.add_digest(entry).identity) for entry in entries)
