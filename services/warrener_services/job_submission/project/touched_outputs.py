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
from contextlib import suppress
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import get_input_path
from warrener.files.manifest import Entry, Manifest
from warrener.files.patterns import PathPatterns, is_selected, match_source_paths, may_overlap
from warrener.files.workspace import compute_tag, format_names, iter_project_files
from warrener.messages.files import TouchRequest
from warrener.workflows.job_inputs import SourceReader
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.project.output_places import OutputPlaces

_NS_PER_S = 1_000_000_000


def list_project_outputs(directory: Path, spec: JobSpec, reader: SourceReader) -> list[Entry]:
    """Return the outputs of a job that works in the workflow's directory, as they are now. This blocks."""
    entries = []
    places = OutputPlaces(directory, spec, reader.access)
    for name, path, stats in iter_project_files(directory, spec.outputs, places):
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
    directory = project_dir or _find_directory(spec, reader)
    if project_dir is not None:
        entries = [entry._replace(is_in_project=True) for entry in list_project_outputs(project_dir, spec, reader)]
    else:
        entries = [*_iter_private_outputs(spec, request, previous, reader, directory)]
    rewritten = PathPatterns(request.rewritten)
    if later := [entry.path for entry in entries if entry.source and entry.path in rewritten]:
        raise TaskFailedError(FailureCause.REJECTED, f"a later task rewrites {format_names(later)}, so it has to run")
    found = Manifest(entries)
    absent = [pattern for pattern in spec.outputs if pattern not in spec.optional and not found.select(pattern)]
    temporary = PathPatterns(spec.temporary)
    if missing := [pattern for pattern in absent if "*" in pattern or pattern not in temporary]:
        problem = "is missing" if directory else "is not on the server, which cannot see the workflow's directory"
        raise TaskFailedError(FailureCause.REJECTED, f"its output {format_names(missing)} {problem}, so it has to run")
    if not (entries or absent) and request.time_s is None:  # Nothing shows that the job has ever run.
        raise TaskFailedError(FailureCause.REJECTED, "it has neither outputs nor an earlier result, so it has to run")
    entries = [_tag_if_temporary(entry, temporary) for entry in entries]
    entries += (Entry(path, "file", 0o644, digest=secrets.token_hex(32), tag=compute_tag(path)) for path in absent)
    # A directory that is an output replaces an earlier one as a whole.
    directories = {entry.path for entry in entries if entry.kind == "directory"}
    return [*entries, *(Entry(name, "removed") for name in directories if posixpath.dirname(name) not in directories)]


def _find_directory(spec: JobSpec, reader: SourceReader) -> Path | None:
    """Return the workflow's directory, if this worker may read it."""
    if spec.directory is not None:
        with suppress(TaskFailedError):
            return reader.resolve_directory(spec.directory, spec.directory_inode)
    return None


def _iter_private_outputs(
    spec: JobSpec, request: TouchRequest, previous: Manifest, reader: SourceReader, directory: Path | None
) -> Iterator[Entry]:
    roots = [] if directory is None else [directory, directory / request.results_dir]
    inputs = PathPatterns(map(get_input_path, spec.inputs))
    rewritten = PathPatterns(request.rewritten)
    for pattern in spec.outputs:
        earlier = previous.select(pattern)
        candidates = []
        for position, root in enumerate(roots):
            matches = _list_matches(root, pattern, reader)
            if position == 0 and (pattern in spec.inputs or "*" in pattern):
                # A file at the path of an input is the one from before the job.
                matches = [entry for entry in matches if entry.path not in inputs]
            is_results_dir = root == roots[-1] and (position > 0 or bool(earlier))
            if not (is_results_dir and _may_be_incomplete(pattern, matches, request.published)):
                candidates.append(matches)
        newest = max(candidates, key=_get_latest_change_ns, default=[])
        is_newer = _get_latest_change_ns(newest) > (request.time_s or 0) * _NS_PER_S
        has_result = bool(earlier) or (request.time_s is not None and pattern in spec.optional)
        if has_result and (not is_newer or any(entry.path in rewritten for entry in newest)):
            yield from earlier
        else:
            yield from (reader.add_digest(entry._replace(mode=entry.mode | 0o400)) for entry in newest)


def _may_be_incomplete(pattern: str, matches: Collection[Entry], published: Collection[str]) -> bool:
    """Return whether the workflow publishes only some of the files of an output, so that they cannot stand for it."""
    is_single = all(entry.path == pattern for entry in matches)
    is_whole = any(is_selected(pattern, other) for other in published)
    return not (is_single or is_whole) and any(may_overlap(pattern, other) for other in published)


def _list_matches(root: Path, pattern: str, reader: SourceReader) -> list[Entry]:
    """Return what a pattern selects in a directory. Links are followed, as they are for sources."""
    names = match_source_paths(root, pattern)
    return [entry for name in names for entry in reader.list_entries(name, root / name, is_whole=True)]


def _get_latest_change_ns(entries: Collection[Entry]) -> int:
    """Return when the newest of some files was written. It is -1 without entries, and 0 for empty directories."""
    return max((entry.mtime_ns if entry.kind == "file" else 0 for entry in entries), default=-1)


def _tag_if_temporary(entry: Entry, temporary: PathPatterns) -> Entry:
    is_new = entry.kind == "file" and entry.source
    return entry._replace(tag=compute_tag(entry.path)) if is_new and entry.path in temporary else entry
