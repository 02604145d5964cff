"""Answers the requests of a site's other processes for the files on a job host. See `warrener.files.relay`."""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from warrener.core.errors import TaskFailedError, describe_error
from warrener.files.base import ProgressReporter, RemoteJobHost, wait_reporter
from warrener.files.manifest import Entry
from warrener.files.relay import Reply, list_requests, read_message, write_message
from warrener.files.workspace import open_store
from warrener.fs.project_roots import current_project
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.model.ids import is_project_name

_MIN_POLL_INTERVAL_S = 0.02
_MAX_POLL_INTERVAL_S = 1.0
_PROGRESS_INTERVAL_S = 1.0
_ABANDONED_AFTER_S = 86_400.0


class RelayServer:
    """Performs the operations on the store with the name `store`, which is on `host`."""

    def __init__(self, site: SiteLayout, store: str, host: RemoteJobHost) -> None:
        self._site = site
        self._store = store
        self._host = host
        self._replies_dir = site.remote_dir / store / "replies"

    async def run(self) -> None:
        """Answer requests until cancelled."""
        await run_in_thread(self._remove_abandoned_replies)
        delay_s = _MIN_POLL_INTERVAL_S
        async with asyncio.TaskGroup() as tasks:
            while True:
                for name, request in await run_in_thread(self._take_requests):
                    tasks.create_task(self._answer(self._replies_dir / name, request))
                    delay_s = _MIN_POLL_INTERVAL_S
                delay_s = min(1.1 * delay_s, _MAX_POLL_INTERVAL_S)
                await asyncio.sleep(delay_s)

    def _remove_abandoned_replies(self) -> None:
        with suppress(OSError):
            for path in self._replies_dir.iterdir():
                if time.time() - path.lstat().st_mtime > _ABANDONED_AFTER_S:
                    path.unlink()

    def _take_requests(self) -> list[tuple[str, Any]]:
        taken = []
        with suppress(OSError):  # Another worker was faster, or the sender has withdrawn the request.
            for path in list_requests(self._site, self._store):
                request = read_message(path)
                path.unlink()
                write_message(self._replies_dir / path.name, Reply(secrets.token_hex(8)))
                taken.append((path.name, request))
        return taken

    async def _answer(self, path: Path, request: Any) -> None:
        reply = Reply("")

        def update(**fields: Any) -> None:
            nonlocal reply
            reply = reply._replace(**fields)

        async def perform() -> None:
            wait_reporter.set(lambda reason: update(waiting=reason))
            try:
                update(result=await self._perform(request, lambda size: update(done_bytes=reply.done_bytes + size)))
            except TaskFailedError as error:
                update(error=str(error), cause=error.cause)
            except Exception as error:  # noqa: BLE001 - a malformed request must not stop the worker
                update(error=str(error) or describe_error(error))

        def send(is_final: bool) -> bool:  # noqa: FBT001 - it runs in a thread
            with suppress(OSError):  # The sender repeats a request that gets no reply.
                if path.exists():
                    write_message(path, reply._replace(version=secrets.token_hex(8), is_final=is_final))
                    return not is_final
            return False

        task = asyncio.create_task(perform())
        try:
            while await run_in_thread(send, bool((await asyncio.wait([task], timeout=_PROGRESS_INTERVAL_S))[0])):
                pass
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def _perform(self, request: Any, on_progress: ProgressReporter) -> Any:  # noqa: PLR0911 - one per method
        method, project, args = request
        if not is_project_name(project):
            raise OSError("the request has an invalid project")
        current_project.set(project)
        store = self._host.get_store(project)
        local = open_store(self._site, project)
        match method:
            case "find_missing":
                return [*await store.find_missing(args)]
            case "put":
                return await store.put({key: local.get_path(key) for key in args}, on_progress)
            case "get":
                return [*await store.get(args, local, on_progress)]
            case "list_contents":
                return [*await store.list_contents()]
            case "delete":
                return await store.delete(args)
            case "match_paths":
                return await self._host.match_paths(*args)
            case "locate":
                return await self._host.locate(project, args)
            case "add_host_files":
                return await self._host.add_host_files(project, [*map(Entry._make, args)])
        raise OSError("the request has an unknown method")
