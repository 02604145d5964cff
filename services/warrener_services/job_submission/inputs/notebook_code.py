"""Lets only the code of a job's notebook count for its cache key, so that opening and saving it reruns nothing."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from contextlib import suppress

from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import NO_TASK, Entry
from warrener.fs.notebooks import hash_notebook_code
from warrener.fs.safe_io import open_regular_file
from warrener.workflows.spec.task_kinds import JobSpec


def identify_notebook(
    spec: JobSpec, entries: Iterable[Entry], store: DirectoryStore, known: dict[str, str]
) -> dict[str, str]:
    """Return the part of a job's key that replaces the `identity` of its notebook, if there is one. This blocks.

    A notebook that another task writes, or that the job lists in its `inputs`, counts as a whole.

    Args:
        spec: The job.
        entries: Its inputs, with digests.
        store: Has the notebook if that was uploaded, or if the run has kept an earlier version of it.
        known: The digests of the code by those of the files, to which this function adds.
    """
    path = spec.notebook
    notebook = next((entry for entry in entries if entry.path == path), None) if path else None
    if notebook is None or notebook.kind != "file" or notebook.task != NO_TASK or path in spec.inputs:
        return {}
    if notebook.digest not in known:
        with suppress(OSError), open_regular_file(notebook.source or str(store.locate(notebook.key))) as file:
            content = file.read()
            known[hashlib.sha256(content).hexdigest()] = hash_notebook_code(content)  # It may have changed just now.
    return {notebook.path: f"code {known[notebook.digest]}"} if notebook.digest in known else {}
