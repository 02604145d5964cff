"""Reads the items of a `for_each` for the scheduler, a page at a time: from a glob or a file."""

from __future__ import annotations

import os
from functools import partial

from warrener.core.backoff import retry_while_unavailable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.core.validation_messages import format_name
from warrener.files.base import MissingContentError, UploadedFiles, WaitReporter
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.transfers.registry import TransferRegistry
from warrener.workflows.glob_items import list_glob_items, list_remote_glob_items, list_url_glob_items
from warrener.workflows.planning.map_items import ItemFilePage, ReadItemFileSpec, get_glob_page, read_item_page
from warrener_services.data_staging.task_files import TaskDirectoryTransfer


async def list_glob_page(  # noqa: PLR0917 - the places to search
    spec: ReadItemFileSpec, upstream: FileView, transfers: TransferRegistry, site: SiteLayout,
    upload: UploadedFiles | None, report_wait: WaitReporter,
) -> ItemFilePage:  # fmt: skip
    """List the next items of a glob. Raises `TaskFailedError`."""
    glob = spec.glob
    assert glob is not None
    try:
        if is_url(glob.pattern):
            request = partial(list_url_glob_items, glob, transfers.get_object_store(glob.pattern))
            items = await retry_while_unavailable(request, report_wait)
        else:
            access = LocalAccess.from_settings(transfers.context.settings)
            if remote := await list_remote_glob_items(glob, site, report_wait):
                items = remote
            else:
                items = await run_in_thread(list_glob_items, glob, upstream, access, upload)
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"cannot list {glob.pattern}: {error}") from error
    return get_glob_page(items, spec.cursor)


async def read_file_page(spec: ReadItemFileSpec, upstream: FileView, run: TaskDirectoryTransfer) -> ItemFilePage:
    """Read the next items from an output of an upstream task. Raises `TaskFailedError` and `OSError`."""
    name = normalize_path(spec.read or "")
    entry = next((entry for entry in upstream.resolve_links(name) if entry.path == name), None)
    if entry is None or entry.kind != "file":
        raise TaskFailedError(
            FailureCause.ERROR,
            f"{format_name(name)}: no upstream task has this file among its outputs; "
            "make the map depend on the task that writes it",
        )
    await run.files.fetch([entry])

    def read() -> ItemFilePage:
        with run.files.local.open(entry.key) as descriptor, os.fdopen(descriptor, "rb", closefd=False) as file:
            return read_item_page(file, spec.cursor, entry.digest, is_json=spec.is_json)

    try:
        return await run_in_thread(read)
    except FileNotFoundError:
        raise MissingContentError(name, [entry.task]) from None
    except ValueError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{format_name(name)}: {error}") from error
