"""Lists the matches of a `for_each` glob, and reads its tables and lists. A worker does this when the map starts."""

from __future__ import annotations

import hashlib
import json
import os
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.backoff import retry_while_unavailable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import is_external_path, is_url, normalize_path
from warrener.files.base import MissingContentError, UploadedFiles, WaitReporter
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView, is_selected, is_user_table
from warrener.files.transfers.base import ObjectStoreTransfer
from warrener.fs.safe_io import open_resolved_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.messages.files import Layer
from warrener.workflows.job_inputs import SourceReader, match_source_paths, suggest_path
from warrener.workflows.planning.item_builder import build_items, finish, iter_input_paths
from warrener.workflows.planning.item_paths import ItemPath
from warrener.workflows.planning.map_items import (
    MAX_ITEM_FILE_BYTES,
    PAGE_BYTES,
    ItemSourceSpec,
    ListingCursor,
    ListingPage,
    ListingSpec,
    list_links,
)
from warrener.workflows.spec.globs import match_glob, to_star_pattern
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateError

if TYPE_CHECKING:
    from warrener.files.run_files import RunFiles

_PIECE_CHARS = 4_000
"""The length of the pieces in which files are sent. One must fit into a page even if every character is escaped."""


class InvalidItemsError(TaskFailedError):
    """A file exists but cannot give items, because of its name or its content."""


async def read_page(
    spec: ListingSpec, files: RunFiles, layers: Sequence[Layer], access: LocalAccess, *,
    get_object_store: Callable[[str], ObjectStoreTransfer], site: SiteLayout, report_wait: WaitReporter | None = None,
) -> ListingPage:  # fmt: skip
    """Return the next page of a listing. With `report_wait`, this waits for hosts and buckets that are unreachable.

    Raises:
        TaskFailedError: If nothing matches, or a file is missing, invalid or not allowed.
        MissingContentError: If an output of an upstream task is no longer stored.
    """
    source = spec.source
    version = None
    upstream = await files.load(layers)
    upload = await files.load_upload(source.code)
    entries: Mapping[str, Json]
    try:
        if source.files:
            texts = [await _read_file(source, n, files, upstream, upload, access) for n in range(len(source.files))]
            version = hashlib.sha256(json.dumps(texts).encode()).hexdigest()[:32]
            if spec.cursor.version not in (None, version):
                message = f"{' or '.join(source.files)} changed while it was being read; run the workflow again"
                raise TaskFailedError(FailureCause.ERROR, message)
            if spec.cursor.version is None:
                await run_in_thread(_check_table_inputs, spec, texts, upstream, upload, access)
            pieces = ([n, t[i : i + _PIECE_CHARS]] for n, t in enumerate(texts) for i in range(0, len(t), _PIECE_CHARS))
            entries = {f"{n:08}": piece for n, piece in enumerate(pieces)}
        elif is_url(source.pattern):
            request = partial(list_url_glob_items, source, get_object_store(source.pattern))
            entries = await (retry_while_unavailable(request, report_wait) if report_wait else request())
        else:
            report = report_wait or (lambda _: None)
            can_wait = report_wait is not None
            remote = await list_remote_glob_items(source, site, report, wait_for_host=can_wait)
            entries = (
                remote if remote is not None else await run_in_thread(list_glob_items, source, upstream, access, upload)
            )
    except OSError as error:
        subject = f"read {' and '.join(source.files)}" if source.files else f"list {source.pattern}"
        raise TaskFailedError(FailureCause.ERROR, f"cannot {subject}: {error}") from error
    return get_page(entries, spec.cursor.after, version)


def get_page(entries: Mapping[str, Json], after: str, version: str | None = None) -> ListingPage:
    """Return a page of the entries whose keys come after a given one. The keys must be in ascending order."""
    page: list[Json] = []
    available_bytes = PAGE_BYTES
    for key, entry in entries.items():
        if key > after:
            length = len(json.dumps(entry)) + 2
            if page and length + len(json.dumps(key)) > available_bytes:
                return ListingPage(items=page, next=ListingCursor(after=after, version=version))
            page.append(entry)
            after = key
            available_bytes = available_bytes - length
    return ListingPage(items=page, next=None)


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
    try:
        text = data.decode("utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig")
    except UnicodeDecodeError as error:
        text = data[: error.start].decode(errors="replace") + "\0"
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise InvalidItemsError(
            FailureCause.ERROR, f"{name}:{line}: this is not text in UTF-8; in Excel, save it as CSV UTF-8"
        )
    return text


def _check_table_inputs(
    spec: ListingSpec, texts: Sequence[str], upstream: FileView, upload: UploadedFiles | None, access: LocalAccess
) -> None:
    """Raise `TaskFailedError` if a row names an input that does not exist, and that no linked item may write."""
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
            if is_user_table(origin):
                message = f"{origin}: the file {name} was not uploaded; start another run, and upload it too"
                raise TaskFailedError(FailureCause.ERROR, message)
            hint = suggest_path(base, name) if base else "; upload it too, with --dir" * bool(upload)
            raise TaskFailedError(
                FailureCause.ERROR, f"{origin}: {name} does not exist, and no upstream task has written it{hint}"
            )


def list_glob_items(
    spec: ItemSourceSpec, upstream: FileView | None, access: LocalAccess, upload: UploadedFiles | None = None
) -> dict[str, Json]:
    """Return the items of a glob by path, sorted by path. This blocks on disk I/O.

    Args:
        spec: The glob, with its templates rendered.
        upstream: The outputs of the upstream tasks, or None to list only the files that exist before the run.
        access: The paths that this host may read.
        upload: The files that were uploaded with the workflow.

    Raises:
        TaskFailedError: If nothing matches, if a matching name cannot be used as an item, or if this host may not read
            the files.
        OSError: If a directory cannot be examined.
    """
    pattern = normalize_path(to_star_pattern(spec.pattern))
    paths = list[str]()
    places = list[str]()
    if spec.in_run and upstream is not None and not is_external_path(pattern):
        depth = pattern.count("/") + 1
        paths += {"/".join(entry.path.split("/")[:depth]) for entry in upstream.select(pattern)}
        places.append("the outputs of the upstream tasks")
    hint = ""
    sources = list[str]()
    if upload is not None and not is_external_path(pattern):
        sources += upload.manifest.match(pattern)
        places.append("the uploaded files")
    if (base := _get_source_directory(spec, access, is_optional=bool(places or spec.code))) is not None:
        fixed = pattern.partition("*")[0].rpartition("/")[0]
        access.resolve(base / fixed)  # Do not reveal whether a forbidden file exists.
        reader = SourceReader(access, None)
        for path in match_source_paths(base, pattern):
            reader.resolve(path if path[0] == "/" else f"{base}/{path}")
            sources.append(path)
        places.append(fixed or "/" if pattern.startswith("/") else str(spec.directory))
        hint = suggest_path(base, fixed) if fixed and not sources else ""
    paths += (path for path in sources if upstream is None or not upstream.is_replaced(path))
    return _build_items(spec, paths, f"in {' or in '.join(places) or 'the uploaded files'}{hint}")


async def list_remote_glob_items(
    spec: ItemSourceSpec, site: SiteLayout, report_wait: WaitReporter = lambda _: None, *, wait_for_host: bool = True
) -> dict[str, Json] | None:
    """Return the items of an absolute glob whose jobs run on a remote target, or None for any other glob.

    A glob inside the workflow's directory is also left to `list_glob_items`, which raises the same errors.
    """
    from warrener.core.ids import DEFAULT_PROJECT
    from warrener.files.base import wait_reporter
    from warrener.files.relay import RelayedStore, list_hosts
    from warrener.fs.project_roots import current_project

    if not spec.pattern.startswith("/") or spec.pattern.startswith(f"{spec.directory}/"):
        return None
    if (host := (await run_in_thread(list_hosts, site)).get(spec.task_queue)) is None:
        return None
    wait_reporter.set(report_wait)
    store = RelayedStore(site, current_project.get() or DEFAULT_PROJECT, host.store, can_wait=wait_for_host)
    return _build_items(spec, await store.match_paths(normalize_path(to_star_pattern(spec.pattern))), f"on {host.host}")


async def list_url_glob_items(spec: ItemSourceSpec, transfer: ObjectStoreTransfer) -> dict[str, Json]:
    """Return the items of a glob in an object store. Raises `TaskFailedError` like `list_glob_items`."""
    return _build_items(spec, [*await transfer.match(normalize_path(to_star_pattern(spec.pattern)))], "in its bucket")


def _build_items(spec: ItemSourceSpec, paths: list[str], where: str) -> dict[str, Json]:
    """Return the items for those paths that match a glob. `where` ends the error message if there are none."""
    items = match_glob(spec.pattern, paths)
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
