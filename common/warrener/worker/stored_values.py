"""Moves the large arguments and results of Python functions between a run's store and a directory of a process.

`warrener.sdk.storage` describes that directory. In a manifest, a value is an output below `.values/`.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from warrener.files.base import MissingContentError
from warrener.files.digests import read_chunks
from warrener.files.directory_store import DirectoryStore
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import UPLOAD_STORE, Entry, FileView
from warrener.files.run_files import RunFiles
from warrener.files.uploads import place_files
from warrener.fs.safe_io import open_resolved_fd
from warrener.fs.threads import run_in_thread
from warrener.sdk.encoding import CONTENT_FILE, VALUES_DIR, SerializationError, get_digest
from warrener.sdk.storage import ValueStore, find_nested_references
from warrener.workflows.job_inputs import SourceReader


async def select_values(
    references: Sequence[Mapping[str, Any]],
    upstream: FileView,
    files: RunFiles,
    constants: ValueStore | None = None,
    downloaded: Mapping[str, list[Entry]] | None = None,
) -> list[Entry]:
    """Return the files of some stored values, and of those to which they refer in turn.

    Raises:
        SerializationError: If neither `upstream` nor `constants` nor `downloaded` has one.
    """
    found = dict(downloaded or {})
    seen = set[str]()
    while pending := {digest: one for one in references if (digest := get_digest(one)) not in seen}:
        seen.update(pending)
        found |= await run_in_thread(_list_files, pending.keys() - found.keys(), upstream, constants)
        nested = [e for digest, one in pending.items() if one.get("nested") for e in found[digest] if e.digest]
        await files.fetch(nested)
        references = await run_in_thread(_read_references, nested, files.local) if nested else []
    return [entry for entries in found.values() for entry in entries]


async def fetch_sent_values(references: Sequence[Mapping[str, Any]], files: RunFiles) -> list[Entry]:
    """Return the files of some values that a program has sent to the project, and of those to which they refer.

    Raises:
        TaskFailedError: If neither the site's store nor the gateway has one.
    """
    found: dict[str, Entry] = {}

    def add_with_sizes(entries: Iterable[Entry]) -> None:
        for entry in entries:
            found[entry.digest] = entry._replace(size_bytes=files.local.get_path(entry.key).stat().st_size)

    while pending := {digest: one for one in references if (digest := get_digest(one)) not in found}:
        entries = [
            Entry(f"{VALUES_DIR}/{digest}/{CONTENT_FILE}", "file", 0o444, digest=digest, store=UPLOAD_STORE)
            for digest in pending
        ]
        await files.fetch(entries)
        await run_in_thread(add_with_sizes, entries)
        nested = [found[digest] for digest, one in pending.items() if one.get("nested")]
        references = await run_in_thread(_read_references, nested, files.local) if nested else []
    return [*found.values()]


async def place_values(entries: Sequence[Entry], directory: Path, files: RunFiles) -> None:
    """Copy the result of `select_values` to `.values/` in a directory."""

    def place() -> None:
        for entry in (entry for entry in entries if entry.kind == "directory"):
            (directory / entry.path).mkdir(parents=True, exist_ok=True)
        if lacking := place_files([entry for entry in entries if entry.kind == "file"], directory, files.local):
            raise OSError(f"{lacking[0].path} has disappeared from the store")

    await files.fetch(entries)
    await run_in_thread(place)


async def store_values(directory: Path, files: RunFiles, access: LocalAccess) -> list[Entry]:
    """Move the values in a `.values` directory to the run's store, and return their entries for a manifest."""
    reader = SourceReader(access, files.local.digests)

    def store() -> list[Entry]:
        root = directory.parent.resolve() / VALUES_DIR
        entries = [*map(reader.add_digest, reader.list_entries(VALUES_DIR, root, root=root))][1:]
        sources = {e.key: e.source for e in entries if e.kind == "file"}
        for key, path in sources.items():
            with open_resolved_fd(path) as file:  # The process may have replaced a directory with a link.
                files.local.receive(key, read_chunks(file))
        files.local.sync(sources)
        return entries

    entries = await files.share(await run_in_thread(store))
    await run_in_thread(partial(shutil.rmtree, directory, ignore_errors=True))
    return [entry._replace(mtime_ns=0) for entry in entries]


def _list_files(digests: Iterable[str], upstream: FileView, constants: ValueStore | None) -> dict[str, list[Entry]]:
    """Return the files of stored values. A constant needs none, because it is in the code package."""
    found = {digest: upstream.select(f"{VALUES_DIR}/{digest}") for digest in digests}
    if absent := [
        digest for digest, entries in found.items() if not (entries or (constants and constants.contains(digest)))
    ]:
        raise SerializationError(
            f"no upstream task has stored the value {absent[0][:12]}; rerun the one that returned it"
        )
    return found


def _read_references(values: Iterable[Entry], store: DirectoryStore) -> list[dict[str, Any]]:
    references = []
    for entry in values:
        try:
            with store.open(entry.key) as descriptor, os.fdopen(descriptor, "rb", closefd=False) as file:
                file.seek(0)
                references += find_nested_references(file)
        except FileNotFoundError:
            raise MissingContentError(entry.path, [entry.task]) from None
    return references
