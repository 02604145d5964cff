"""Compares a backup's copy of the gateway's store with the files that the backup's database names."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from warrener.files.manifest import VARIABLES_DIR, Manifest
from warrener.files.patterns import is_selected
from warrener.formats.control_characters import strip_control_characters
from warrener.workflows.published_outputs import ResultList
from warrener_services.cli.backup_archives import BackupArchives
from warrener_services.control_plane.db.backup import read_named_files


def iter_missing_files(archives: BackupArchives, archive: Path, revision: int, *, has_results: bool) -> Iterator[str]:
    """Describe each file that the database names, and that the archive of the gateway's store lacks.

    Args:
        archives: The archives of a backup, whose contents are known to be intact.
        archive: That of the gateway's store.
        revision: The revision of the database.
        has_results: Whether that store has its own copy of each result that a run has published for a client.
    """
    stored = archives.list_stored(archive)
    named = read_named_files(archives.directory, revision)
    lists = []
    for project, digest in sorted(named.uploads):
        if (project, digest) in stored:
            lists.append((project, "uploaded file", [*Manifest.from_bytes(archives.read(digest))]))
        else:
            yield f"the upload {digest[:12]} of the project {project}"
    for project, digest in sorted(stored) if has_results else ():
        if digest in named.result_lists:
            lists.append((project, "result", [*ResultList.from_bytes(archives.read(digest)).entries]))
    for project, kind, entries in lists:
        for entry in entries:
            is_sent = entry.kind == "file" and not is_selected(entry.path, VARIABLES_DIR)
            if is_sent and (project, entry.digest) not in stored:
                yield f"the {kind} {strip_control_characters(entry.path)} of the project {project}"
