"""Sensors: a look at a file or a URL, with the rights of staging. "Not yet" and "cannot ask" are two answers."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Mapping
from http import HTTPStatus

from warrener.core.errors import Cause, TaskFailed
from warrener.messages.sensors import LookAt, Sighting
from warrener.transfers.base import Transfer
from warrener.transfers.http import GuardedHttp
from warrener.transfers.local import FileTransfer
from warrener.transfers.paths import open_folder
from warrener.workflow.spec.kinds import has_scheme


async def look_at_url(http: GuardedHttp, url: str) -> Sighting:
    """Look whether a URL answers with 200; its body is not read."""
    answer = await http.request("GET", url)
    if answer.status != HTTPStatus.OK:
        return Sighting(state="absent", says=f"HTTP {answer.status}")
    facts = {
        name.replace("-", "_"): answer.headers.get(name, "")[:200]
        for name in ("content-length", "etag", "last-modified")
    }
    return Sighting(state="there", mark=" ".join(facts.values()), output={"url": url, **facts})


async def look_at_file(transfers: Mapping[str, Transfer], look: LookAt) -> Sighting:
    """Look at a file or a folder below the roots of staging. A done-mark lies in the folder, or beside the file."""
    files, place = transfers.get("file"), (look.at if has_scheme(look.at) else f"file:{look.at}").rstrip("/")
    if not isinstance(files, FileTransfer) or not place.startswith("file:"):
        raise TaskFailed(Cause.REFUSED, "a sensor of files takes a path, or a file: URL; for the web there is http:")
    if (found := await asyncio.to_thread(_stat, files, place)) is None:
        return Sighting(state="absent")
    is_folder = stat.S_ISDIR(found.st_mode)
    folder = f"{place}/" if is_folder else place[: max(place.rfind("/") + 1, len("file:"))]
    if look.done and await asyncio.to_thread(_stat, files, folder + look.done) is None:
        return Sighting(state="absent", says=f"its done-mark {look.done} is missing")
    size_bytes = sum(one.size_bytes for one in (await files.manifest(folder)).files) if is_folder else found.st_size
    return Sighting(
        state="there", mark=f"{size_bytes} {found.st_mtime_ns}", output={"url": place, "size_bytes": size_bytes}
    )


def _stat(files: FileTransfer, place: str) -> os.stat_result | None:
    file = files.find(place)
    try:
        with open_folder(file) as folder:
            return os.stat(file.names[-1], dir_fd=folder, follow_symlinks=False)
    except (FileNotFoundError, NotADirectoryError):
        return None
