"""Decides what becomes of the files that a command would find in the workflow's directory from before its run.

Nothing tells a database that a task extends from a table that it should write afresh, so the workflow has to say which
it is. This module only looks at files, and so also serves dry runs. `output_swap` moves them. All functions block.
"""

from __future__ import annotations

import math
import os
import stat
import time
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.delivery import read_record
from warrener.files.manifest import NO_TASK, Entry, FileView, is_inner_path
from warrener.files.output_units import Lineage
from warrener.files.patterns import PathPatterns, is_selected, iter_parents, match_source_paths
from warrener.files.workspace import format_names, iter_project_files
from warrener.model.ids import get_creation_time, is_run_id
from warrener.workflows.job_inputs import JobInputs
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.inputs.pattern_matches import list_inserted_patterns
from warrener_services.job_submission.project.output_makers import USER, Maker, OutputMakers, get_version

SHARING_ADVICE = "give each its own outputs, or add `old_outputs: keep` to both"


class OldOutputs(NamedTuple):
    """What is at the paths of a job's outputs before it starts.

    Attributes:
        staying: The version of each file and directory that the job will find.
        leaving: The paths of the others.
        foreign: Those of the latter files that are not unedited results, and so are never deleted.
    """

    staying: dict[str, str]
    leaving: Sequence[str]
    foreign: Sequence[str]


def list_versions(directory: Path, outputs: Iterable[str], places: Container[str] = ()) -> dict[str, str]:
    """Return the version of everything that some outputs match now. `output_places` explains `places`."""
    return {name: get_version(stats) for name, _, stats in iter_project_files(directory, outputs, places)}


def examine_old_outputs(
    directory: Path, spec: JobSpec, job: Maker, upstream: FileView, planned: Collection[str], *, places: Collection[str]
) -> OldOutputs:
    """Sort the files at the paths of a command's outputs. `planned` has what upstream tasks put there for it.

    Raises:
        TaskFailedError: If the job must not start.
    """
    versions = list_versions(directory, spec.outputs, places)
    if spec.function or spec.old_outputs == "keep" or not versions:
        return OldOutputs(versions, (), ())
    # An input that merely contains an output, as `data/` does `data/total.txt`, does not say that the job updates it.
    updated = (name for name in spec.inputs if any(is_selected(name, output) for output in spec.outputs))
    given = PathPatterns([*updated, *planned, *spec.argv[-1:] * (spec.script is not None)])
    written = {entry.path for name in spec.outputs for entry in upstream.select(name) if entry.is_in_project}
    records = OutputMakers(directory)
    makers = {name: records.find(name, version) for name, version in versions.items()}
    files = [name for name, version in versions.items() if version != "directory"]
    old = [name for name in files if name not in given and name not in written]
    if spec.old_outputs == "keep_directories":
        single = sorted({*old}.intersection(spec.outputs))
        staying = {name: versions[name] for name in versions.keys() - single}
        return OldOutputs(staying, single, [name for name in single if makers[name] is None])
    _check_old_files({name: makers[name] for name in old}, spec, job)
    _check_written_meanwhile(directory, [name for name in old if makers[name] is None], job)
    used = {parent for name in old for parent in iter_parents(name)}
    leaving = {*old}
    for name in versions.keys() - files:
        is_prepared = makers[name] == USER or (makers[name] is None and name not in used)
        if not (is_prepared or name in places or name in given or name in written):
            leaving.add(name)
    leaving -= {parent for name in (*places, *versions.keys() - leaving) for parent in iter_parents(name)}
    return OldOutputs(
        {name: version for name, version in versions.items() if name not in leaving},
        sorted(leaving),
        [name for name in old if makers[name] is None],
    )


def _check_old_files(makers: dict[str, Maker | None], spec: JobSpec, job: Maker) -> None:
    for name, maker in makers.items():
        is_other = maker is not None and maker.task != job.task
        if maker and is_other and (maker.run == job.run or (maker.is_sibling(job) and name not in spec.outputs)):
            message = f"its outputs include {name}, which {maker.task.partition('/')[2]} has written"
            raise TaskFailedError(FailureCause.REJECTED, f"{message}; {SHARING_ADVICE}")
    if spec.old_outputs_rule is None and (earlier := [name for name, maker in makers.items() if maker != job]):
        raise TaskFailedError(
            FailureCause.REJECTED,
            "add `old_outputs: replace` (to start afresh) or `old_outputs: keep` (to continue) to the task or to "
            f"`defaults`, because the command would find its old output {format_names(earlier)}",
        )


def _check_written_meanwhile(directory: Path, names: Iterable[str], job: Maker) -> None:
    """Refuse to replace what a task without `outputs` may have prepared for the job."""
    since_s = get_creation_time(job.run).timestamp() if is_run_id(job.run) else math.inf
    if new := [name for name in names if since_s < (directory / name).lstat().st_mtime <= time.time()]:
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"its output {format_names(new)} has been written since the run began; if an earlier task prepares it, "
            "list it in that task's outputs",
        )


def check_stale_inputs(
    directory: Path, spec: JobSpec, inputs: JobInputs, upstream: FileView, planned: Collection[str] = ()
) -> str:
    """Return a warning if a job would see outputs among its inputs that its run has not produced, and may do so.

    Raises:
        TaskFailedError: If it may not.
    """
    upcoming = PathPatterns(planned)
    ignored = (name for name in inputs.ignored if os.path.lexists(directory / name))  # A delivery may have removed it.
    found = {*ignored, *_iter_unknown_inputs(directory, spec, inputs.entries, upstream)}
    outputs = PathPatterns(spec.outputs)
    stale = sorted(name for name in found if name not in outputs and not upcoming.overlaps(name))
    if stale and spec.old_outputs_rule != "keep":  # `{{ inputs }}` will name only the files of this run.
        inserted = list_inserted_patterns(spec, inputs)
        others = PathPatterns({*spec.inputs}.difference(inserted))
        stale = [name for name in stale if name in others or name not in PathPatterns(inserted)]
    if not stale:
        return ""
    problem = f"its inputs also match {format_names(stale)}, which no task of this run has written"
    if spec.old_outputs_rule == "keep":
        return problem
    raise TaskFailedError(
        FailureCause.REJECTED,
        f"{problem}; move that away, write the input with the variables of its task instead of a pattern or a "
        "directory, or add `old_outputs: keep` to use it",
    )


def check_named_inputs(directory: Path, spec: JobSpec, inputs: Iterable[Entry]) -> None:
    """Raise `TaskFailedError` if a job names the output of an upstream task that only an earlier run has produced.

    Any other file with the form of such an output is a source like all others.
    """
    forms = PathPatterns(() if spec.old_outputs_rule == "keep" else spec.upstream_outputs)
    names = [e.path for e in inputs if e.task == NO_TASK and e.kind == "file" and e.source and e.path in forms]
    if not names:
        return
    makers = OutputMakers(directory)
    records = {"": read_record(directory, directory)}
    if spec.results_dir:
        records[f"{spec.results_dir}/"] = read_record((directory / spec.results_dir).resolve(), directory)

    def is_result(name: str, version: str) -> bool:
        is_delivered = any(record.has_path(name.removeprefix(prefix)) for prefix, record in records.items())
        return is_delivered or makers.find(name, version) is not None

    if old := [name for name, version in list_versions(directory, names).items() if is_result(name, version)]:
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"its input {format_names(old)} is an output of an earlier run, which no task of this run has written; "
            "remove it from the job, or add `old_outputs: keep` to use it",
        )


def list_outdated_deliveries(directory: Path, upstream: FileView) -> list[str]:
    """Return the copies of upstream outputs in the project that belong to a unit which this run has produced."""
    units = Lineage(upstream).list_units()
    replaced = PathPatterns(units)
    return [path for path in read_record(directory, directory).list_removable(units) if path in replaced]


def _iter_unknown_inputs(directory: Path, spec: JobSpec, inputs: Iterable[Entry], upstream: FileView) -> Iterator[str]:
    known = {name for entry in inputs for name in (entry.path, *iter_parents(entry.path))}
    for pattern in (name for name in spec.inputs if "*" in name and is_inner_path(name)):
        yield from (match for match in match_source_paths(directory, pattern, spec.results_dir) if match not in known)
    # An input such as `parts/` may also contain directories that tasks have replaced, such as one for each sample.
    declared = PathPatterns(spec.inputs)
    replaced = (name for _, manifest in upstream.layers for name in manifest.removed if name in declared)
    names = {*spec.produced, *replaced}
    directories = [name for name in names if "*" not in name and os.path.isdir(f"{directory}/{name}")]  # noqa: PTH112
    for name, _, stats in iter_project_files(directory, filter(is_inner_path, directories)):
        if name not in known and stat.S_ISREG(stats.st_mode) and "/." not in name and "/__pycache__/" not in name:
            yield name
