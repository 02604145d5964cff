"""Puts the files that a job has got in the place of those of its input patterns that it cannot expand itself.

A shell expands the pattern in `{{ inputs }}`, and a script the one in `snakemake.input`. That gives the staged files,
with two exceptions: neither knows our `**`, and in the workflow's directory both would find the outputs of other runs.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path

from warrener.core.shell_and_paths import get_input_path, normalize_path
from warrener.files.manifest import Entry
from warrener.files.patterns import (
    PathPatterns,
    is_recursive,
    is_selected,
    iter_matching_parents,
    match_source_paths,
    may_overlap,
)
from warrener.workflows.job_inputs import JobInputs, list_job_words
from warrener.workflows.spec.task_kinds import JobSpec
from warrener.workflows.templates.shell_scripts import replace_pattern

Matches = Mapping[str, Sequence[str]]
"""The paths that stand for some entries of a job's `inputs`."""


def list_inserted_patterns(spec: JobSpec, inputs: JobInputs) -> list[str]:
    """Return the input patterns whose files a job names only as `{{ inputs }}` or `snakemake.input`."""
    patterns = [name for name in spec.inputs if "*" in name]
    others = list_job_words(insert_matches(spec, dict.fromkeys(patterns, ())))
    paths = {normalize_path(word.text) for word in others if word.use == "read"} | {*inputs.script_patterns}
    paths = {path.removeprefix(f"{spec.directory}/") for path in paths if path}
    return [
        pattern
        for pattern in patterns
        if spec.script is not None or insert_matches(spec, {pattern: ()}) != spec
        if not any(may_overlap(pattern, path) for path in paths if "*" in path or is_selected(pattern, path))
    ]


def find_matches(
    spec: JobSpec, inputs: JobInputs, entries: Iterable[Entry], project_dir: Path | None, env: Mapping[str, str]
) -> Matches:
    """Return the files for those input patterns of a job that need them. This blocks.

    Args:
        spec: The job.
        inputs: Its inputs.
        entries: All that it gets, also by absolute paths and URLs.
        project_dir: The workflow's directory, if it works there.
        env: Its variables, which say how its shell sorts.
    """
    found = dict[str, Sequence[str]]()
    is_kept = project_dir is not None and spec.old_outputs_rule == "keep"
    replaced = PathPatterns(() if project_dir is None or is_kept else {*spec.outputs}.difference(spec.inputs))
    paths = [path for path in (*(entry.path for entry in entries), *spec.files) if path not in replaced]
    for name in (name for name in spec.inputs if "*" in name and (project_dir or is_recursive(name))):
        pattern = get_input_path(name)
        matches = {match for path in paths for match in iter_matching_parents(path, pattern)}
        present = match_source_paths(project_dir, pattern, spec.results_dir) if project_dir else []
        if is_recursive(pattern):
            found[pattern] = sorted(matches.union(present if is_kept else ()))
        elif not (is_kept or matches.issuperset(present)) and name in list_inserted_patterns(spec, inputs):
            found[pattern] = sorted(matches) if spec.script is not None else _sort_as_shell(matches, env)
    return found


def insert_matches(spec: JobSpec, matches: Matches) -> JobSpec:
    """Return a job whose shell scripts have some paths in the place of their patterns."""

    def insert(argv: Sequence[str]) -> dict[str, tuple[str, ...]]:
        script = argv[-1]
        for pattern, paths in matches.items():
            script = replace_pattern(script, pattern, paths)
        return {"argv": (*argv[:-1], script)}

    hooks = {"before": spec.before, "after": spec.after}
    changed = {name: hook.model_copy(update=insert(hook.argv)) for name, hook in hooks.items() if hook}
    return spec.model_copy(update={**insert(spec.argv), **changed}) if spec.argv else spec


def _sort_as_shell(paths: Collection[str], env: Mapping[str, str]) -> list[str]:
    """Sort paths in the locale of a job, so that their order does not depend on who expands their pattern."""
    locale = {name: value for name, value in env.items() if name in ("LANG", "LC_ALL", "LC_COLLATE", "LOCPATH")}
    text = b"".join(os.fsencode(path) + b"\0" for path in paths)
    done = subprocess.run(["sort", "-z"], input=text, env=locale, capture_output=True, check=False)  # noqa: S607
    if done.returncode:
        raise OSError(f"cannot sort the inputs: {done.stderr.decode(errors='replace')}")
    return [os.fsdecode(path) for path in done.stdout.split(b"\0")[:-1]]
