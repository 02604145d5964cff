"""Answers a gateway's requests about files. A job worker does that, or a gateway that can reach the stores."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import islice
from typing import NamedTuple

from cachetools import LRUCache

from warrener.core.errors import TaskFailedError
from warrener.files.base import MissingContentError, ignore_wait
from warrener.files.manifest import Entry, Manifest, compute_fast_digest
from warrener.files.patterns import iter_parents
from warrener.files.run_directory import set_run_directory_access, update_run_directory
from warrener.files.run_files import RunFiles, SiteFiles
from warrener.files.uploads import UploadStore
from warrener.fs.permissions import FilePermissions, use_permissions
from warrener.fs.safe_io import open_regular_fd
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import RunSite
from warrener.messages.file_requests import JobQuery
from warrener.messages.files import Layer
from warrener.messages.run_files import (
    LAYER_PAGE,
    LISTED_FILE_BYTES,
    MAX_LISTED_PATHS,
    PAGE_BYTES,
    PAGE_ENTRIES,
    AbsentFiles,
    AnswerQueries,
    DirectoryEntry,
    FetchFile,
    FindFile,
    ListedFile,
    ListFiles,
    RememberPages,
    RunFileRequest,
    RunFileResponse,
    UpdateView,
)

JobRequestHandler = Callable[[RunFileRequest], Awaitable[RunFileResponse]]
"""Answers a request with a `SiteAction` or a `DryRunAction`, whose layers are complete."""

REPLY_INTERVAL_S = 3.0
"""How long a request waits before the response says that the result is still pending."""
_ABANDONED_S = 60.0
"""The time after which a request that has not been repeated is cancelled."""
_GATEWAY_TIMEOUT_S = 5.0
_MAX_RUNNING = 32
_MAX_PAGES = 300
_MAX_LINK_HOPS = 16
_UNSUPPORTED_CHARACTERS = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters, and the surrogates that stand for the bytes of a name that is not UTF-8."""
_LOST_MESSAGE = "it is no longer stored; to create it again, rerun its task"
_CLEANED_MESSAGE = "the run's files are no longer stored, as after `warrener clean`; run the workflow again"


class FileTree(NamedTuple):
    """The files of a run, and the sorted paths in each of its directories."""

    files: Manifest
    children: dict[str, list[str]]

    @classmethod
    def build(cls, files: Manifest) -> FileTree:
        children: dict[str, list[str]] = {"": []}
        parents = {parent for name in files.entries for parent in iter_parents(name)}
        for path in sorted(parents.union(files.entries)):
            children[path.rpartition("/")[0]].append(path)
            if path not in files.entries or files.entries[path].kind == "directory":
                children[path] = []
        return cls(files, children)

    def find_file(self, path: str) -> Entry | None:
        """Return the regular file at a path, to which symbolic links may lead."""
        entry = self.files.entries.get(path)
        for _ in range(_MAX_LINK_HOPS):
            if entry is not None and entry.kind == "link":
                entry = self.files.entries.get(entry.resolved_target)
        return entry if entry is not None and entry.kind == "file" else None

    def describe(self, path: str, start: int, is_gone: Callable[[Entry], bool] = lambda _: False) -> RunFileResponse:
        """Return the response to `FindFile`. A directory's page starts at `start`, and omits files that are gone."""
        if path in self.children:
            return self._list_directory(path, start, is_gone)
        entry = self.find_file(path)
        if entry is None:
            is_link = path in self.files.entries
            return RunFileResponse(error="it is a symbolic link" if is_link else "No such file or directory")
        return RunFileResponse(size_bytes=entry.size_bytes, digest=entry.digest, key=entry.key)

    def _list_directory(self, directory: str, start: int, is_gone: Callable[[Entry], bool]) -> RunFileResponse:
        paths = self.children[directory]
        end = start + PAGE_ENTRIES
        entries = []
        for path in paths[start:end]:
            name = _make_printable(path.rpartition("/")[2])
            file = self.find_file(path)
            if not path.endswith(name) or (file is None and path not in self.children):
                entries.append(DirectoryEntry(name=name, type="other"))
            elif file is None:
                entries.append(DirectoryEntry(name=name, type="directory"))
            elif not is_gone(file):
                entries.append(DirectoryEntry(name=name, type="file", size_bytes=file.size_bytes))
        return RunFileResponse(entries=entries, next=end if end < len(paths) else None)


class FileRequestHandler:
    """Answers `RunFileRequest` messages from the stores of one site. Call `aclose` at the end.

    Args:
        stores: The stores that this process can reach.
        is_gateway: Whether this process is the gateway, which reads the site's store itself and needs no pieces.
    """

    def __init__(self, stores: SiteFiles, *, is_gateway: bool = False) -> None:
        self.stores = stores
        self._is_gateway = is_gateway
        self._running: dict[tuple[str, str], tuple[asyncio.Task[RunFileResponse], float]] = {}
        self._pages = LRUCache[tuple[str, str], list[Layer]](_MAX_PAGES)
        self._trees = LRUCache[tuple[str, tuple[Layer, ...]], FileTree](2)

    async def aclose(self) -> None:
        """Cancel the requests that are still pending."""
        tasks = [task for task, _ in self._running.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def handle(self, request: RunFileRequest, examine_jobs: JobRequestHandler | None = None) -> RunFileResponse:
        """Return the response to a request, or say after a few seconds that it is pending."""
        if isinstance(request.action, RememberPages):
            self._pages.update({(request.project, digest): page for digest, page in request.action.pages.items()})
            return RunFileResponse()
        key = (request.project, request.id)
        now_s = time.monotonic()
        for other, (task, asked_s) in [*self._running.items()]:
            if now_s - asked_s > _ABANDONED_S and not task.cancel():
                del self._running[other]
        if key in self._running:
            task = self._running[key][0]
        elif unknown := self._list_unknown_pages(request):
            return RunFileResponse(unknown_pages=unknown)
        elif sum(not task.done() for task, _ in self._running.values()) >= _MAX_RUNNING:
            await asyncio.sleep(REPLY_INTERVAL_S)
            return RunFileResponse(is_pending=True)
        else:
            task = asyncio.create_task(self._execute(self._expand_request(request), examine_jobs))
        self._running[key] = task, now_s
        await asyncio.wait([task], timeout=REPLY_INTERVAL_S)
        if task.done():
            self._running.pop(key, None)
        return task.result() if task.done() and not task.cancelled() else RunFileResponse(is_pending=True)

    def _list_unknown_pages(self, request: RunFileRequest) -> list[str]:
        digests = {layer.manifest for layer in request.all_layers if layer.task == LAYER_PAGE}
        return [digest for digest in digests if self._pages.get((request.project, digest)) is None]

    def _expand_request(self, request: RunFileRequest) -> RunFileRequest:
        def expand(layers: Sequence[Layer]) -> list[Layer]:
            pages = (self._pages[request.project, one.manifest] if one.task == LAYER_PAGE else [one] for one in layers)
            return [layer for page in pages for layer in page]

        action = request.action
        if isinstance(action, AnswerQueries):
            queries = [
                query.model_copy(update={"layers": expand(query.layers)}) if isinstance(query, JobQuery) else query
                for query in action.queries
            ]
            action = action.model_copy(update={"queries": queries})
        return request.model_copy(update={"layers": expand(request.layers), "action": action})

    async def _execute(self, request: RunFileRequest, examine_jobs: JobRequestHandler | None) -> RunFileResponse:
        try:
            if isinstance(request.action, FindFile | FetchFile | UpdateView | ListFiles):
                return await self._use_files(request, request.action)
            return await examine_jobs(request) if examine_jobs else RunFileResponse(error="it has no job worker")
        except MissingContentError:
            return RunFileResponse(error=_CLEANED_MESSAGE, is_unreachable=True)
        except (OSError, TaskFailedError) as error:
            return RunFileResponse(error=_make_printable(str(error)), is_unreachable=True)

    async def _use_files(
        self, request: RunFileRequest, action: FindFile | FetchFile | UpdateView | ListFiles
    ) -> RunFileResponse:
        files = self.stores.open(request.project, run_site=RunSite(name=request.run_site) if request.run_site else None)
        match action:
            case ListFiles():
                return await _list_files(request.layers, action.start, files)
            case UpdateView():
                tree = await self._load_tree(request, files)
                return await run_in_thread(self._update_view, request, action, tree.files, files)
            case FetchFile():
                tree = await self._load_tree(request, files)
                return await self._fetch(action, tree.find_file(action.path), files)
            case FindFile():
                tree = await self._load_tree(request, files)
                return await run_in_thread(tree.describe, action.path, action.start, partial(_is_deleted, files))

    async def _load_tree(self, request: RunFileRequest, files: RunFiles) -> FileTree:
        key = (request.project, tuple(request.layers))
        tree = self._trees.get(key)
        if tree is None:
            view = await files.load(request.layers)
            tree = self._trees[key] = await run_in_thread(lambda: FileTree.build(view.combine()))
        return tree

    async def _fetch(self, request: FetchFile, entry: Entry | None, files: RunFiles) -> RunFileResponse:
        if entry is None or entry.digest != request.key[:64]:
            return RunFileResponse(error="it has been replaced; try again")

        def open_content() -> int:
            if request.is_preview:
                return stack.enter_context(open_regular_fd(files.local.get_path(entry.key)))
            return stack.enter_context(files.local.open(entry.key))

        with ExitStack() as stack:
            try:
                try:
                    descriptor = await run_in_thread(open_content)
                except FileNotFoundError:
                    if request.is_preview:
                        return RunFileResponse()
                    await files.fetch([entry])
                    descriptor = await run_in_thread(open_content)
            except (MissingContentError, FileNotFoundError):
                problem = "it is a temporary output, and has been deleted" if entry.tag else _LOST_MESSAGE
                return RunFileResponse(error=problem, is_unreachable=bool(entry.store))
            if request.piece is None or self._is_gateway:
                return RunFileResponse(key=entry.key)
            gateway = UploadStore(self.stores.gateway, None, ignore_wait, _GATEWAY_TIMEOUT_S)
            await gateway.send_piece(request.piece, descriptor, request.start, request.start + request.size_bytes)
        return RunFileResponse(size_bytes=request.size_bytes)

    def _update_view(
        self, request: RunFileRequest, view: UpdateView, manifest: Manifest, files: RunFiles
    ) -> RunFileResponse:
        directory = self.stores.site.get_run_dir(view.run, request.project)
        with use_permissions(None if view.umask is None else FilePermissions(view.umask, view.group)):
            set_run_directory_access(directory)
        absent = [entry for entry in update_run_directory(directory, manifest, files.local) if not entry.tag]
        has_home = bool(self.stores.storage or request.run_site)
        return RunFileResponse(
            local_path=str(directory.absolute()),
            remote=_summarize([entry for entry in absent if entry.store or has_home]),
            lost=_summarize([entry for entry in absent if not (entry.store or has_home)]),
        )


def _summarize(entries: Sequence[Entry]) -> AbsentFiles:
    paths = [_make_printable(entry.path) for entry in entries[:MAX_LISTED_PATHS]]
    return AbsentFiles(count=len(entries), size_bytes=sum(entry.size_bytes for entry in entries), paths=paths)


def _make_printable(text: str) -> str:
    return _UNSUPPORTED_CHARACTERS.sub("\ufffd", text)


def _is_deleted(files: RunFiles, file: Entry) -> bool:
    """Return whether a file is a temporary output that the site's store does not have."""
    return bool(file.tag and files.local.find_missing([file.key]))


async def _list_files(layers: Sequence[Layer], start: int, files: RunFiles) -> RunFileResponse:
    manifests = await files.load_manifests({layer.manifest for layer in layers}, are_inputs=True)
    found = ((one.task, entry) for one in layers for entry in manifests.get(one.manifest, ()) if entry.kind == "file")
    listed = list[ListedFile]()
    size_bytes = 0
    end = None
    for task, entry in islice(found, start, None):
        if (size_bytes := size_bytes + len(ascii(entry.path)) + LISTED_FILE_BYTES) > PAGE_BYTES:
            end = start + len(listed)
            break
        digest = "" if entry.digest == compute_fast_digest(entry) else entry.digest
        listed.append(ListedFile(task, _make_printable(entry.path), entry.size_bytes, digest))
    return RunFileResponse(files=listed, tasks=[one.task for one in layers if one.manifest not in manifests], next=end)
