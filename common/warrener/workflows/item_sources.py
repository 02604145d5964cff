"""Lists the matches of a `for_each` glob, and reads its tables and lists. A worker does this when the map starts.

The result travels in pages, and any worker may be asked for any page. Each one lists or reads once, and keeps that
snapshot in memory for the later pages. A worker without the snapshot takes its own. For files, that must have the same
digest. For a glob, it continues after the last path, so every file that exists all the while is listed exactly once.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, tee
from operator import attrgetter
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, NamedTuple

from cachetools import TTLCache

from warrener.core.backoff import retry_while_unavailable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import is_external_path, is_url, normalize_path
from warrener.files.base import MissingContentError, UploadedFiles, WaitReporter
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView, is_user_table
from warrener.files.patterns import (
    describe_dangling_match,
    is_selected,
    iter_matching_parents,
    iter_source_paths,
    skips,
)
from warrener.files.transfers.base import ObjectStoreTransfer
from warrener.files.workspace import format_names
from warrener.formats.json_utils import Json
from warrener.fs.project_roots import current_project
from warrener.fs.safe_io import open_resolved_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.messages.files import Layer
from warrener.workflows.job_inputs import SourceReader, suggest_path
from warrener.workflows.planning.item_paths import ItemPath
from warrener.workflows.planning.map_items import (
    MAX_GLOB_MATCHES,
    MAX_ITEM_FILE_BYTES,
    MAX_LISTING_BYTES,
    PAGE_BYTES,
    ItemSourceSpec,
    ListingCursor,
    ListingPage,
    ListingSpec,
    format_too_many_matches,
    list_links,
)
from warrener.workflows.spec.globs import match_glob, to_star_pattern
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateError

if TYPE_CHECKING:
    from warrener.files.run_files import RunFiles

_PIECE_CHARS = 4_000
"""The length of the pieces in which files are sent. One must fit into a page even if every character is escaped."""
_ENTRY_BYTES = 200
"""Roughly the memory that a match of a glob needs apart from its characters."""


class InvalidItemsError(TaskFailedError):
    """A file exists but cannot give items, because of its name or its content."""


class TooManyItemsError(InvalidItemsError):
    """A glob or the files of a `for_each` exceed a limit."""


class _Snapshot(NamedTuple):
    """All entries of a listing, in the ascending order of their keys. `version` is as in `ListingCursor`."""

    keys: list[str]
    entries: list[Json]
    version: str
    memory_bytes: int

    def get_page(self, after: str) -> ListingPage:
        """Return a page of the entries whose keys come after a given one."""
        start = bisect_right(self.keys, after)
        available_bytes = PAGE_BYTES
        for n in range(start, len(self.keys)):
            available_bytes -= len(json.dumps(self.entries[n])) + 2
            if n > start and len(json.dumps(self.keys[n])) > available_bytes:
                cursor = ListingCursor(after=self.keys[n - 1], version=self.version)
                return ListingPage(items=self.entries[start:n], next=cursor)
        return ListingPage(items=self.entries[start:], next=None)


_snapshots: TTLCache[tuple[str | None, str, str | None], _Snapshot] = TTLCache(
    4 * MAX_LISTING_BYTES, ttl=3_600, getsizeof=attrgetter("memory_bytes")
)
"""The listings in progress, by project, source and version. Losing one only costs the time to take it again."""
_snapshots_lock = Lock()


async def read_page(
    spec: ListingSpec, files: RunFiles, layers: Sequence[Layer], access: LocalAccess, *,
    get_object_store: Callable[[str], ObjectStoreTransfer], site: SiteLayout, report_wait: WaitReporter | None = None,
) -> ListingPage:  # fmt: skip
    """Return the next page of a listing. With `report_wait`, this waits for hosts and buckets that are unreachable.

    Raises:
        TaskFailedError: If nothing matches, a limit is exceeded, or a file is missing, invalid or not allowed.
        MissingContentError: If an output of an upstream task is no longer stored.
    """
    source = spec.source

    async def list_matches(upstream: FileView, upload: UploadedFiles | None) -> dict[str, Json]:
        limit = spec.max_items
        if is_url(source.pattern):
            request = partial(list_url_glob_items, source, get_object_store(source.pattern), max_items=limit)
            return await (retry_while_unavailable(request, report_wait) if report_wait else request())
        report = report_wait or (lambda _: None)
        remote = await list_remote_glob_items(source, site, report, wait_for_host=bool(report_wait), max_items=limit)
        if remote is not None:
            return remote
        return await run_in_thread(list_glob_items, source, upstream, access, upload, limit)

    async def take_snapshot() -> _Snapshot:
        upstream = await files.load(layers)
        upload = await files.load_upload(source.code)
        if source.files:
            return await _read_files(spec, files, upstream, upload, access)
        items = await list_matches(upstream, upload)
        memory_bytes = sum(2 * len(path) + _ENTRY_BYTES for path in items)
        return _Snapshot([*items], [*items.values()], spec.cursor.version or secrets.token_hex(16), memory_bytes)

    listing = current_project.get(), source.model_dump_json()
    with _snapshots_lock:
        snapshot = _snapshots.get((*listing, spec.cursor.version))
    try:
        snapshot = snapshot or await take_snapshot()
    except OSError as error:
        subject = f"read {' and '.join(source.files)}" if source.files else f"list {source.pattern}"
        raise TaskFailedError(FailureCause.ERROR, f"cannot {subject}: {error}") from error
    page = snapshot.get_page(spec.cursor.after)
    with _snapshots_lock, suppress(ValueError):  # A snapshot may exceed the whole capacity.
        if page.next is None:
            _snapshots.pop((*listing, snapshot.version), None)
        else:
            _snapshots[*listing, snapshot.version] = snapshot
    return page


async def _read_files(
    spec: ListingSpec, files: RunFiles, upstream: FileView, upload: UploadedFiles | None, access: LocalAccess
) -> _Snapshot:
    source = spec.source
    texts = [await _read_file(source, n, files, upstream, upload, access) for n in range(len(source.files))]
    check_listing_size(source, texts)
    version = hashlib.sha256(json.dumps(texts).encode()).hexdigest()[:32]
    if spec.cursor.version not in (None, version):
        message = f"{' or '.join(source.files)} changed while it was being read; run the workflow again"
        raise TaskFailedError(FailureCause.ERROR, message)
    if spec.cursor.version is None:
        await run_in_thread(_check_table_inputs, spec, texts, upstream, upload, access)
    pieces: list[Json] = [
        [n, text[i : i + _PIECE_CHARS]] for n, text in enumerate(texts) for i in range(0, len(text), _PIECE_CHARS)
    ]
    return _Snapshot([f"{n:08}" for n in range(len(pieces))], pieces, version, sum(map(sys.getsizeof, texts)))


def check_listing_size(spec: ItemSourceSpec, entries: Iterable[Json]) -> None:
    """Raise `TooManyItemsError` if the items of a glob, or the texts of some files, are too long to be stored."""
    if len(json.dumps([*entries])) > MAX_LISTING_BYTES:
        subject = f"the text of {' and '.join(spec.files)}" if spec.files else f"the list of {spec.pattern}"
        message = f"{subject} has more than {MAX_LISTING_BYTES:,} bytes as JSON; divide it among several tasks or runs"
        raise TooManyItemsError(FailureCause.ERROR, message)


async def _read_file(  # noqa: PLR0917 - the places to search
    spec: ItemSourceSpec, position: int, files: RunFiles, upstream: FileView, upload: UploadedFiles | None,
    access: LocalAccess,
) -> str:  # fmt: skip
    name = spec.files[position]
    entry = None if is_external_path(name) else next((e for e in upstream.resolve_links(name) if e.path == name), None)
    if entry is None and position not in spec.produced and not upstream.is_replaced(name):
        entry = upload.manifest.entries.get(name) if upload else None
        if entry is None:
            return await run_in_thread(read_source_file, spec, name, access)
    if entry is None or entry.kind != "file":
        raise TaskFailedError(FailureCause.ERROR, f"no upstream task has written the file {name}")
    _check_size(name, entry.size_bytes)
    await files.fetch([entry])

    def read() -> str:
        with files.local.open(entry.key) as descriptor:
            return _decode(name, os.pread(descriptor, entry.size_bytes, 0))

    try:
        return await run_in_thread(read)
    except FileNotFoundError:
        raise MissingContentError(name, [entry.task]) from None


def read_source_file(spec: ItemSourceSpec, name: str, access: LocalAccess) -> str:
    """Return the text of a table or list of the user's. This blocks, and raises `TaskFailedError` and `OSError`."""
    base = _get_source_directory(spec, access, is_optional=spec.in_run)
    if base is None or not (path := access.resolve(base / name)).is_file():
        where = f" in {spec.directory}" if base and name[0] != "/" else ""
        message = f"there is no file {name}{where}, and no upstream task has written it"
        raise TaskFailedError(FailureCause.ERROR, message + (suggest_path(base, name) if base else ""))
    with open_resolved_file(path) as file:
        data = file.read(MAX_ITEM_FILE_BYTES + 1)
    _check_size(name, len(data))
    return _decode(name, data)


def _check_size(name: str, size_bytes: int) -> None:
    if size_bytes > MAX_ITEM_FILE_BYTES:
        raise InvalidItemsError(FailureCause.ERROR, f"{name} has more than {MAX_ITEM_FILE_BYTES:,} bytes; split it")


def _decode(name: str, data: bytes) -> str:
    from warrener.workflows.tables.reader import decode_table
    from warrener.workflows.tables.records import TableError

    try:
        return decode_table(name, data)
    except TableError as error:
        raise InvalidItemsError(FailureCause.ERROR, str(error)) from error


def _check_table_inputs(
    spec: ListingSpec, texts: Sequence[str], upstream: FileView, upload: UploadedFiles | None, access: LocalAccess
) -> None:
    """Raise `TaskFailedError` if a row names an input that does not exist, and that no linked item may write."""
    from warrener.workflows.planning.item_builder import build_items, finish, iter_input_paths

    if (task := spec.table_map) is None:
        return
    fields = task["for_each"]
    links = list_links(task["for_each"])
    unlinked = (text for text in fields.get("inputs", ()) if not any(text in link.inputs for link in links))
    paths = [ItemPath(text, task["known"]) for text in unlinked]
    if not paths or ("when" in fields and compile_expression(fields["when"]).references.is_deferred):
        return
    tables = zip(spec.source.files, texts, strict=True)
    base = _get_source_directory(spec.source, access, is_optional=True)
    try:
        items = finish(build_items(task, {}, [None] * len(links), listed=tables, is_partial=True))
    except TemplateError:
        return  # The scheduler reports this.
    names = {
        name: origin for item in reversed(items) for path in paths for name, origin in iter_input_paths(item, path)
    }
    missing = dict[str, str]()
    for name, origin in reversed(names.items()):
        for pattern, writer in fields.get("unordered_outputs", {}).items():
            if pattern.strip("*/") and is_selected(name, pattern) and not upstream.select(name):
                message = f"{origin}: {name} may be an output of '{writer}'; to wait for it, add needs: [{writer}]"
                raise TaskFailedError(FailureCause.ERROR, message)
        # An absolute path or a URL may be valid only on the job's host.
        if (
            "*" in name
            or name[:1] == "/"
            or is_url(name)
            or upstream.select(name)
            or (upload and upload.manifest.match(name))
        ):
            continue
        if base is None or not access.resolve(base / name).exists():
            missing[name] = origin
    if missing:
        name, origin = next(iter(missing.items()))
        others = f"; also missing: {format_names([*missing][1:])}" if len(missing) > 1 else ""
        if is_user_table(origin):
            message = f"the file {name} was not uploaded; add it, or correct its name"
        else:
            hint = suggest_path(base, name) if base else "; upload it too, with --dir" * bool(upload)
            message = f"{name} does not exist, and no upstream task has written it{hint}"
        raise TaskFailedError(FailureCause.ERROR, f"{origin}: {message}{others}")


def list_glob_items(
    spec: ItemSourceSpec, upstream: FileView | None, access: LocalAccess, upload: UploadedFiles | None = None,
    max_items: int = MAX_GLOB_MATCHES,
) -> dict[str, Json]:  # fmt: skip
    """Return the items of a glob by path, sorted by path. This blocks on disk I/O.

    Args:
        spec: The glob, with its templates rendered.
        upstream: The outputs of the upstream tasks, or None to list only the files that exist before the run.
        access: The paths that this host may read.
        upload: The files that were uploaded with the workflow.
        max_items: The limit, at which the search stops.

    Raises:
        TaskFailedError: If nothing or too much matches, if a matching name cannot be used as an item, or if this host
            may not read the files.
        OSError: If a directory cannot be examined.
    """
    pattern = normalize_path(to_star_pattern(spec.pattern))
    paths = list[str]()
    places = list[str]()
    if spec.in_run and upstream is not None and not is_external_path(pattern):
        paths += {path for entry in upstream.select(pattern) for path in iter_matching_parents(entry.path, pattern)}
        places.append("the outputs of the upstream tasks")
    uploaded = list[str]()
    if upload is not None and not is_external_path(pattern):
        uploaded += (path for path in upload.manifest.match(pattern) if not skips(pattern, path, spec.results_dir))
        places.append("the uploaded files")
    fixed = pattern.partition("*")[0].rpartition("/")[0]
    if (base := _get_source_directory(spec, access, is_optional=bool(places or spec.code))) is not None:
        access.resolve(base / fixed)  # Do not reveal whether a forbidden file exists.
        places.append(fixed or "/" if pattern.startswith("/") else str(spec.directory))
    local, examined = tee(iter_source_paths(base, pattern, spec.results_dir, with_dangling=True) if base else ())
    sources = (path for path in chain(uploaded, local) if upstream is None or not upstream.is_replaced(path))
    items = _match(spec, chain(paths, sources), max_items)
    reader = SourceReader(access, None)
    provided = {*paths, *uploaded}
    for path in sorted(examined):
        reader.resolve(whole_path := path if path[0] == "/" else f"{base}/{path}")
        if path in items and path not in provided and reader.find(whole_path) is None:
            raise TaskFailedError(FailureCause.ERROR, describe_dangling_match(path, spec.pattern))
    hint = suggest_path(base, fixed) if base and fixed and not items and not uploaded else ""
    return _validate_matches(spec, items, f"in {' or in '.join(places) or 'the uploaded files'}{hint}")


async def list_remote_glob_items(
    spec: ItemSourceSpec, site: SiteLayout, report_wait: WaitReporter = lambda _: None, *, wait_for_host: bool = True,
    max_items: int = MAX_GLOB_MATCHES,
) -> dict[str, Json] | None:  # fmt: skip
    """Return the items of an absolute glob whose jobs run on a remote target, or None for any other glob.

    A glob inside the workflow's directory is also left to `list_glob_items`, which raises the same errors.
    """
    from warrener.files.base import wait_reporter
    from warrener.files.relay import RelayedStore, list_hosts
    from warrener.model.ids import DEFAULT_PROJECT

    if not spec.pattern.startswith("/") or spec.pattern.startswith(f"{spec.directory}/"):
        return None
    if (host := (await run_in_thread(list_hosts, site)).get(spec.task_queue)) is None:
        return None
    wait_reporter.set(report_wait)
    store = RelayedStore(site, current_project.get() or DEFAULT_PROJECT, host.store, can_wait=wait_for_host)
    paths = await store.match_paths(normalize_path(to_star_pattern(spec.pattern)))
    return _validate_matches(spec, await run_in_thread(_match, spec, paths, max_items), f"on {host.host}")


async def list_url_glob_items(
    spec: ItemSourceSpec, transfer: ObjectStoreTransfer, *, max_items: int = MAX_GLOB_MATCHES
) -> dict[str, Json]:
    """Return the items of a glob in an object store. Raises `TaskFailedError` like `list_glob_items`."""
    paths = await transfer.match(normalize_path(to_star_pattern(spec.pattern)))
    return _validate_matches(spec, await run_in_thread(_match, spec, paths, max_items), "in its bucket")


def _match(spec: ItemSourceSpec, paths: Iterable[str], max_items: int) -> dict[str, Json]:
    """Return the items for those paths that match a glob, or raise `TooManyItemsError`."""
    items = match_glob(spec.pattern, paths, max_items)
    if len(items) > max_items:
        raise TooManyItemsError(FailureCause.ERROR, f"{spec.pattern}: {format_too_many_matches(max_items)}")
    check_listing_size(spec, items.values())
    return items


def _validate_matches(spec: ItemSourceSpec, items: dict[str, Json], where: str) -> dict[str, Json]:
    """Return the items of a glob if they are valid. `where` ends the error message if there are none."""
    if not items:
        raise TaskFailedError(FailureCause.ERROR, f"no file matches {spec.pattern} {where}")
    for path in items:
        validate_item_name(path)
    return items


def _get_source_directory(spec: ItemSourceSpec, access: LocalAccess, *, is_optional: bool) -> Path | None:
    if all(name.startswith("/") for name in spec.files or [spec.pattern]):
        return Path(spec.directory or "/") if spec.files else Path("/")
    try:
        return access.resolve_workflow_directory(spec.directory, spec.directory_inode)
    except TaskFailedError:
        if spec.needs_directory or not is_optional:
            raise
        return None


def validate_item_name(path: str) -> None:
    """Reject the names that cannot be declared as an input of a job."""
    if "*" in path:
        reason = "contains *, which inputs and outputs would treat as a wildcard"
    elif "\n" in path:
        reason = "contains a line break"
    elif path.encode(errors="replace").decode() != path:
        reason = "is not valid UTF-8"
    else:
        return
    raise InvalidItemsError(FailureCause.ERROR, f"the file name {path!a} {reason}; rename the file")
