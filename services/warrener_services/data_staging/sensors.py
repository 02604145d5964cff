"""Sensor checks for files and URLs, which have the same access restrictions as staging.

A check distinguishes "not there yet", which is a result, from "cannot check right now", which is an error.
"""

from __future__ import annotations

from http import HTTPStatus

from warrener.core.validation import has_scheme
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.transfers.base import DirectoryTransfer
from warrener.transfers.directories import get_base_dir
from warrener.transfers.http import RestrictedHttpClient
from warrener_services.data_staging.transfers.registry import TransferRegistry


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
    """Check whether a file or directory exists. A location without a scheme is a path below the staging roots.

    If the sensor names a done marker, that file must also exist, inside the directory or next to the file.
    """
    location = (check.location if has_scheme(check.location) else f"file:{check.location}").rstrip("/")
    transfer = transfers.get_for_url(location)
    if (status := await transfer.stat(location)) is None:
        return SensorResult(state="absent")
    directory = f"{location}/" if status.is_directory else get_base_dir(location)
    if check.done_marker and await transfer.stat(directory + check.done_marker) is None:
        return SensorResult(state="absent", message=f"the done marker {check.done_marker} is missing")
    size_bytes = status.size_bytes
    if status.is_directory and isinstance(transfer, DirectoryTransfer):
        size_bytes = sum(file.size_bytes for file in (await transfer.build_manifest(directory)).files)
    return SensorResult(
        state="present",
        fingerprint=f"{size_bytes} {status.version}",
        output={"url": location, "size_bytes": size_bytes},
    )
