"""Gives stage tasks the files of a directory as their upstream outputs, and shows their own outputs as files."""

from __future__ import annotations

import hashlib
from pathlib import Path

from warrener.files.manifest import Entry, Manifest
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.messages.files import Layer, TaskFiles
from warrener.model.ids import DEFAULT_PROJECT

UPSTREAM_TASK = 1_000


def store_directory(site: SiteLayout, directory: Path, project: str = DEFAULT_PROJECT) -> Layer:
    """Put what a directory has into a site's store, and return it as the outputs of `UPSTREAM_TASK`."""
    store, entries = open_store(site, project), []
    for path in directory.rglob("*"):
        stats = path.lstat()
        entry = Entry(str(path.relative_to(directory)), "directory", stats.st_mode & 0o777, stats.st_mtime_ns)
        if path.is_symlink():
            entry = Entry(entry.path, "link", target=str(path.readlink()))
        elif path.is_file():
            store.receive(digest := hashlib.sha256(data := path.read_bytes()).hexdigest(), [data])
            entry = entry._replace(kind="file", size_bytes=len(data), digest=digest)
        entries.append(entry)
    return Layer(UPSTREAM_TASK, store.add_bytes(Manifest(entries).to_bytes()))


def write_outputs(site: SiteLayout, files: TaskFiles | None, directory: Path) -> None:
    """Create the outputs of a stage task in a directory, given its `assignment.files`."""
    store = open_store(site, DEFAULT_PROJECT)
    for entry in Manifest.from_bytes(store.read(files.outputs)) if files and files.outputs else ():
        path = directory / entry.path
        (path if entry.kind == "directory" else path.parent).mkdir(parents=True, exist_ok=True)
        if entry.kind == "file":
            path.unlink(missing_ok=True)
            store.check_out(entry, path)
