"""A worker's access to the files of runs: loading manifests, and copying contents between stores.

Every worker has the store in its site's directory, through which all transfers pass. That is also the *home* store of
a run, which has all its manifests, unless the run keeps its files in a bucket or at another site. The outputs of a job
stay in the store of the job's host if other workers of the run can get them from there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path

from cachetools import LRUCache

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import R_SUFFIXES
from warrener.files.base import (
    MAX_SCRIPT_BYTES,
    ContentStore,
    MissingContentError,
    OtherSites,
    ProgressReporter,
    Storage,
    UploadedFiles,
    WaitReporter,
    ignore_wait,
    wait_reporter,
)
from warrener.files.digests import read_chunks
from warrener.files.directory_store import DigestMismatchError, DirectoryStore, StoredContent
from warrener.files.manifest import FUNCTIONS_DIR, UPLOAD_STORE, VARIABLES_DIR, Entry, FileView, Manifest
from warrener.files.patterns import is_selected
from warrener.files.relay import open_relayed_store
from warrener.files.uploads import UploadStore, list_scripts, place_files
from warrener.files.workspace import open_store
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_binary_size
from warrener.fs.safe_io import open_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import RunSite, UploadDownloadLink
from warrener.messages.file_requests import (
    FilesRequest,
)
from warrener.messages.files import Layer

_MAX_CACHED_ENTRIES = 500_000
_MANIFEST_WEIGHT = 10
"""What a cached manifest counts for besides its entries, which limits the many small ones to about 60 MB."""
_MAX_CACHED_UPLOADS = 16
_MAX_INLINE_LAYERS = 10
"""Combining so few manifests takes less time than a switch to a thread. Large ones are not combined."""
_MIN_REPORTED_BYTES = 1024 * 1024


class LocalStore:
    """A `DirectoryStore` as a `ContentStore`."""

    name = ""

    def __init__(self, directory: DirectoryStore) -> None:
        self._directory = directory

    async def find_missing(self, keys: Collection[str]) -> set[str]:
        return await run_in_thread(self._directory.find_missing, keys)

    async def put(self, files: Mapping[str, Path], on_progress: ProgressReporter) -> None:
        def put() -> None:
            for key, path in files.items():
                with open_regular_file(path) as file:
                    self._directory.receive(key, read_chunks(file.fileno()))
            self._directory.sync(files)

        await run_in_thread(put)
        on_progress(sum(path.stat().st_size for path in files.values()))

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        def get() -> set[str]:
            missing = set(keys)
            for key in keys:
                with suppress(FileNotFoundError), self._directory.open(key) as descriptor:
                    if into.root != self._directory.root:
                        into.receive(key, read_chunks(descriptor))
                    missing.discard(key)
            return missing

        missing = await run_in_thread(get)
        on_progress(sum(into.get_path(key).stat().st_size for key in {*keys} - missing))
        return missing

    async def list_contents(self) -> Sequence[StoredContent]:
        return await run_in_thread(lambda: [*self._directory.list_contents()])

    async def delete(self, keys: Collection[str]) -> None:
        await run_in_thread(self._directory.delete, keys)


class SiteFiles:
    """The stores that one worker can reach. All attempts of the worker share this object.

    Args:
        site: The worker's site.
        open_store: Returns a project's store by its name, or None if this worker cannot reach it. The stores of the
            site's job hosts need no such function.
        storage: Where runs keep their files, unless that is the site's directory.
        other_sites: The sites whose runs may have jobs on this worker.
        gateway: The URL of the gateway, which has the uploaded files and receives results.
        owner: Identifies the installation among those that share a directory. See `site_cleanup`.
    """

    def __init__(
        self,
        site: SiteLayout,
        open_store: Callable[[str, str], ContentStore | None] = lambda *_: None,
        storage: Storage | None = None,
        other_sites: OtherSites | None = None,
        gateway: str = "",
        *,
        owner: str = "",
    ) -> None:
        self.site = site
        self._open_store = open_store
        self.storage = storage
        self.other_sites = other_sites
        self.gateway = gateway
        self.owner = owner
        self.uploads = LRUCache[tuple[str, str], tuple[Manifest, list[Entry]]](_MAX_CACHED_UPLOADS)
        """The source files of recent uploads, and the scripts among them, by project and digest."""
        self.manifests: dict[tuple[str, str], Manifest] = {}
        """The manifests that were read recently, by project and digest."""
        self.cached_entries = 0

    def open_store(self, project: str, name: str) -> ContentStore | None:
        """Return a project's store by its name, or None if this worker knows no such store."""
        return self._open_store(project, name) or open_relayed_store(self.site, project, name)

    def open_local(self, project: str) -> DirectoryStore:
        """Return a project's store in the directory of the site."""
        return open_store(self.site, project)

    def open(
        self,
        project: str,
        report_wait: WaitReporter = ignore_wait,
        *,
        run_site: RunSite | None = None,
        upload_link: UploadDownloadLink | None = None,
    ) -> RunFiles:
        """Return the files of a project's runs. `run_site` is the site of a run, if that is not the worker's.

        `upload_link` gives access to the files that were uploaded with its workflow.

        Raises:
            TaskFailedError: If this worker cannot reach the run's home store.
        """
        wait_reporter.set(report_wait)
        if self.storage or run_site is None:
            home = self.storage.get_store(project) if self.storage else None
            return RunFiles(self, project, home, report_wait, upload_link=upload_link)
        if self.other_sites is None or (home := self.other_sites.open_store(project, run_site)) is None:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the run's files are at site {run_site.name}, which this worker cannot access; if that is the right "
                f"site, set WARRENER_OTHER_SITES={run_site.name}=ssh://HOST/DIRECTORY on the worker, "
                "where DIRECTORY is that site's WARRENER_SITE_ROOT",
            )
        return RunFiles(self, project, home, report_wait, run_site, upload_link=upload_link)


class RunFiles:
    """The files of one project, for one attempt or request. All methods may raise `OSError`.

    Attributes:
        local: The project's store in the directory of the worker's site.
        layout: The directories of that site.
        has_home: Whether the run's home store is another one.
        uploads: The project's store at the gateway.
    """

    def __init__(
        self,
        site: SiteFiles,
        project: str,
        home: ContentStore | None,
        report_wait: WaitReporter,
        run_site: RunSite | None = None,
        *,
        upload_link: UploadDownloadLink | None = None,
    ) -> None:
        self._run_site = run_site
        self.has_home = home is not None
        self.uploads = UploadStore(site.gateway, upload_link, report_wait)
        self._loaded_uploads: dict[str, UploadedFiles] = {}
        self._site = site
        self._project = project
        self._home = home
        self._report_wait = report_wait
        self.local = open_store(site.site, project)
        self.layout = site.site

    async def load(self, layers: Sequence[Layer]) -> FileView:
        """Return the files that upstream tasks have left. Raise `MissingContentError` if a manifest is missing."""
        manifests = await self.load_manifests({layer.manifest for layer in layers})
        is_large = len(layers) > _MAX_INLINE_LAYERS
        return await run_in_thread(build_view, layers, manifests) if is_large else build_view(layers, manifests)

    async def load_manifests(self, digests: Collection[str], *, are_inputs: bool = False) -> dict[str, Manifest]:
        """Return those of some manifests that exist. A manifest of inputs may also have absolute paths."""
        cache = self._site.manifests
        found = {digest: cache[self._project, digest] for digest in digests if (self._project, digest) in cache}

        def read() -> dict[str, Manifest]:
            new = {}
            for digest in {*digests} - found.keys():
                with suppress(FileNotFoundError):
                    manifest = Manifest.from_bytes(self.local.read(digest))
                    new[digest] = manifest if are_inputs else manifest.validate()
            return new

        if len(found) == len(digests):
            return found
        new = await run_in_thread(read)
        if self._home is not None and (missing := {*digests} - found.keys() - new.keys()):
            await self._home.get(missing, self.local, lambda _: None)
            new = await run_in_thread(read)
        if not are_inputs:
            self._remember(new)
        return found | new

    def remember_stored(self, digest: str, manifest: Manifest) -> None:
        """Spare the next job the reading of a manifest of outputs that has just been stored."""
        self._remember({digest: Manifest.from_bytes(manifest.to_bytes())})

    def _remember(self, manifests: Mapping[str, Manifest]) -> None:
        if self._site.cached_entries > _MAX_CACHED_ENTRIES:
            self._site.manifests.clear()
            self._site.cached_entries = 0
        for digest, manifest in manifests.items():
            self._site.manifests[self._project, digest] = manifest
            self._site.cached_entries += len(manifest) + _MANIFEST_WEIGHT

    def _forget(self, digest: str) -> None:
        manifest = self._site.manifests.pop((self._project, digest), None)
        if manifest is not None:
            self._site.cached_entries -= len(manifest) + _MANIFEST_WEIGHT

    async def load_upload(self, digest: str | None) -> UploadedFiles | None:
        """Return the source files of a workflow's upload, if there are any. Only possible scripts are downloaded."""
        if digest is None:
            return None
        if digest not in self._loaded_uploads:
            if (known := self._site.uploads.get((self._project, digest))) is None:
                sources = Manifest(e for e in await self._list_upload(digest) if not is_selected(e.path, FUNCTIONS_DIR))
                candidates = [
                    file
                    for file in _list_files(sources)
                    if file.size_bytes <= MAX_SCRIPT_BYTES
                    or file.mode & 0o100  # A program of any size may be a script.
                    or file.path.endswith((".py", ".sh", ".ipynb", *R_SUFFIXES))
                ]
                await self.fetch(candidates)
                known = sources, await run_in_thread(list_scripts, candidates, self.local)
                self._site.uploads[self._project, digest] = known
            directory = self._site.site.get_code_dir(self._project, digest).absolute() / ".warrener"
            await self._place(known[1], directory)
            self._loaded_uploads[digest] = UploadedFiles(known[0], directory)
        return self._loaded_uploads[digest] if self._loaded_uploads[digest].manifest else None

    async def install_functions(self, digest: str) -> None:
        """Place the modules of a Python workflow, or else all files of an upload, in the site's `get_code_dir`."""
        files = [e for e in _list_files(await self._list_upload(digest)) if not is_selected(e.path, VARIABLES_DIR)]
        prefix = f"{FUNCTIONS_DIR}/"
        modules = [file._replace(path=file.path.removeprefix(prefix)) for file in files if file.path.startswith(prefix)]
        await self._place(modules or files, self._site.site.get_code_dir(self._project, digest))

    async def _list_upload(self, digest: str) -> list[Entry]:
        for _ in range(2):  # A damaged manifest is deleted when it is read.
            if (self._project, digest) not in self._site.manifests:
                await self.fetch([Entry(f"the manifest {digest[:12]}", "file", digest=digest, store=UPLOAD_STORE)])
            if (manifest := (await self.load_manifests([digest])).get(digest)) is not None:
                return [entry._replace(store=UPLOAD_STORE) for entry in manifest]
        raise OSError(f"the manifest {digest[:12]} keeps disappearing from the store")

    async def _place(self, files: Sequence[Entry], directory: Path) -> None:
        for _ in range(3):
            if not files or not (files := await run_in_thread(place_files, files, directory, self.local)):
                return
            await self.fetch(files)
        raise OSError(f"{files[0].path} keeps disappearing from the store")

    async def save(self, manifest: Manifest, *, is_durable: bool = True) -> str:
        """Put a manifest into the run's home store, and return its digest. A durable one survives a power failure."""

        def save() -> str:
            digest = self.local.add_bytes(manifest.to_bytes())
            if is_durable:
                self.local.sync([digest])
            return digest

        digest = await run_in_thread(save)
        if self._home is not None:
            await self._home.put({digest: self.local.get_path(digest)}, lambda _: None)
        return digest

    async def handle(self, request: FilesRequest) -> Json:
        """Merge manifests or delete temporary outputs, and return the output of the task that does so."""
        if request.delete_temporary is not None:
            await self._delete_temporary(request.delete_temporary)
        if request.merge is None:
            return None
        try:
            view = await self.load(request.merge.layers)
        except MissingContentError as error:
            return error.tasks
        for layer in request.merge.layers[:1]:  # This is the merge of the earlier pages, which the result replaces.
            self._forget(layer.manifest)
        return await self.save(await run_in_thread(view.combine))

    async def share(self, entries: Sequence[Entry], store: ContentStore | None = None) -> list[Entry]:
        """Make new outputs available to the run's other workers, and return the entries for their manifest.

        `store` has their contents now. The default is `local`.
        """
        name = "" if store is None else store.name
        if self._home is not None and name != self._home.name:
            if store is not None and name and (keys := await self._download(store, _list_files(entries))):
                lost = next(entry for entry in entries if entry.key in keys)
                raise TaskFailedError(FailureCause.LOST, f"the output {lost.path} was deleted before it was stored")
            await self.send([entry._replace(store="", source="") for entry in entries], self._home)
        name = name if self._home is None else ""
        return [entry._replace(store=name if entry.kind == "file" else "", source="") for entry in entries]

    async def fetch(self, entries: Iterable[Entry]) -> None:
        """Copy the contents of entries into `local`, unless it has them or they have a `source`.

        Raises:
            MissingContentError: If some are in no store.
        """
        files = [entry for entry in _list_files(entries) if not entry.source]
        absent = await run_in_thread(self.local.find_missing, {entry.key for entry in files}) if files else set()
        files = [entry for entry in files if entry.key in absent]
        missing = list[Entry]()
        if uploaded := {entry.key: entry for entry in files if entry.store == UPLOAD_STORE}:
            on_progress = self._track("downloading files", [*uploaded.values()])
            keys = {*uploaded}
            if self._site.storage is not None:  # The gateway keeps uploads there too.
                keys = await self._site.storage.get_store(self._project).get(keys, self.local, on_progress)
            for key in await self.uploads.get(keys, self.local, on_progress):
                message = f"the gateway no longer has {uploaded[key].path}; submit the workflow again to upload it"
                raise TaskFailedError(FailureCause.STAGE, message)
        for store, group in self._group_by_store(entry for entry in files if entry.key not in uploaded):
            keys = absent if store is None else await self._download(store, group)
            missing += (entry for entry in group if entry.key in keys)
        if missing:
            raise MissingContentError(missing[0].path, {entry.task for entry in missing})

    async def send(self, entries: Iterable[Entry], store: ContentStore) -> None:
        """Copy the contents of entries into a store, unless it has them.

        Raises:
            MissingContentError: If some are in no store.
            DigestMismatchError: If the `source` of an entry has changed since it was hashed.
        """
        files = _list_files(entries)
        absent = await store.find_missing({entry.key for entry in files}) if files else set()
        files = [entry for entry in files if entry.key in absent]
        await self.fetch(files)
        if not files or not store.name:
            return
        try:
            paths = {entry.key: Path(entry.source or self.local.get_path(entry.key)) for entry in files}
            await store.put(paths, self._track("uploading files", files))
        except (DigestMismatchError, FileNotFoundError):
            await self.verify(files)
            raise

    async def send_to_gateway(self, entries: Sequence[Entry]) -> None:
        """Give the gateway contents, so that it can serve them without a worker. The errors are those of `send`."""
        files = _list_files(entries)
        await self.fetch(files)
        try:
            paths = await run_in_thread(lambda: {entry.digest: self.local.get_path(entry.key) for entry in files})
            await self.uploads.put(paths, self._track("sending results to the gateway", files))
        except (DigestMismatchError, FileNotFoundError):
            await self.verify(files)
            raise

    async def verify(self, entries: Sequence[Entry]) -> None:
        """Raise the errors of `send` unless the files in `local`, and the sources, have their expected contents."""

        def is_intact(entry: Entry) -> bool:
            with suppress(FileNotFoundError):
                if not entry.source:
                    with self.local.open(entry.key):
                        return True
                with open_regular_file(entry.source) as file:
                    return self.local.digests.get_digest(file.fileno()) == entry.digest
            return False

        damaged = await run_in_thread(lambda: [entry for entry in _list_files(entries) if not is_intact(entry)])
        if sources := [entry for entry in damaged if entry.source]:
            raise DigestMismatchError(f"{sources[0].path} changed while it was copied")
        uploaded = [entry for entry in damaged if entry.store == UPLOAD_STORE]
        await self.fetch(uploaded)
        if uploaded:
            raise DigestMismatchError(f"the stored copy of {uploaded[0].path} was damaged")
        if damaged:
            raise MissingContentError(damaged[0].path, {entry.task for entry in damaged})

    async def list_deleted(self, layers: Sequence[Layer]) -> list[int]:
        """Return the tasks of those layers that have a temporary output which is in no store that can be reached."""
        manifests = await self.load_manifests({layer.manifest for layer in layers})
        files = [e._replace(task=one.task) for one in layers for e in manifests.get(one.manifest, ()) if e.tag]
        absent = await run_in_thread(self.local.find_missing, {entry.key for entry in files})
        tasks = set[int]()
        for store, group in self._group_by_store(entry for entry in files if entry.key in absent):
            keys = absent if store is None else await store.find_missing({entry.key for entry in group})
            tasks.update(entry.task for entry in group if entry.key in keys)
        return sorted(tasks)

    async def _delete_temporary(self, manifest: str) -> None:
        """Delete the temporary outputs that a manifest lists, here and in the stores that received them."""
        found = (await self.load_manifests([manifest])).get(manifest, Manifest())
        files = [entry for entry in found if entry.tag]
        await run_in_thread(self.local.delete_at_locations, [entry.key for entry in files if entry.is_in_project])
        await run_in_thread(self.local.delete, [entry.key for entry in files])
        for store, group in self._group_by_store(files):
            if store is not None:
                await store.delete([entry.key for entry in group])

    def _group_by_store(self, files: Iterable[Entry]) -> Iterable[tuple[ContentStore | None, list[Entry]]]:
        for name, group in groupby(sorted(files, key=lambda entry: entry.store), lambda entry: entry.store):
            store = self._site.open_store(self._project, name) if name else self._home
            if store is None and self._run_site is not None and self._site.other_sites is not None:
                store = self._site.other_sites.open_store(self._project, self._run_site, name)
            yield store, [*group]

    async def _download(self, store: ContentStore, files: Sequence[Entry]) -> set[str]:
        return await store.get({entry.key for entry in files}, self.local, self._track("downloading files", files))

    def _track(self, label: str, files: Sequence[Entry]) -> ProgressReporter:
        total_bytes = sum({entry.key: entry.size_bytes for entry in files}.values())
        done_bytes = 0

        def update(size_bytes: int) -> None:
            nonlocal done_bytes
            done_bytes += size_bytes
            if total_bytes >= _MIN_REPORTED_BYTES:
                self._report_wait(f"{label}: {format_binary_size(done_bytes)} of {format_binary_size(total_bytes)}")

        return update


def build_view(layers: Sequence[Layer], manifests: Mapping[str, Manifest]) -> FileView:
    """Return the files of some layers. Raise `MissingContentError` if `manifests` lacks one of theirs."""
    if missing := {layer.task for layer in layers if layer.manifest not in manifests}:
        raise MissingContentError("", missing)
    return FileView((layer.task, manifests[layer.manifest]) for layer in layers)


def _list_files(entries: Iterable[Entry]) -> list[Entry]:
    return [entry for entry in entries if entry.kind == "file"]
