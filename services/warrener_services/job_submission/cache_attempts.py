"""The errands of the cache: digest the inputs of a job, or fetch the outputs that another run has made.

A cached job leaves the digest of its outputs in its run's folder. A copy with another digest is a miss: a later task
may have changed them. Each attempt has its own digest file, because a rerun may write other outputs under another key.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePosixPath

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.fs.job_files import Stamp, copied, described, inputs, matching, parent
from warrener.fs.safe_io import entered, read_regular, replace_regular
from warrener.fs.site import Site
from warrener.fs.threads import in_thread
from warrener.fs.work_directory import OwnFolder
from warrener.messages.dispatches import Order
from warrener.targets.base import JobFile


class Errands:
    """The errands at one site. A guest sees no folder of a run, so its work is never found in the cache."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._digests: dict[Stamp, str] = {}

    async def run(self, order: Order) -> Json:
        """Run the errand of an order; raises TaskFailed."""
        errand = order.body["errand"]
        if order.run_site is not None and "digest" in errand:
            return secrets.token_hex(16)
        if order.run_site is not None:
            raise TaskFailed(Cause.ERROR, "its run has its folder at another site")
        if "digest" in errand:
            # The digest has to describe the inputs that the job will find, so earlier outputs are rolled back first.
            await in_thread(OwnFolder(self._site.work, order.ref).begin, self._folder(order), order.iteration)
            return await in_thread(lambda: self._digest(self._folder(order), errand["digest"], fast=errand["fast"]))
        try:
            await self._fetch(order, errand)
        except (OSError, TaskFailed) as error:
            raise TaskFailed(Cause.ERROR, f"the outputs of run {errand['run']} are gone, or changed") from error
        return None

    async def mark(self, order: Order, outputs: Sequence[str]) -> None:
        """Leave the digest of a job's outputs, once they are in its run's folder; without it, they are never a hit."""

        def write(folder: Path) -> None:
            with suppress(OSError, TaskFailed), entered(folder) as there:
                replace_regular(
                    there, _mark_of(folder, order.n, order.attempt).name, self._digest(folder, outputs).encode()
                )

        await in_thread(write, self._folder(order))

    async def _fetch(self, order: Order, errand: Json) -> None:
        own, names = OwnFolder(self._site.work, order.ref), errand["fetch"]
        theirs = self._site.run_folder(errand["run"], order.project)
        expected = await in_thread(read_regular, _mark_of(theirs, errand["n"], errand["attempt"]), 100)
        await in_thread(own.begin, self._folder(order), order.iteration)
        pieces = copied(theirs, await in_thread(inputs, theirs, names), own.files)
        while not await in_thread(lambda: next(pieces, True)):
            pass
        if (await in_thread(self._digest, own.files, names)).encode() != expected:
            raise OSError("its digest differs")
        run = self._folder(order)
        # The message does not name the job's inputs. Any file that is replaced could be one.
        replaced = await in_thread(lambda: [name for name in names if matching(run, name)])
        await in_thread(partial(own.move_outputs, names, run, inputs=replaced, iteration=order.iteration))

    def _folder(self, order: Order) -> Path:
        return self._site.run_folder(order.run, order.project)

    def _digest(self, folder: Path, names: Sequence[str], *, fast: bool = False) -> str:
        digest = hashlib.sha256()
        for file in inputs(folder, names):
            content = (
                _stamp(folder, file) if fast and file.kind == "file" else described(folder, file, self._digests).sha256
            )
            digest.update(ascii((file.name, file.kind, file.link, content)).encode())
        return digest.hexdigest()


def _mark_of(run: Path, n: int, attempt: int) -> Path:
    return run / f".cached-{n}-{attempt}"


def _stamp(folder: Path, file: JobFile) -> str:
    with parent(folder, file.name) as above:
        found = os.stat(PurePosixPath(file.name).name, dir_fd=above, follow_symlinks=False)
    return f"{found.st_size} {found.st_mtime_ns}"
