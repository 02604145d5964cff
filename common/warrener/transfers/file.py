"""`file:` transfers: between a run's folder and the folders that the settings open to staging.

    file:relative/path      below the first of WARRENER_STAGE_ROOTS
    file:/absolute/path     below any; for reading also below the site's environments and the run's folder
    file:///absolute/path   the same

A root with `ro:` before it is only read. Percent signs are decoded (`%20` is a space); `?` and `#` are ordinary
characters.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote

from warrener.closing import Closing
from warrener.errors import Cause, TaskFailed
from warrener.files.site import Site
from warrener.transfer import Along, Transferred, unseen
from warrener.transfers.arrival import receive
from warrener.transfers.local import LocalFiles, opened
from warrener.transfers.paths import Beneath, below, within
from warrener.transfers.roots import Roots


class FileTransfer(LocalFiles, Closing):
    """Copies between file systems that this worker can reach."""

    schemes: tuple[str, ...] = ("file",)

    def __init__(self, site: Site, roots: Roots) -> None:
        self._runs = site.root / "runs"
        self._environments = site.environments
        self._roots = roots

    async def fetch(self, source: str, destination: Path, *, sha256: str | None, along: Along = unseen) -> Transferred:
        to = in_run(self._runs, destination)
        async with opened(self._source(source, self._runs / to.names[0]), source, to) as file:
            return await receive(along(replace(file, sha256=sha256)), to)

    async def close(self) -> None:
        """Close nothing: each connection ends with its file."""

    async def deliver(self, source: Path, destination: str, *, along: Along = unseen) -> Transferred:
        to = self.find(destination, writing=True)
        async with opened(in_run(self._runs, source), str(source), to) as file:
            return await receive(along(file), to)

    def find(self, place: str, *, writing: bool = False) -> Beneath:
        if writing:
            return self._roots.check(_find(place, self._roots.writable, "write"))
        return self._source(place)

    def _source(self, url: str, *run: Path) -> Beneath:
        """Find a source: files of the roots, of the site's environments, and of the run itself."""
        path = _path_of(url)
        own = within((self._environments, *run), path) if path.startswith("/") else None
        return own or self._roots.check(_find(url, self._roots.readable, "read"))


def _find(url: str, roots: Sequence[Path], what: str) -> Beneath:
    path = _path_of(url)
    found = within(roots, path) if path.startswith("/") else below(roots[0], path) if roots else None
    if found is not None:
        return found
    allowed = ", ".join(str(root) for root in roots) or "none"
    raise TaskFailed(
        Cause.REFUSED,
        f"{url} lies outside the folders that staging may {what} ({allowed}): add its folder to the worker's"
        " WARRENER_STAGE_ROOTS, or stage it by another way",
    )


def in_run(runs: Path, path: Path) -> Beneath:
    """Name a local file below a run's folder; raises TaskFailed(REFUSED) for any other."""
    file = below(runs, os.path.relpath(path, runs)) if ".." not in path.parts else None
    if file is None or len(file.names) < 2:  # noqa: PLR2004 - the run, and a file in it
        raise TaskFailed(Cause.REFUSED, f"{path} does not lie below the folder of a run in {runs}")
    return file


def _path_of(url: str) -> str:
    path = url.partition(":")[2]
    if path.startswith("//"):
        host, slash, rest = path[2:].partition("/")
        if host not in ("", "localhost"):
            raise TaskFailed(Cause.REFUSED, f"{url} names the host {host!r}: a file: URL has none; write file:/path")
        path = slash + rest
    return unquote(path)
