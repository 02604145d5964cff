"""Helpers that read the outputs of runs and attempts, which are in stores and not in a directory."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from warrener.files.manifest import Manifest, overlay
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.messages.files import TaskFiles
from warrener.model.ids import DEFAULT_PROJECT


def read_outputs(site: SiteLayout, *files: TaskFiles | None, project: str = DEFAULT_PROJECT) -> dict[str, str]:
    """Return the text of each file that some attempts have left in a site's store, given their `assignment.files`."""
    store = open_store(site, project)
    manifests = (Manifest.from_bytes(store.read(one.outputs)) for one in files if one is not None and one.outputs)
    return {e.path: store.read(e.key).decode(errors="replace") for e in overlay(manifests) if e.kind == "file"}


def get_run_dir(client, run: str) -> Path:
    """Return the up-to-date directory of a run, through a `Client`. `warrener run` has already done this at its end."""
    path = client.get_run_directory(run).path
    assert path is not None, "the run has no files"
    return Path(path)


def read_directory(directory: Path, ignored: Iterable[str] = (".checkpoints", ".values")) -> dict[str, str]:
    """Return the text of each file in a directory, by its relative path."""
    names = (path.relative_to(directory) for path in sorted(directory.rglob("*")) if path.is_file())
    return {str(name): (directory / name).read_text(errors="replace") for name in names if name.parts[0] not in ignored}
