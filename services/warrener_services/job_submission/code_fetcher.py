"""The code of jobs: fetched from a gateway, checked by its digest, and unpacked once into the folder of a run.

Jobs may have left anything in that folder, and in the site's copies of packs. So no link is followed, and a copy is
checked at each use.
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import json
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from warrener.core.backoff import Pauses
from warrener.core.errors import Cause, Refused, TaskFailed, in_short, plain_words
from warrener.fs.cache import make_room
from warrener.fs.code_package import MOST_BYTES, NOTE, files_in
from warrener.fs.job_files import parent
from warrener.fs.safe_io import append_regular, entered, read_regular, replace_regular, sync_disk
from warrener.fs.threads import held, in_thread
from warrener.messages.dispatches import PackAddress
from warrener.scheduling.alerts import redacted
from warrener_services.job_submission.progress import Tell

if TYPE_CHECKING:
    import httpx

_CACHE_BYTES = 16 * MOST_BYTES
_PATIENCE_S = 300.0
_AT_ONCE = 2
"""So many packs are in memory at a time."""


class JobCode:
    """The packs of one worker. `gateway`: its URL; `patience_s`: how long a job waits for a gateway that is away."""

    def __init__(self, cache: Path, gateway: str, patience_s: float = _PATIENCE_S) -> None:
        self._cache, self._gateway, self._patience_s = cache, gateway, patience_s
        self._room = asyncio.Semaphore(_AT_ONCE)
        self._turns = WeakValueDictionary[str, asyncio.Lock]()

    async def bring(self, digest: str, address: PackAddress | None, tell: Tell, folder: Path) -> Sequence[str]:
        """Let the files of a pack be in a folder, and return their names; raises TaskFailed."""
        until_s, pauses = monotonic() + self._patience_s, Pauses(longest_s=10.0)
        while True:
            try:
                return await self._bring(digest, address, folder)
            except ConnectionError as error:
                says = f"no gateway answers at {redacted(self._gateway)} ({error}); see WARRENER_GATEWAY of its worker"
                if monotonic() >= until_s:
                    raise TaskFailed(Cause.STAGE, f"its code cannot be fetched: {says}") from error
                tell(f"waits for its code: {says}")
                await pauses.rest()
                tell("")
            except (OSError, Refused) as error:
                raise TaskFailed(Cause.STAGE, f"its code {digest[:12]} cannot be brought: {error}") from error

    async def _bring(self, digest: str, address: PackAddress | None, folder: Path) -> Sequence[str]:
        there, names = await in_thread(_noted, folder)
        if there == digest:
            return names
        async with self._turns.setdefault(digest, asyncio.Lock()), _alone_in(folder) as note, self._room:
            there, names = await in_thread(_noted, folder)
            if there == digest:
                return names
            if (content := await in_thread(self._kept, digest)) is None:
                content = await self._fetch(digest, address)
                await in_thread(self._keep, digest, content)
            return await in_thread(_unpack, digest, content, folder, note, names)

    def _kept(self, digest: str) -> bytes | None:
        with suppress(OSError):
            content = read_regular(self._cache / digest, MOST_BYTES)
            if hashlib.sha256(content).hexdigest() == digest:
                return content
        return None

    def _keep(self, digest: str, content: bytes) -> None:
        if hashlib.sha256(content).hexdigest() != digest:
            raise Refused(f"{redacted(self._gateway)} has sent other bytes than its digest says")
        with suppress(OSError):  # the next run fetches it again
            self._cache.mkdir(mode=0o700, parents=True, exist_ok=True)
            make_room(self._cache, len(content), _CACHE_BYTES)
            with entered(self._cache) as cache:
                replace_regular(cache, digest, content)

    async def _fetch(self, digest: str, address: PackAddress | None) -> bytes:
        import httpx

        if address is None:
            raise Refused("the gateway does not have it; send it by `warrener rerun RUN --with FILE --folder FOLDER`")
        socket = self._gateway.removeprefix("unix:") if self._gateway.startswith("unix:") else None
        base = "http://warrener" if socket else self._gateway.rstrip("/")
        transport = httpx.AsyncHTTPTransport(uds=socket, verify=base.startswith("https:"))
        proof, content = address.model_dump(exclude={"pieces"}), bytearray()
        try:
            async with httpx.AsyncClient(transport=transport, params=proof, timeout=30, trust_env=False) as http:
                for n in range(address.pieces):
                    await _add_piece(http, f"{base}/packs/{digest}/pieces/{n}", content)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise ConnectionError(plain_words(in_short(error))) from None
        return bytes(content)


async def _add_piece(http: httpx.AsyncClient, url: str, content: bytearray) -> None:
    """Fetch one piece, by a connection of its own: a busy gateway closes those that stay without a token."""
    async with http.stream("GET", url, headers={"Connection": "close", "Accept-Encoding": "identity"}) as answer:
        if answer.is_server_error or answer.status_code == HTTPStatus.TOO_MANY_REQUESTS:
            raise ConnectionError("it is busy, or without its database")
        if not answer.is_success:
            raise Refused(f"the gateway answers {answer.status_code}; see WARRENER_GATEWAY of its worker, and retry")
        async for part in answer.aiter_raw():
            content += part
            if len(content) > MOST_BYTES:
                raise Refused("the gateway has sent more bytes than a pack has")


@asynccontextmanager
async def _alone_in(folder: Path) -> AsyncIterator[int]:
    """Lend the descriptor of a folder's note, while other workers of the site wait."""
    until_s, pauses = monotonic() + _PATIENCE_S, Pauses(first_s=0.05)
    async with held(partial(_open_note, folder), os.close) as note:
        while True:
            with suppress(BlockingIOError):
                await in_thread(fcntl.flock, note, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if monotonic() > until_s:
                raise Refused(f"another process keeps {folder / NOTE} locked")
            await pauses.rest()
        yield note


def _open_note(folder: Path) -> int:
    with parent(folder, NOTE, create=True) as above:
        return append_regular(NOTE, folder=above)


def _noted(folder: Path) -> tuple[str, list[str]]:
    """Return the digest and the files of the pack that was unpacked in a folder."""
    try:
        digest, *names = map(str, json.loads(read_regular(folder / NOTE, MOST_BYTES // 8)))
    except (OSError, ValueError, TypeError, RecursionError):
        return "", []
    return digest, names


def _unpack(digest: str, content: bytes, folder: Path, note: int, earlier: Sequence[str]) -> list[str]:
    """Write the files of a pack in place of those of an earlier one. The note comes last, so a crash does no harm."""
    files = files_in(content)
    names = [file.name for file in files]
    os.ftruncate(note, 0)
    for name in {*earlier}.difference(names):
        with suppress(OSError), parent(folder, name) as above:
            os.unlink(Path(name).name, dir_fd=above)
    for file in files:
        with parent(folder, file.name, create=True) as above:
            replace_regular(above, Path(file.name).name, bytes(file.content), mode=file.mode)
    sync_disk(note)
    os.write(note, json.dumps([digest, *names]).encode())
    return names
