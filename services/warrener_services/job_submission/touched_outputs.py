"""Finds the outputs that `--touch` accepts for a job, which then does not run.

They are those of the job's last result. A file at the path of an output replaces one if it is newer, as in make. Such a
file stays where it is, and the store records only its location.

A temporary output may have been deleted by the program that computed it. It gets a digest that no content has, so its
job runs if a reader ever needs the file.
"""

from __future__ import annotations

import posixpath
import secrets
from collections.abc import Collection, Iterator
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.manifest import Entry, Manifest, PathPatterns, is_selected
from warrener.files.workspace import compute_tag, format_names, iter_project_files
from warrener.messages.files import TouchRequest
from warrener.workflows.job_inputs import SourceReader
from warrener.workflows.spec.task_kinds import JobSpec

_NS_PER_S = 1_000_000_000


def list_project_outputs(directory: Path, spec: JobSpec, reader: SourceReader) -> list[Entry]:
    """Return the outputs of a job that works in the workflow's directory, as they are now. This blocks."""
    entries = []
    for name, path, stats in iter_project_files(directory, spec.outputs):
        if path.is_symlink():
            entries.append(Entry(name, "link", target=str(path.readlink())))
        else:
            mode = stats.st_mode & 0o777 | 0o400
            entry = Entry(name, "directory" if path.is_dir() else "file", mode, source=str(path))
            entries.append(reader.add_digest(entry))
    return entries


def select_touched_outputs(
    spec: JobSpec, request: TouchRequest, previous: Manifest, reader: SourceReader, project_dir: Path | None
) -> list[Entry]:
    """Return the entries to accept. Those of files in the workflow's directory have a `source`. This blocks.

    Args:
        spec: The job.
        request: What the scheduler knows about it.
        previous: The outputs of its last result.
        reader: Reads the workflow's directory. Without its digest cache, no content is read.
        project_dir: That directory, if the job works there.

    Raises:
        TaskFailedError: If the job was not named, or if an output is missing.
    """
    if not request.is_named:
        raise TaskFailedError(FailureCause.REJECTED, "it is not up to date; run it first, or name it too")
    if not spec.outputs and request.time_s is None:
        raise TaskFailedError(FailureCause.REJECTED, "it has neither outputs nor an earlier result, so it has to run")
    if project_dir is not None:
        entries = [entry._replace(is_in_project=True) for entry in list_project_outputs(project_dir, spec, reader)]
    else:
        entries = [*_iter_private_outputs(spec, request, previous, reader)]
    found = Manifest(entries)
    absent = [pattern for pattern in spec.outputs if pattern not in spec.optional and not found.select(pattern)]
    temporary = PathPatterns(spec.temporary)
    if missing := [pattern for pattern in absent if "*" in pattern or pattern not in temporary]:
        raise TaskFailedError(FailureCause.REJECTED, f"its output {format_names(missing)} is missing, so it has to run")
    entries = [_tag_if_temporary(entry, temporary) for entry in entries]
    entries += (Entry(path, "file", 0o644, digest=secrets.token_hex(32), tag=compute_tag(path)) for path in absent)
    # A directory that is an output replaces an earlier one as a whole.
    directories = {entry.path for entry in entries if entry.kind == "directory"}
    return [*entries, *(Entry(name, "removed") for name in directories if posixpath.dirname(name) not in directories)]


def _iter_private_outputs(
    spec: JobSpec, request: TouchRequest, previous: Manifest, reader: SourceReader
) -> Iterator[Entry]:
    roots = []
    if spec.directory is not None:
        directory = reader.resolve_directory(spec.directory, spec.directory_inode)
        roots = [directory, directory / request.results_dir]
    for pattern in spec.outputs:
        earlier = previous.select(pattern)
        is_input = pattern in spec.inputs  # The file at its path is then the one before the job has changed it.
        candidates = [_list_matches(root, pattern, reader) for root in roots[is_input:]]
        newest = max(candidates, key=_get_latest_change_ns, default=[])
        if earlier and _get_latest_change_ns(newest) <= (request.time_s or 0) * _NS_PER_S:
            yield from earlier
        else:
            yield from (reader.add_digest(entry._replace(mode=entry.mode | 0o400)) for entry in newest)


def _list_matches(root: Path, pattern: str, reader: SourceReader) -> list[Entry]:
    """Return what a pattern selects in a directory. Links are followed, as they are for sources."""
    matches = sorted(root.glob(pattern.replace("[", "[[]").replace("?", "[?]").replace("**", "*")))
    names = (str(match.relative_to(root)) for match in matches if match.exists())
    selected = (name for name in names if is_selected(name, pattern))
    return [entry for name in selected for entry in reader.list_entries(name, root / name, is_whole=True)]


def _get_latest_change_ns(entries: Collection[Entry]) -> int:
    """Return when the newest of some files was written. It is -1 without entries, and 0 for empty directories."""
    return max((entry.mtime_ns if entry.kind == "file" else 0 for entry in entries), default=-1)


def _tag_if_temporary(entry: Entry, temporary: PathPatterns) -> Entry:
    is_new = entry.kind == "file" and entry.source
    return entry._replace(tag=compute_tag(entry.path)) if is_new and entry.path in temporary else entry
