"""Remembers the files that a cached function has opened, or has tried to open, although they were not its inputs.

Such a file is an input of the call whenever it exists, so its appearance changes the cache key. The cache entry has a
digest of the record. Without the record, which belongs to one site and may be cleaned up, the entry is no hit.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

from warrener.formats.json_utils import Json
from warrener.fs.safe_io import open_directory, open_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.sdk.encoding import drop_encryption
from warrener.workflows.spec.task_kinds import JobSpec


def load_absent_files(site: SiteLayout, spec: JobSpec) -> list[str]:
    """Return the paths that the executions of a call have tried to open, sorted. This blocks."""
    names: list[str] = []
    with suppress(FileNotFoundError), open_regular_file(_locate_record(site, spec)) as file:
        names = json.load(file)
        os.utime(file.fileno())  # Records that are not used are deleted.
    return names


def add_absent_files(site: SiteLayout, spec: JobSpec, names: Collection[str]) -> list[str]:
    """Add paths to the record of a call, and return all that it has, sorted. This blocks."""
    known = load_absent_files(site, spec)
    merged = sorted({*known, *names})
    if merged != known:
        record = _locate_record(site, spec)
        record.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(record.parent) as dir_fd:
            write_atomically(dir_fd, record.name, json.dumps(merged).encode(), mode=0o600)
    return merged


def digest_absent_files(names: Sequence[str], outputs_digest: str) -> str:
    """Return the digest of what a call has left in the project, extended by its record of absent files."""
    return _hash([outputs_digest, [*names]])


def _locate_record(site: SiteLayout, spec: JobSpec) -> Path:
    call = [spec.directory, spec.function, spec.fingerprint, drop_encryption(spec.kwargs)]
    return site.digests_dir / f"absent-{_hash(call)}"


def _hash(value: Json) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]
