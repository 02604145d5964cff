"""Checks whether the file or URL that a sensor waits for is there.

A check distinguishes "not there yet", which is a result, from "cannot check right now", which is an error.
"""

from __future__ import annotations

import hashlib
import json
from http import HTTPStatus
from urllib.parse import urlsplit

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.patterns import skips
from warrener.files.transfers.base import DirectoryCapableTransfer, Transfer
from warrener.files.transfers.directory_listing import NoMatchError, get_base_dir, join_location
from warrener.files.transfers.http import RestrictedHttpClient
from warrener.files.transfers.registry import TransferRegistry
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import has_scheme
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener_services.data_staging.transfers.file import get_transfer


async def check_url_sensor(http: RestrictedHttpClient, url: str) -> SensorResult:
    """Check whether a URL responds with status 200. The body is not read."""
    response = await http.request("GET", url)
    if response.status != HTTPStatus.OK:
        return SensorResult(state="absent", message=f"HTTP {response.status}")
    headers = {
        name.replace("-", "_"): response.headers.get(name, "")[:200]
        for name in ("content-length", "etag", "last-modified")
    }
    return SensorResult(state="present", fingerprint=" ".join(headers.values()), output={"url": url, **headers})


async def check_file_sensor(transfers: TransferRegistry, check: SensorCheck) -> SensorResult:
    """Check whether the file or directory that a task is waiting for exists.

    A location without a URL scheme is a local path. A relative one is relative to the workflow's directory.

    If the sensor names a done marker, that file must also exist, inside the directory or next to the file.
    """
    location = (check.location if has_scheme(check.location) else f"file:{check.location}").rstrip("/")
    transfer = get_transfer(transfers, location, check)
    if "*" in location:
        return await _check_pattern(transfer, location + "/" * check.location.endswith("/"), check)
    if (status := await transfer.stat(location)) is None:
        return SensorResult(state="absent")
    directory = f"{location}/" if status.is_directory else get_base_dir(location)
    if check.done_marker and await transfer.stat(directory + check.done_marker) is None:
        return SensorResult(state="absent", message=f"the done marker {check.done_marker} is missing")
    size_bytes = status.size_bytes
    if status.is_directory and isinstance(transfer, DirectoryCapableTransfer):
        size_bytes = sum(file.size_bytes for file in (await transfer.build_manifest(directory)).files)
    return SensorResult(
        state="present",
        fingerprint=f"{size_bytes} {status.version}",
        output={"url": location, "size_bytes": size_bytes},
    )


async def _check_pattern(transfer: Transfer, pattern: str, check: SensorCheck) -> SensorResult:
    """Check whether any file matches a pattern. The fingerprint covers the names, sizes and times of all matches."""
    if not isinstance(transfer, DirectoryCapableTransfer):
        raise TaskFailedError(FailureCause.REJECTED, f"{pattern.partition(':')[0]}: cannot list files; name one file")
    directory = get_base_dir(pattern)
    if urlsplit(directory).path.strip("./~") and await transfer.stat(directory.rstrip("/")) is None:
        return SensorResult(state="absent")
    # The marker is checked first, so that the listing has every file that was written before it.
    if check.done_marker and await transfer.stat(directory + check.done_marker) is None:
        return SensorResult(state="absent", message=f"the done marker {check.done_marker} is missing")
    try:
        files = [file for file in (await transfer.build_manifest(pattern)).files if file.path != check.done_marker]
    except NoMatchError:
        files = []
    relative = check.location.removeprefix("file:").removeprefix(f"{check.directory}/")
    files = [file for file in files if not skips(relative, get_base_dir(relative) + file.path, check.results_dir)]
    if not files:
        return SensorResult(state="absent")
    output: dict[str, Json] = {
        "url": pattern,
        "size_bytes": sum(file.size_bytes for file in files),
        "count": len(files),
    }
    paths = [join_location(get_base_dir(check.location), file.path) for file in files]
    if len(json.dumps(paths)) <= MAX_OUTPUT_BYTES // 2:  # A task must fail rather than work on a part of the list.
        output["files"] = paths
    return SensorResult(state="present", fingerprint=hashlib.sha256(repr(files).encode()).hexdigest(), output=output)
