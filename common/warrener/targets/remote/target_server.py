"""The program on the other host: it does what the worker asks of a target there, until the channel is cut.

Its jobs go on then: runners and batch systems need neither this program nor the worker.
"""

from __future__ import annotations

import asyncio
import os
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from warrener.targets.base import JobFile, Postponed, Started
from warrener.targets.batch.command_runner import Here
from warrener.targets.batch.registry import BATCH_SYSTEMS
from warrener.targets.batch.submitter import BatchPatience
from warrener.targets.batch.target import BatchTarget
from warrener.targets.failover import KeeperFolder
from warrener.targets.local import LocalTarget
from warrener.targets.output_reader import RecordReader
from warrener.targets.remote import codec
from warrener.targets.remote.file_cache import CACHE_BYTES, CachedFiles, fetch
from warrener.targets.remote.rpc_server import answer_by

_PAGE_CHARACTERS = 4 * 1024 * 1024


def main(said: dict[str, Any]) -> None:
    """Serve on the standard streams. `said` tells the folder, and the batch system if there is one."""
    root, patience = Path(said["root"]), BatchPatience(**said["patience"])
    keeper = KeeperFolder(root / "keepers" / said["worker"], said["orphan_after_s"])
    target: LocalTarget | BatchTarget
    if said["batch_system"]:
        system = BATCH_SYSTEMS[said["batch_system"]](said["options"])
        target = BatchTarget(root / "attempts", system, Here(said["env"]), patience, said["heeds_s"], keeper=keeper)
    else:
        target = LocalTarget(root / "attempts", keeper=keeper)
    files = CachedFiles(root / "inputs", said["worker"], said.get("cache_bytes", CACHE_BYTES))
    answer_by(_Served(target, keeper, files))


class _Served:
    """The questions that are answered, by their names."""

    def __init__(self, target: LocalTarget | BatchTarget, keeper: KeeperFolder, files: CachedFiles) -> None:
        self._target, self._keeper, self._files = target, keeper, files

    async def hear(self, host: str) -> Any:
        return await self._keeper.hear(host)

    async def take(self, token: int) -> bool:
        return await self._keeper.take(token)

    async def act_as(self, token: int) -> None:
        """Act for the worker that has taken this number by an earlier channel."""
        self._keeper.token = token

    async def tell(self, said: str) -> Any:
        return await self._keeper.tell(said)

    async def start(self, ref: list[Any], job: dict[str, Any], note: str) -> Any:
        work = codec.read_job(job)
        work = replace(work, env={**_surroundings(), **work.env})
        begun = await self._target.start(codec.read_ref(ref), work, note=note)
        return list(begun) if isinstance(begun, Postponed) else None

    async def look(self, jobs: list[Any], within_s: float) -> Any:
        asked = [Started(codec.read_ref(ref), "") for ref in jobs]
        seen = await self._target.look(asked, within_s)
        return [codec.written_state(seen[job.ref]) for job in asked]

    async def end(self, ref: list[Any], reason: Any) -> None:
        await self._target.end(Started(codec.read_ref(ref), ""), reason)

    async def found(self, after: str) -> Any:
        """Return some of them, behind the folder of this name: their notes may be long.

        A number would not do: other workers remove their folders meanwhile, and a job that is passed over runs twice.
        """
        some, size = [], 0
        behind = (job for job in await self._target.found() if job.ref.file_name > after)
        for job in sorted(behind, key=lambda job: job.ref.file_name):
            some.append((job.ref, job.note))
            size += len(job.note)
            if size > _PAGE_CHARACTERS:
                break
        return some

    async def forget(self, ref: list[Any]) -> None:
        await self._target.forget(Started(codec.read_ref(ref), ""))
        attempt = self._target.folder_of(codec.read_ref(ref))
        if not await self._keeper.is_fenced_now():
            await asyncio.to_thread(self._files.remove, attempt.parent.with_name("work") / attempt.name)

    async def read(self, ref: list[Any], place: list[Any] | None, most: int) -> Any:
        reader = self._reader(ref, place)
        pieces = await asyncio.to_thread(reader.read, most)
        return codec.written_pieces(list(pieces)), reader.place

    async def skip(self, ref: list[Any], place: list[Any] | None, all_but: int) -> Any:
        reader = self._reader(ref, place)
        await asyncio.to_thread(reader.skip, all_but)
        return reader.place

    async def output(self, ref: list[Any], most: int) -> Any:
        found = await asyncio.to_thread(self._reader(ref, None).output, most)
        return None if found is None else found.decode("latin-1")

    async def progress(self, ref: list[Any]) -> str:
        return await asyncio.to_thread(self._reader(ref, None).progress)

    async def fill(self, folder: str, files: list[Any]) -> Any:
        return await self._change(self._files.fill, folder, [JobFile(*file) for file in files])

    async def keep(self, folder: str, names: list[str]) -> Any:
        return await self._change(self._files.keep, folder, names)

    async def arrived(self, folder: str, sha256: str) -> Any:
        return await self._change(self._files.arrived, folder, sha256)

    async def write(self, folder: str, sha256: str, at: int, data: str) -> None:
        await self._change(self._files.write, folder, sha256, at, b64decode(data))

    async def finish(self, folder: str, sha256: str) -> Any:
        return await self._change(self._files.finish, folder, sha256)

    async def fetch(self, folder: str, name: str, at: int, most: int) -> str:
        return b64encode(await asyncio.to_thread(fetch, Path(folder), name, at, most)).decode()

    async def _change(self, change: Callable[..., Any], folder: str, *given: Any) -> Any:
        """Change files, unless another worker keeps the jobs by now."""
        await asyncio.to_thread(self._keeper.check)
        return await asyncio.to_thread(change, Path(folder), *given)

    def _reader(self, ref: list[Any], place: list[Any] | None) -> RecordReader:
        reader = RecordReader(self._target.folder_of(codec.read_ref(ref)))
        if place is not None:
            reader.place = place
        return reader


def _surroundings() -> dict[str, str]:
    """Return the variables of this host that a job sees."""
    found = {name: os.environ[name] for name in ("PATH", "HOME", "LANG", "TMPDIR") if name in os.environ}
    return {"PATH": os.defpath, "LANG": "C.UTF-8"} | found
