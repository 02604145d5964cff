"""Sensor checks for files and URLs, which have the same access restrictions as staging.

A check distinguishes "not there yet", which is a result, from "cannot check right now", which is an error.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Mapping
from http import HTTPStatus

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.validation import has_scheme
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.transfers.base import Transfer
from warrener.transfers.http import RestrictedHttpClient
from warrener.transfers.local import FileTransfer
from warrener.transfers.paths import open_parent_dir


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


async def check_file_sensor(transfers: Mapping[str, Transfer], check: SensorCheck) -> SensorResult:
    """Check whether a file or directory exists below the staging roots.

    If the sensor names a done marker, that file must also exist, inside the directory or next to the file.
    """
    files, location = (
        transfers.get("file"),
        (check.location if has_scheme(check.location) else f"file:{check.location}").rstrip("/"),
    )
    if not isinstance(files, FileTransfer) or not location.startswith("file:"):
        raise TaskFailedError(
            FailureCause.REJECTED, "a file sensor needs a path or a file: URL; use an http: sensor for web URLs"
        )
    if (found := await asyncio.to_thread(_stat, files, location)) is None:
        return SensorResult(state="absent")
    is_dir = stat.S_ISDIR(found.st_mode)
    directory = f"{location}/" if is_dir else location[: max(location.rfind("/") + 1, len("file:"))]
    if check.done_marker and await asyncio.to_thread(_stat, files, directory + check.done_marker) is None:
        return SensorResult(state="absent", message=f"the done marker {check.done_marker} is missing")
    size_bytes = (
        sum(entry.size_bytes for entry in (await files.build_manifest(directory)).files) if is_dir else found.st_size
    )
    return SensorResult(
        state="present",
        fingerprint=f"{size_bytes} {found.st_mtime_ns}",
        output={"url": location, "size_bytes": size_bytes},
    )


def _stat(files: FileTransfer, location: str) -> os.stat_result | None:
    file = files.resolve(location)
    try:
        with open_parent_dir(file) as directory:
            return os.stat(file.names[-1], dir_fd=directory, follow_symlinks=False)
    except (FileNotFoundError, NotADirectoryError):
        return None
