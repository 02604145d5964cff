"""Resolves the inputs of a job whose upstream tasks have not run yet, to find out whether it could start."""

from __future__ import annotations

from collections.abc import Collection

from warrener.files.manifest import EMPTY_DIGEST, Entry, FileView, Manifest, is_inner_path
from warrener.files.patterns import PathPatterns, iter_parents, may_overlap
from warrener.workflows.job_inputs import JobInputs
from warrener.workflows.spec.task_kinds import JobSpec


def add_planned_files(spec: JobSpec, upstream: FileView, planned: Collection[str], existing: JobInputs) -> FileView:
    """Return the upstream files of a job, with an empty stand-in for each that the run has yet to write.

    Args:
        spec: The job.
        upstream: The outputs of the upstream tasks that are known.
        planned: The paths and patterns that the others would write.
        existing: What the job would get without those. Its scripts stay, so that they are still read.
    """
    if not planned:
        return upstream
    exact = PathPatterns(name for name in planned if "*" not in name)
    patterns = [name for name in planned if "*" in name]

    def may_be_written(name: str) -> bool:
        if "*" in patterns or exact.overlaps(name):
            return True
        return any(may_overlap(path, name) for path in (planned if "*" in name else patterns))

    names = [*planned, *filter(may_be_written, spec.inputs)]
    paths = {name.replace("*", "x") for name in names if is_inner_path(name)}.difference(existing.code)
    directories = {parent for path in paths for parent in iter_parents(path)}
    directories.update(entry.path for entry in existing.entries if entry.kind == "directory")
    entries = [Entry(path, "directory") for path in paths & directories]
    entries += (Entry(path, "file", digest=EMPTY_DIGEST) for path in paths - directories)
    return FileView([*upstream.layers, (0, Manifest(entries))])
